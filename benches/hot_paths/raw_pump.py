"""Compares three `aioraft.raw` nodes in one Python thread with three in Rust, in alternating runs (`make bench-raw`).

It times each batch of proposals until all three nodes have applied it, with logs in memory and without a network.
"""

from __future__ import annotations

import argparse
import collections
import statistics
import subprocess
import time
from typing import Any, cast

from aioraft import raw
from benches import ROOT
from benches.harness.report import table

RETAINED_ENTRIES = 1000


class Pump:
    """Three nodes, and the loop that passes their messages. Node 1 is the leader."""

    def __init__(self, batch_append: bool = True) -> None:
        members = raw.ConfState(voters=[1, 2, 3])
        self.storages = {id: raw.MemStorage(members) for id in (1, 2, 3)}
        self.nodes = {
            id: raw.RawNode(raw.Config(id=id, max_size_per_msg=2**20, batch_append=batch_append), storage)
            for id, storage in self.storages.items()
        }
        self.nodes[1].campaign()
        self.run_until_idle()

    def run_until_idle(self) -> int:
        """Deliver messages until there are no more. Return the number of applied entries."""
        applied = 0
        nodes = self.nodes
        while True:
            messages: list[raw.Message] = []
            for id, node in nodes.items():
                storage = self.storages[id]
                while node.has_ready():
                    ready = node.ready()
                    storage.append(ready.entries)
                    if (hard_state := ready.hard_state) is not None:
                        storage.set_hard_state(hard_state)
                    messages += (*ready.messages, *ready.persisted_messages)
                    committed = ready.committed_entries
                    light = node.advance(ready)
                    if light.commit_index is not None:
                        storage.set_commit(light.commit_index)
                    messages += light.messages
                    applied += len(committed) + len(light.committed_entries)
                    node.advance_apply()
            if not messages:
                return applied
            for message in messages:
                nodes[message.to].step(message)

    def propose(self, data: bytes, times: int) -> None:
        for _ in range(times):
            self.nodes[1].propose(data)

    def run(self, seconds: float, size: int, batch: int) -> float:
        """Return the entries per second."""
        data = b"x" * size
        begin, applied = time.perf_counter(), 0
        while time.perf_counter() < begin + seconds:
            self.propose(data, batch)
            applied += self.run_until_idle()
            for id, node in self.nodes.items():
                self.storages[id].compact(max(node.raft.log.applied - RETAINED_ENTRIES, 0))
        return applied / len(self.nodes) / (time.perf_counter() - begin)


class TimingProxy:
    """A proxy for a node or a storage that measures the time of each method in seconds."""

    def __init__(self, inner: object, spent: dict[str, float]) -> None:
        self.inner = inner
        self.spent = spent

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.inner, name)

        def call(*arguments: object) -> Any:
            begin = time.perf_counter()
            result = method(*arguments)
            self.spent[name] += time.perf_counter() - begin
            return result

        setattr(self, name, call)  # later calls skip `__getattr__`
        return call


def time_methods(pump: Pump, size: int, batch: int, rounds: int = 200) -> dict[str, float]:
    """Return the microseconds per entry that each method takes, on all three nodes together."""
    spent: dict[str, float] = collections.defaultdict(float)
    pump.nodes = {id: cast(raw.RawNode, TimingProxy(node, spent)) for id, node in pump.nodes.items()}
    pump.storages = {id: cast(raw.MemStorage, TimingProxy(storage, spent)) for id, storage in pump.storages.items()}
    for _ in range(rounds):
        pump.propose(b"x" * size, batch)
        pump.run_until_idle()
    return {name: seconds / rounds / batch * 1e6 for name, seconds in spent.items()}


def main(options: argparse.Namespace) -> None:
    def rust(*, batch_append: bool, timed: bool) -> list[str]:
        arguments = (options.seconds, options.bytes, options.batch, int(batch_append), int(timed))
        command = [options.rust, *map(str, arguments)]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()

    rows = []
    for batch_append, title in ((True, "a batch is a message"), (False, "each proposal is one")):
        rates: dict[str, list[float]] = {"Rust alone": [], "aioraft.raw": []}
        for _ in range(options.rounds):
            rates["Rust alone"].append(float(rust(batch_append=batch_append, timed=False)[0]))
            rates["aioraft.raw"].append(Pump(batch_append).run(options.seconds, options.bytes, options.batch))
        medians = {who: statistics.median(samples) for who, samples in rates.items()}
        for who, rate in medians.items():
            rows.append((f"{title}: {who}", rate, 1e6 / rate, f"{rate / medians['Rust alone']:.0%}"))
    print(table(("", "entries per second", "us an entry", "of Rust"), rows))
    for batch_append, title in ((True, "a batch is a message"), (False, "each proposal is one")):
        python_us = time_methods(Pump(batch_append), options.bytes, options.batch)
        rust_us = [line.split() for line in rust(batch_append=batch_append, timed=True)]
        steps = [(method, python_us[method], float(spent)) for method, spent in rust_us]
        print(table((f"{title}: us an entry", "aioraft.raw", "Rust alone"), steps))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--bytes", type=int, default=64)
    parser.add_argument("--batch", type=int, default=256, help="proposals per batch")
    parser.add_argument("--rust", default=str(ROOT / "target/release/raw_pump"), help="the program without Python")
    main(parser.parse_args())
