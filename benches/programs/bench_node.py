"""A node of aioraft that measures calls in its own process.

It reads commands from standard input, each a line of JSON:

- `{"load": {...}}`: measure calls. The value is a `Load` of load.py; bench_calls.py lists the calls for `Load.what`.
- `{"repeat": {"calls": ..., "in_flight": ...}}`: propose without measuring.
- `{"snapshot": true}`: take a snapshot, and answer with the same key.
- `{"steady": in_flight}`: propose until the process ends.

It writes to standard output: `{"leader": ..., "term": ...}` after each change, `{"ready": true}`, the results of a load
as `{"found": {...}}`, `{"repeated": calls}`, and with `steady`
`{"first": {"term": ..., "done_at": monotonic}}` for the first proposal of each term.
"""

from __future__ import annotations

import argparse
import array
import asyncio
import contextlib
import json
import time
from collections.abc import Callable
from typing import Any

import aioraft
from benches.harness.load import commands, has_lag_probe, percentile_ms, repeat, run_load, send
from benches.programs.bench_calls import Bank, make_calls, new_objects


class TermMachine(aioraft.StateMachine[int]):
    """Returns the term of each entry."""

    def apply(self, entry: aioraft.Entry) -> int:
        return entry.term


class SnapshottingTermMachine(TermMachine):
    """The same as `TermMachine`, with snapshots, so that the log is compacted."""

    def snapshot(self) -> bytes:
        return b""

    def restore(self, data: Any) -> None:
        del data


class TimedLoop(asyncio.SelectorEventLoop):
    """Measures the callback in which aioraft delivers results, the only one that is passed to `add_reader`."""

    def __init__(self) -> None:
        super().__init__()
        self._wall_s = array.array("d")
        self._cpu_s = array.array("d")

    def add_reader(self, fd: Any, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        def timed() -> None:
            start, cpu_start = time.perf_counter(), time.thread_time()
            callback(*args)
            self._cpu_s.append(time.thread_time() - cpu_start)
            self._wall_s.append(time.perf_counter() - start)

        super().add_reader(fd, timed)

    def drain_ms(self) -> dict[str, float]:
        """Return the 99.9th percentile of that callback's times since the last call, in real time and in CPU time."""
        wall_s, self._wall_s = self._wall_s, array.array("d")
        cpu_s, self._cpu_s = self._cpu_s, array.array("d")
        return {"drain_p999_ms": percentile_ms(wall_s, 0.999), "drain_cpu_p999_ms": percentile_ms(cpu_s, 0.999)}


async def propose_forever(node: aioraft.Calls[int], in_flight: int) -> None:
    newest_term = 0

    async def client() -> None:
        nonlocal newest_term
        while True:
            with contextlib.suppress(aioraft.AppliedWithoutResultError):  # this node has caught up by a snapshot
                if (term := await node.propose(bytes(64), timeout=None)) > newest_term:
                    newest_term = term
                    send({"first": {"term": term, "done_at": time.monotonic()}})

    await asyncio.gather(*(client() for _ in range(in_flight)))


async def report_leader(node: aioraft.Calls[Any]) -> None:
    async for leadership in node.leadership():
        send({"leader": leadership.leader, "term": leadership.term})


def make_node(options: argparse.Namespace) -> aioraft.Node[int] | aioraft.Worker:
    place: dict[str, Any] = {
        "id": options.number,
        "members": {int(member): address for member, address in json.loads(options.members).items()},
        "data_dir": options.data_dir or None,
        "client_socket": options.socket,
    }
    if options.from_env:
        return aioraft.Node.from_env(objects=new_objects() | ({"bank": Bank()} if options.own_class else {}), **place)
    if options.keys:
        return aioraft.Node(objects=new_objects(), **place)
    return aioraft.Node(state_machine=SnapshottingTermMachine() if options.snapshots else TermMachine(), **place)


async def main(options: argparse.Namespace) -> None:
    loop = asyncio.get_running_loop()
    async with make_node(options) as node, asyncio.TaskGroup() as tasks:
        background = [tasks.create_task(report_leader(node))]
        await node.ready()
        calls = await make_calls(node, options.keys)
        send({"ready": True})
        async for command in commands():
            if "load" in command:
                await run_load(command, calls, loop.drain_ms if isinstance(loop, TimedLoop) else dict)
            elif "repeat" in command:
                await repeat(node.propose, **command["repeat"])
                send({"repeated": command["repeat"]["calls"]})
            elif "snapshot" in command:
                await node.read_barrier(timeout=None)
                send({"snapshot": await node.snapshot()})
            else:
                background.append(tasks.create_task(propose_forever(node, command["steady"])))
        for task in background:
            task.cancel()


def new_loop(options: argparse.Namespace) -> asyncio.AbstractEventLoop:
    if options.uvloop:
        import uvloop  # optional, and it would count in the memory of the other contenders

        return uvloop.new_event_loop()
    if has_lag_probe() and not options.keys:
        return TimedLoop()
    return asyncio.new_event_loop()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("number", type=int)
    parser.add_argument("members", help="addresses by ids, as JSON")
    parser.add_argument("data_dir", help="empty for a node in memory")
    parser.add_argument("--snapshots", action="store_true", help="so that the log is compacted")
    parser.add_argument("--keys", type=int, default=0, help="have objects, and so many keys in the Dict")
    parser.add_argument("--from-env", action="store_true", help="be a worker; the first one runs the node")
    parser.add_argument("--own-class", action="store_true", help="have a Bank too, so the node shares the loop")
    parser.add_argument("--socket", help="where clients on this machine connect")
    parser.add_argument("--uvloop", action="store_true", help="run on uvloop instead of asyncio's own event loop")
    arguments = parser.parse_args()
    with asyncio.Runner(loop_factory=lambda: new_loop(arguments)) as runner:
        runner.run(main(arguments))
