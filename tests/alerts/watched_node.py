"""A replica that Prometheus watches: python watched_node.py ID MEMBERS METRICS_PORT FOLDER.

Lines on standard input inject faults.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import shutil
import sys
import time
from typing import Any, NamedTuple

import prometheus_client

import aioraft
from aioraft._binding._memory import _system_limits
from aioraft._binding._replica._checks import _state_comparison
from aioraft.objects import Queue
from aioraft.prometheus import RaftCollector


class Volume(NamedTuple):
    """As `shutil.disk_usage` returns it."""

    total: int = 100 << 30
    used: int = 20 << 30
    free: int = 80 << 30


class Faulty(aioraft.StateMachine[int]):
    """Adds numbers. Changing `factor` makes it diverge from the other replicas."""

    factor = 1
    is_schedule_broken = False

    def __init__(self) -> None:
        self.total = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.total += self.factor * int(entry.data)
        return self.total

    def scheduled_command(self) -> None:
        if self.is_schedule_broken:
            raise RuntimeError("a bug")

    def state_digest(self) -> bytes:
        return self.snapshot()

    def snapshot(self) -> bytes:
        return str(self.total).encode()

    def restore(self, data: aioraft.SnapshotData) -> None:
        self.total = int(bytes(data))


class Broken(Faulty):
    """The state of a group. Every command stops it."""

    def apply(self, entry: aioraft.Entry) -> int:
        raise OSError("no such device")


async def main() -> None:
    number, folder = int(sys.argv[1]), sys.argv[4]
    members = {int(id): address for id, address in json.loads(sys.argv[2]).items()}
    volume, machine, mails = Volume(), Faulty(), Queue[float]()
    bills = Queue[str](attempts=1)
    shutil.disk_usage = lambda _: volume
    _state_comparison.PERIOD_NS = 1_000_000_000
    tls = aioraft.TLS(cert=f"{folder}/{number}.pem", key=f"{folder}/{number}.key", ca=f"{folder}/ca.pem")
    node = aioraft.Node(
        id=number,
        members=members,
        data_dir=f"{folder}/data-{number}",
        state_machine=machine,
        objects={"mails": mails, "bills": bills},
        cluster="alerts",
        config=aioraft.Config(
            tls=tls,
            propose_timeout=1,
            log_retention=3600,
            log_retention_bytes=1 << 20,
            log_bytes=4 << 20,
            snapshot_trail=0,
        ),
    )
    prometheus_client.REGISTRY.register(RaftCollector(node))
    prometheus_client.start_http_server(int(sys.argv[3]), "127.0.0.1")
    groups = node.groups("sums", Broken, replicas=1)
    async with node:
        working = asyncio.create_task(work(node, mails))
        if number == 1:
            worker = asyncio.create_task(mails.consume(asyncio.sleep, concurrency=8))
            timer = asyncio.create_task(node.every(1, name="report").run(lambda _: asyncio.sleep(0)))
        while fault := (await asyncio.to_thread(sys.stdin.readline)).strip():
            match fault:
                case "fail a job":
                    await bills.put("unpaid")
                    await bills.give_back((await bills.get()).lease)
                case "fail a command":
                    with contextlib.suppress(aioraft.ApplyError):
                        await node.propose(b"no number", timeout=30)
                case "break the schedule":
                    machine.is_schedule_broken = True
                case "stop the worker":
                    worker.cancel()
                case "stop the timer":
                    timer.cancel()
                case "fill the disk":
                    volume = Volume(free=1 << 30)
                case "fill the memory":
                    _system_limits.limits = lambda: [_system_limits.Limit(1 << 30, 750 << 20)]
                case "break a group":
                    own, *_ = [await groups.open(name, timeout=30) for name in "abc"]  # one on each node
                    with contextlib.suppress(aioraft.RaftError):
                        await own.propose(b"1")
                case "lose the history":
                    await fill_log(node)
                case "differ":
                    machine.factor = 2
                case "stand still":
                    time.sleep(1000)
        working.cancel()


async def fill_log(node: aioraft.Node[Any]) -> None:
    """Only this node compacts its log."""
    began_ns = time.time_ns()
    while (node.status().retained_since_ns or 0) < began_ns:
        await node.propose(b"0" + bytes(random.choices(b" \t\n\r", k=500_000)))
        await node.snapshot()


async def work(node: aioraft.Node[Any], mails: Queue[float]) -> None:
    while True:
        with contextlib.suppress(aioraft.RaftError):
            await node.propose(b"1")
            await mails.put(0)
        await asyncio.sleep(0.1)


asyncio.run(main())
