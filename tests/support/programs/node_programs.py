"""Programs that interrupt or abandon real nodes. Every await must end, and so must the process; see `exits.py`."""

from __future__ import annotations

import asyncio
import atexit
import logging
import multiprocessing
import os
import random
import signal
import socket
import sys
import threading
import time
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, TypeAlias

import aioraft
from aioraft._binding._wire._admin import AdminError
from aioraft._core import AdminClient
from tests.support.driver_help import DEADLINE, outcome, refusal
from tests.support.exits import Programs, kept, run, say_done
from tests.support.machines import Adder

PROGRAMS = Programs()
CONFIG = aioraft.Config(election_timeout=0.3, heartbeat_interval=0.03, close_timeout=0.05, max_pending_proposals=100)
A_MOMENT_S = 0.01

Call: TypeAlias = Callable[[], Coroutine[Any, Any, Any]]


def make_node(members: int = 1, *, config: aioraft.Config = CONFIG) -> aioraft.Node[int]:
    """Return a node in memory. With several members it never reaches the others, so its calls wait indefinitely."""
    addresses = {number: f"127.0.0.1:{number}" for number in range(1, members + 1)}
    return aioraft.Node(
        id=1, members=addresses, data_dir=None, listen="127.0.0.1:0", state_machine=Adder(), config=config
    )


async def read(make: Callable[[], AsyncIterator[Any]]) -> None:
    """Consume the iterator that `make` returns."""
    async for _ in make():
        pass


def awaits(node: aioraft.Node[int]) -> dict[str, Call]:
    """Return the calls that keep waiting while the node has no majority, except `start` and `aclose`."""
    return {
        "ready": node.ready,
        "propose": lambda: node.propose(b"1", timeout=None),
        "propose_many": lambda: node.propose_many([b"1", b"1"], timeout=None),
        "propose, without room": lambda: propose_without_room(node),
        "read_barrier": lambda: node.read_barrier(timeout=None),
        "wait_for_leader": node.wait_for_leader,
        "commits": lambda: read(lambda: node.commits(after=0)),
        "batches": lambda: read(lambda: node.commits(after=0).batches()),
        "leadership": lambda: read(node.leadership),
        "leading": lambda: read(node.leading),
        "lock": lambda: hold(node),
        "leader": lambda: node.election("one").leader(),
        "every": lambda: read(lambda: node.every(1, name="beat")),
        "wait_stopped": node.wait_stopped,
    }


async def hold(node: aioraft.Node[int]) -> None:
    """Hold a lock until interrupted."""
    async with node.lock("one"):
        await asyncio.Event().wait()


async def propose_without_room(node: aioraft.Node[int]) -> None:
    """Reach `max_pending_proposals` with cancelled proposals, then make one more, which must wait."""
    filling = asyncio.create_task(node.propose_many([b"1"] * CONFIG.max_pending_proposals, timeout=None))
    filling.add_done_callback(lambda filled: filled.cancelled() or filled.exception())
    await asyncio.sleep(0)
    filling.cancel()
    await node.propose(b"1", timeout=None)


async def propose_for_ever(node: aioraft.Node[int]) -> None:
    while True:
        await node.propose(b"1", timeout=None)


async def work(node: aioraft.Node[int]) -> list[asyncio.Task[None]]:
    """Start tasks that keep a node busy, and return them once a proposal has been applied."""
    tasks = [asyncio.create_task(propose_for_ever(node)) for _ in range(10)]
    tasks += [asyncio.create_task(read(node.commits)), asyncio.create_task(read(node.leadership))]
    tasks += [asyncio.create_task(read(lambda: node.every(0.001, name="beat")))]
    await node.propose(b"1")
    return tasks


# Interrupted


async def by_cancel(call: Call) -> BaseException:
    task = asyncio.create_task(call())
    for _ in range(random.randrange(5)):
        await asyncio.sleep(0)
    task.cancel()
    return await outcome(task)


async def by_timeout(call: Call) -> BaseException:
    async def wait() -> None:
        async with asyncio.timeout(random.choice((0, A_MOMENT_S))):
            await call()

    return await outcome(wait())


async def by_wait_for(call: Call) -> BaseException:
    return await outcome(asyncio.wait_for(call(), random.choice((0, A_MOMENT_S))))


async def interrupt_everything(
    interrupt: Callable[[Call], Awaitable[BaseException]], raised: type[BaseException]
) -> None:
    """Interrupt each call. It must raise exactly `raised`, and leave the node usable."""
    for name in awaits(make_node()):
        async with make_node(3) as node:  # a new node each time: earlier proposals would count as pending
            error = await interrupt(awaits(node)[name])
            assert type(error) is raised, f"{name}: {error!r}"
            assert node.status().role == "forming"
        assert node.status().role == "closed"
    node = make_node(3)
    error = await interrupt(lambda: start_and_wait(node))
    assert type(error) is raised, f"start: {error!r}"
    await node.aclose()
    node = make_node(3)
    await node.start()
    waiting = asyncio.create_task(outcome(node.propose(b"1", timeout=None)))
    await asyncio.sleep(0)
    error = await interrupt(lambda: close_and_wait(node))
    assert type(error) is raised, f"aclose: {error!r}"
    await node.aclose()
    assert type(await waiting) is aioraft.NodeClosedError
    assert not issubclass(raised, aioraft.RaftError)
    task = asyncio.current_task()
    assert task is not None
    assert task.cancelling() == 0


