"""Counts the Python calls of the commonest operations, and compares them with saved counts (`make instructions`).

The nodes run in virtual time, so the counts do not depend on the machine's load. They cover the
caller and all nodes: each start or resumption of a function of aioraft, and each call that one makes to another
library or a builtin. The calls inside those, and inside the simulator, are left out. Versions of Python differ in what
is a call, so each has its own saved counts.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import gc
import itertools
import json
import os
import pathlib
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from types import FrameType
from typing import Any
from unittest import mock

import aioraft
from aioraft._binding._runtime import runtime
from aioraft.testing import Process, World
from benches.harness.load import MANY, Call, repeat
from benches.harness.report import table
from benches.programs.bench_calls import make_calls, new_objects

SAVED = pathlib.Path(__file__).with_suffix(".json")
PYTHON = "{}.{}".format(*sys.version_info)
PACKAGE = os.path.dirname(aioraft.__file__) + os.sep
OPERATIONS = {"put": "put_model", "get": "get_model", "transfer": "transfer", "publish": "publish", "job": "queue"}
SEED = 2
"""Its network and disks are quick, so few timers fire during a call."""
KEYS = 10_000
SAMPLES = {1: 48, 16: 12}
"""How many batches of each size are counted."""
TOLERANCE_PERCENT = 3.0


@functools.cache
def is_ours(file: str) -> bool:
    return file.startswith(PACKAGE) and not file.startswith(f"{PACKAGE}testing")


@contextlib.contextmanager
def counting() -> Iterator[Counter[str]]:
    """Yield the number of calls by function."""
    counts = Counter[str]()

    def note(frame: FrameType, event: str, builtin: Any) -> None:
        code = frame.f_code
        if event == "c_call" and is_ours(code.co_filename):
            counts[builtin.__qualname__] += 1
        elif event == "call":
            if is_ours(code.co_filename):
                counts[f"{code.co_qualname} ({code.co_filename.removeprefix(PACKAGE)})"] += 1
            elif frame.f_back and is_ours(frame.f_back.f_code.co_filename):
                counts[code.co_qualname] += 1

    gc.disable()  # it would run finalizers at any time
    sys.setprofile(note)
    try:
        yield counts
    finally:
        sys.setprofile(None)
        gc.enable()


async def count(call: Call, batch: int) -> dict[str, float]:
    """Return the calls for one operation, by function, the most frequent first.

    They are those of the batch at the lower quartile. Dearer ones have met a timer, which any change may move.
    """
    samples = []
    for _ in range(SAMPLES[batch]):
        with counting() as counts:
            await repeat(call, batch, batch)
            await asyncio.sleep(0.01)  # until the followers have applied it
        samples.append(counts)
    return {it: calls / batch for it, calls in sorted(samples, key=Counter.total)[len(samples) // 4].most_common()}


def count_all() -> dict[str, dict[str, float]]:
    """The caller is a worker beside the one that runs the leader. The latter has a shorter way for its reads."""
    workers, found = dict[Process, aioraft.Worker](), dict[str, dict[str, float]]()

    async def serve(process: Process) -> None:
        async with aioraft.Node.from_env(objects=new_objects()) as workers[process]:
            await workers[process].wait_stopped()

    async def call_from(process: Process, operations: Mapping[str, str]) -> None:
        await workers[process].transfer_leader(1)
        calls = await make_calls(workers[process], KEYS)
        for name, what in operations.items():
            await repeat(calls[what][0], MANY, max(SAMPLES))  # registers types, and fills caches and the topic
            for batch in SAMPLES:
                found[f"{name}, {batch} at a time"] = await count(calls[what][0], batch)

    async def script() -> None:
        with mock.patch.object(runtime, "is_under_test", return_value=False):  # in a test, nodes check each command
            await asyncio.sleep(10)
            host, sibling = sorted(world.machines[0].processes, key=lambda it: it.node is None)
            await host.call(call_from, host, {"get in the node's process": "get_model"})
            await sibling.call(call_from, sibling, OPERATIONS)

    (world := World(SEED, main=serve, workers=2)).play(script)
    return found


class Echo(aioraft.StateMachine[None]):
    def apply(self, entry: aioraft.Entry) -> None: ...

    def query(self, question: bytes) -> bytes:
        return question


def count_binding() -> dict[str, dict[str, float]]:
    """The caller has a plain `Node` with a state machine, which is the only member."""
    found = dict[str, dict[str, float]]()
    numbers = itertools.count()

    async def follow(node: aioraft.Node[None]) -> None:
        async for _ in node.commits():
            pass

    async def count_calls(name: str, call: Call) -> None:
        await repeat(call, MANY, max(SAMPLES))
        for batch in SAMPLES:
            found[f"{name}, {batch} at a time"] = await count(call, batch)

    async def call_node(data_dir: str) -> None:
        async with aioraft.Node(id=1, members={1: "127.0.0.1:7001"}, data_dir=data_dir, state_machine=Echo()) as node:
            await count_calls("query", node.query)
            await count_calls("propose", node.propose)
            await count_calls("propose with a key", lambda data: node.propose(data, key=f"{next(numbers)}"))
            following = asyncio.create_task(follow(node))
            await count_calls("propose with a reader", node.propose)
            following.cancel()

    async def idle(_: Process) -> None:
        await asyncio.Event().wait()

    async def script() -> None:
        with mock.patch.object(runtime, "is_under_test", return_value=False):
            await asyncio.sleep(1)
            [machine] = world.machines
            await machine.processes[0].call(call_node, machine.data_dir)

    (world := World(SEED, main=idle, processes=1)).play(script)
    return found


def compare(counts: Mapping[str, float], saved: Mapping[str, float]) -> None:
    """Print both, and exit with an error if a count has grown."""
    changes = {name: 100 * (counts[name] / saved[name] - 1) for name in counts if name in saved}
    rows = [(it, counts[it], saved.get(it), f"{changes[it]:.1f}" if it in changes else None) for it in counts]
    print(table(("operation", "Python calls", "saved", "% more"), rows))
    if not saved:
        print(f"there are no saved counts for Python {PYTHON}: `make instructions ARGS=--write`")
    if grown := [name for name, change in changes.items() if change > TOLERANCE_PERCENT]:
        sys.exit(
            f"over {TOLERANCE_PERCENT:g} % more Python calls than saved: {'; '.join(grown)}. Find the cause with "
            '`make instructions ARGS="--top 30"`, or save the new counts with ARGS=--write'
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="save the counts")
    parser.add_argument("--top", type=int, metavar="N", help="print the N functions that each operation calls most")
    options, found = parser.parse_args(), count_all() | count_binding()
    if options.top:
        for name, functions in found.items():
            print(table(("calls", name), [(calls, it) for it, calls in functions.items()][: options.top]))
    counts = {name: round(sum(functions.values()), 1) for name, functions in found.items()}
    saved = json.loads(SAVED.read_text())
    if options.write:
        saved[PYTHON] = counts
        SAVED.write_text(json.dumps(saved, indent=1) + "\n")
    compare(counts, saved.get(PYTHON, {}))


if __name__ == "__main__":
    main()
