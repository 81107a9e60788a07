"""Runs a test with the marker `virtual` on the simulator's clock, disks and network (src/sim/hosted/loopback.rs)."""

import asyncio
import contextlib
import itertools
import socket
import threading
import time

from aioraft._binding._runtime import runtime
from aioraft.testing._world._machines import RunContext
from aioraft.testing._world._os_patches import Listening, on_this_thread, simulated
from aioraft.testing._world._scheduler import Scheduler

SEED, LIMIT_S = 1, 300


def run_in_virtual_time(test: object, arguments: dict[str, object]) -> None:
    __tracebackhide__ = True
    scheduler, ports = Scheduler(SEED, record=False), itertools.count(1024)
    loop, open_socket, real_start = scheduler.director, socket.socket.__init__, threading.Thread.start

    def listening(node):
        host, _, port = node._listen.rpartition(":")
        return Listening(node._address or f"{host}:{int(port) or next(ports)}")

    def pass_log_records():  # they do not wake a simulated loop
        loop.ready.extend(handle for _, handle in scheduler.readers.values())
        loop.call_later(0.1, pass_log_records)

    def block(seconds):
        until_ns = scheduler.after_ns(seconds)
        while scheduler.now_ns < until_ns:
            scheduler.run_machines(until_ns)
        scheduler.enter(loop)

    def allowing_checks(refuse):  # those of a closed `Cluster`, whose caller waits for their thread
        return lambda thread: real_start(thread) if thread.name == "aioraft checks" else refuse(thread)

    async def limited():
        async with asyncio.timeout(LIMIT_S), contextlib.AsyncExitStack() as stack:
            for fixture in arguments.values():  # its own teardown would come after the simulation
                if hasattr(fixture, "aclose"):
                    stack.push_async_callback(fixture.aclose)
            await test(**arguments)

    try:
        scheduler.machines.use_loopback()
        # Tests reserve real ports, at which nothing listens.
        with (
            simulated(RunContext(scheduler, "", 1, {}, ()), SEED),
            on_this_thread(socket.socket, "__init__", open_socket),
            on_this_thread(time, "sleep", block),
            on_this_thread(threading.Thread, "start", allowing_checks(threading.Thread.start)),
        ):
            runtime.given_socket = listening
            pass_log_records()
            scheduler.run(task := loop.create_task(limited()))
            if (failure := scheduler.failure) is not None:
                raise AssertionError(failure.details) from failure.cause
            task.result()
    finally:
        scheduler.machines.close()