async def start_and_wait(node: aioraft.Node[int]) -> None:
    await node.start()
    await asyncio.Event().wait()  # `start` may finish before the interruption


async def close_and_wait(node: aioraft.Node[int]) -> None:
    await node.aclose()
    await asyncio.Event().wait()


@PROGRAMS.add
def cancelled(kind: str) -> None:
    run(kind, interrupt_everything(by_cancel, asyncio.CancelledError))
    say_done()


@PROGRAMS.add
def timed_out(kind: str) -> None:
    run(kind, interrupt_everything(by_timeout, TimeoutError))
    say_done()


@PROGRAMS.add
def waited_for(kind: str) -> None:
    run(kind, interrupt_everything(by_wait_for, TimeoutError))
    say_done()


@PROGRAMS.add
def interrupted_under_load(kind: str) -> None:
    """Interrupt proposals that are about to complete. Each must still be applied exactly once."""

    async def main() -> None:
        async with make_node() as node:
            for turn in range(60):
                interrupt = (by_cancel, by_timeout, by_wait_for)[turn % 3]
                error = await interrupt(lambda: propose_and_wait(node))
                assert type(error) in (asyncio.CancelledError, TimeoutError)
            await node.read_barrier()
            while node.status().pending_proposals:
                await node.propose(b"0")
            machine = node.state_machine
            assert isinstance(machine, Adder)
            assert machine.total == proposed

    proposed = 0

    async def propose_and_wait(node: aioraft.Node[int]) -> None:
        nonlocal proposed
        proposed += 1
        await node.propose(b"1", timeout=None)
        await asyncio.Event().wait()

    run(kind, main())
    say_done()


@PROGRAMS.add
def deadline_passed(kind: str) -> None:
    async def main() -> None:
        async with make_node(3) as node:
            calls: dict[Awaitable[Any], type[aioraft.RaftError]] = {
                node.propose(b"1", timeout=A_MOMENT_S): aioraft.ProposalTimeoutError,
                node.propose_many([b"1", b"1"], timeout=A_MOMENT_S): aioraft.ProposalTimeoutError,
                node.read_barrier(timeout=A_MOMENT_S): aioraft.ReadTimeoutError,
                node.ready(timeout=A_MOMENT_S): aioraft.ReadTimeoutError,
                node.wait_for_leader(timeout=A_MOMENT_S): aioraft.ReadTimeoutError,
            }
            raised = await asyncio.gather(*map(outcome, calls))
            assert [type(error) for error in raised] == list(calls.values())
            assert all(isinstance(error, TimeoutError) for error in raised)
            assert node.status().pending_proposals == 0

    run(kind, main())
    say_done()


# Closed


@PROGRAMS.add
def closed_with_calls_in_flight(kind: str) -> None:
    async def main() -> None:
        node = make_node(3)
        await node.start()
        tasks = {name: asyncio.create_task(call()) for name, call in awaits(node).items()}
        await asyncio.sleep(random.choice((0, A_MOMENT_S)))
        began = time.monotonic()
        await node.aclose()
        assert time.monotonic() - began < CONFIG.close_timeout + DEADLINE / 2
        await asyncio.wait(tasks.values())
        for name, task in tasks.items():
            ends_quietly = name in ("commits", "batches", "leadership", "leading", "every", "wait_stopped")
            assert type(task.exception()) is (type(None) if ends_quietly else aioraft.NodeClosedError), name

    run(kind, main())
    say_done()


@PROGRAMS.add
def closed_under_load(kind: str) -> None:
    async def main() -> None:
        node = make_node()
        await node.start()
        tasks = await work(node)
        await node.aclose()
        ends = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(end) for end in ends} == {type(None), aioraft.NodeClosedError}

    run(kind, main())
    say_done()


# Never closed


@PROGRAMS.add
def without_aclose(kind: str) -> None:
    async def main() -> None:
        node = make_node()
        await node.start()
        kept.append(node)
        kept.append(await work(node))

    run(kind, main())
    say_done()


@PROGRAMS.add
def without_aclose_and_majority(kind: str) -> None:
    async def main() -> None:
        node = make_node(3)
        await node.start()
        kept.append(node)
        kept.extend(asyncio.create_task(call()) for call in awaits(node).values())
        await asyncio.sleep(0)

    run(kind, main())
    say_done()


@PROGRAMS.add
def loop_closed_first(kind: str) -> None:
    async def main() -> aioraft.Node[int]:
        node = make_node()
        await node.start()
        kept.append(await work(node))
        return node

    async def elsewhere() -> None:
        for name, call in awaits(node).items():
            error = await outcome(call())
            assert type(error) is aioraft.WrongLoopError, f"{name}: {error!r}"
        assert type(await outcome(node.aclose())) is aioraft.WrongLoopError

    node = run(kind, main())
    kept.append(node)
    assert node.status().id == 1
    run(kind, elsewhere())
    say_done()


# Interrupted by the user, or by a fault of the application


@PROGRAMS.add
def ctrl_c(kind: str) -> None:
    """The node closes and the program ends, wherever the signal interrupts it."""

    async def main() -> None:
        async with make_node() as node:
            nodes.append(node)
            tasks = await work(node)
            threading.Timer(random.uniform(0, A_MOMENT_S), os.kill, (os.getpid(), signal.SIGINT)).start()
            await asyncio.gather(*tasks)

    nodes: list[aioraft.Node[int]] = []
    assert isinstance(refusal(lambda: run(kind, main())), KeyboardInterrupt)
    assert nodes[0].status().role in ("closed", "stopped")  # "stopped" if the signal interrupted `apply`
    say_done()


@PROGRAMS.add
def failed_task_group(kind: str) -> None:
    async def main() -> None:
        async with make_node() as node, asyncio.TaskGroup() as tasks:
            nodes.append(node)
            tasks.create_task(node.wait_stopped())
            for _ in range(10):
                tasks.create_task(propose_for_ever(node))
            tasks.create_task(read(node.commits))
            await node.propose(b"1")
            raise LookupError

    nodes: list[aioraft.Node[int]] = []
    error = refusal(lambda: run(kind, main()))
    assert isinstance(error, ExceptionGroup)
    assert [type(one) for one in error.exceptions] == [LookupError]
    assert nodes[0].status().role == "closed"
    say_done()


# Forked


def use_in_a_child(node: aioraft.Node[int]) -> None:
    """Check that a forked child cannot use the parent's node, but can run its own."""

    async def child() -> None:
        for name, call in {**awaits(node), "aclose": node.aclose}.items():
            error = await outcome(call())
            assert type(error) is aioraft.WrongLoopError, f"{name}: {error!r}"
            assert "forked" in str(error)
        for use in (node.status, node.commits, node.leadership, node.leading):
            assert type(refusal(use)) is aioraft.WrongLoopError
        assert "of another thread or process" in repr(node)
        async with make_node() as own:
            assert await own.propose(b"5") == 5

    asyncio.run(child())


@PROGRAMS.add
def forked_by_multiprocessing(kind: str) -> None:
    async def main() -> None:
        async with make_node() as node:
            assert await node.propose(b"1") == 1
            warnings.simplefilter("ignore", DeprecationWarning)  # about forking while threads run
            child = multiprocessing.get_context("fork").Process(target=use_outside_a_loop, args=(node,))
            child.start()
            joined = asyncio.create_task(asyncio.to_thread(child.join, DEADLINE))
            total = 1
            while not joined.done():
                total += 1
                assert await node.propose(b"1") == total
            assert child.exitcode == 0

    run(kind, main())
    say_done()


def use_outside_a_loop(node: aioraft.Node[int]) -> None:
    asyncio._set_running_loop(None)  # the child has inherited the parent's running loop
    use_in_a_child(node)
    sys.stderr.flush()


def refused_join() -> Call:
    """Return a call that asks to join, at a port at which nothing listens."""
    nobody = socket.socket()
    nobody.bind(("127.0.0.1", 0))
    address = f"127.0.0.1:{nobody.getsockname()[1]}"
    nobody.detach()  # the port stays taken until the process ends

    async def ask() -> None:
        client = AdminClient(address, cluster="default")
        assert type(await outcome(client.join("new", 1, "127.0.0.1:0", {}, DEADLINE))) is AdminError

    return ask


@PROGRAMS.add
def a_request_to_join_after_the_exit_handlers(kind: str) -> None:
    atexit._run_exitfuncs()
    run(kind, refused_join()())
    say_done()


@PROGRAMS.add
def requests_to_join_during_a_fork_and_the_exit(kind: str) -> None:
    """Their results come from threads that take the GIL."""
    ask, has_asked = refused_join(), threading.Event()
    sys.setswitchinterval(1e-6)  # so that the exit often finds the thread in Python code that Rust has called

    async def keep_asking() -> None:
        while True:
            await asyncio.gather(*(ask() for _ in range(4)))
            has_asked.set()

    threading.Thread(target=run, args=(kind, keep_asking()), daemon=True).start()
    assert has_asked.wait(DEADLINE)
    warnings.simplefilter("ignore", DeprecationWarning)  # about forking while threads run
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(ask()))
    child.start()
    child.join(DEADLINE)
    assert child.exitcode == 0
    say_done()


if __name__ == "__main__":
    logging.getLogger("aioraft").setLevel(logging.ERROR)  # hide warnings about the memory log and missing peers
    PROGRAMS.run()
