"""Three processes under a light and steady load and random faults: is memory flat, and is every command counted once?

    make soak SECONDS=3600

Node 1 is frozen, stalled and cut off like the others, but never killed, so its memory, threads and descriptors reveal
leaks. All nodes take a few snapshots a minute. The exit status is 1 if node 1's memory or log grows, if a thread, a
socket or a snapshot file is left over, or if a command was lost or applied twice.
"""

from __future__ import annotations

import argparse
import asyncio
import collections
import contextlib
import dataclasses
import pathlib
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

from tests.soak.figures import ResourceUsage, check_memory, measure_process
from tests.soak.ledger import Ledger
from tests.soak.links import Link
from tests.soak.soak_node import ABANDONED
from tests.support.processes import Process, Processes, make_random, reserved_addresses
from tests.support.programs.counting_node import ACKNOWLEDGED, NOT_COMMITTED, UNKNOWN, WITHOUT_RESULT

WORKERS = 6
SAMPLES = 600
"""The number of samples in a whole run. At most one is taken each second."""
SETTINGS = {
    "propose_timeout": 20.0,
    "entry_cache_bytes": 1024 * 1024,  # fills early, so that it does not look like growth
    "max_unapplied_bytes": 1024 * 1024,
    "snapshot_entries": 2000,
    "snapshot_trail": 500,
}
LOG_ENTRIES_MAX = 10 * (2000 + 500)
"""The limit for a node's log. A leader keeps entries for a minute for an absent follower; most faults are shorter."""
GARBAGE = (
    b"",
    b"\0",
    b"\xff" * 64,
    b"GET / HTTP/1.1\r\n\r\n",
    random.Random(1).randbytes(100_000),
)


class SoakCluster(Processes):
    """The processes, and ledgers of their commands' outcomes."""

    program = pathlib.Path(__file__).with_name("soak_node.py")
    deadline_s = 120.0  # a restart applies the whole log again, on a machine that may be busy

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.acknowledged = Ledger()
        self.refused = Ledger()
        self.unexpected_outcomes: list[str] = []
        self.outcomes: collections.Counter[str] = collections.Counter()

    def note(self, number: int, fates: dict[str, str]) -> None:
        for name, outcome in fates.items():
            self.outcomes[outcome] += 1
            if outcome in (ACKNOWLEDGED, WITHOUT_RESULT):
                self.acknowledged.add(name)
            elif outcome == NOT_COMMITTED:
                self.refused.add(name)
            elif outcome not in (UNKNOWN, ABANDONED):
                self.unexpected_outcomes.append(f"{name}: {outcome}")


class Faults:
    """Injects faults until `stop` is called. Each kind occurs independently, at random moments."""

    def __init__(
        self, processes: SoakCluster, links: list[Link], listening: dict[int, str], rng: random.Random
    ) -> None:
        self.counts: collections.Counter[str] = collections.Counter()
        self._processes = processes
        self._links = links
        self._listening = listening
        self._random = rng
        self._stopped = asyncio.Event()

    def stop(self) -> None:
        """End the current faults, and inject no more."""
        self._stopped.set()

    async def inject(self) -> None:
        """Run until `stop`, or until a process misbehaves."""
        async with asyncio.TaskGroup() as tasks:
            for fault, max_pause_s in (
                (self.restart, 40.0),
                (self.freeze, 12.0),
                (self.disconnect, 8.0),
                (self.send_garbage, 2.0),
            ):
                tasks.create_task(self._repeat(fault, max_pause_s))

    async def _repeat(self, fault: Callable[[], Coroutine[Any, Any, str]], max_pause_s: float) -> None:
        while True:
            await self._pause(max_pause_s)
            if self._stopped.is_set():
                return
            self.counts[await fault()] += 1

    async def _pause(self, up_to_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), self._random.uniform(0, up_to_s))

    async def restart(self) -> str:
        """Kill or close one or two processes, never node 1, and start them again."""
        first, second = self._processes.all[1:]
        victims = self._random.choice(([first], [second], [first, second]))
        how = self._random.choice(("killed", "killed", "closed"))
        if how == "killed":
            for victim in victims:
                victim.send_kill()
            await asyncio.gather(*(victim.killed() for victim in victims))
        else:
            await asyncio.gather(*(victim.close() for victim in victims))
        await self._pause(5.0)
        for victim in victims:
            await victim.start()
        await self._processes.ask(victims, "ready")
        await self._processes.ask(victims, "load", in_flight=WORKERS)
        return how

    async def freeze(self) -> str:
        """Freeze a process with SIGSTOP for a while."""
        frozen = self._random.choice(self._processes.running)
        frozen.send_signal(signal.SIGSTOP)
        try:
            await self._pause(4.0)
        finally:
            if frozen.is_running:
                frozen.send_signal(signal.SIGCONT)
        return "frozen"

    async def disconnect(self) -> str:
        """Stall or break the connections to one node, or to all."""
        links = self._random.choice([*([link] for link in self._links), self._links])
        if self._random.random() < 0.5:
            for link in links:
                link.cut()
            return "cut off"
        for link in links:
            link.stall()
        try:
            await self._pause(5.0)
        finally:
            for link in links:
                link.resume()
        return "held up"

    async def send_garbage(self) -> str:
        """Open connections to a node, send garbage or nothing, and keep them open for a while."""
        host, port = self._random.choice(list(self._listening.values())).rsplit(":", 1)
        with contextlib.suppress(OSError):  # the node may be down, or may close the connection at once
            connections = [await asyncio.open_connection(host, int(port)) for _ in range(self._random.randrange(1, 10))]
            for _, writer in connections:
                writer.write(self._random.choice(GARBAGE))
            await self._pause(2.0)
            for _, writer in connections:
                writer.transport.abort()
        return "intruded"


class Soak:
    """One soak run: applies the load and the faults, samples node 1, and checks the results."""

    def __init__(self, processes: SoakCluster, faults: Faults, seconds: float) -> None:
        self._processes = processes
        self._faults = faults
        self._seconds = seconds
        self._samples: list[ResourceUsage] = []
        self._measured = processes.all[0]

    async def run(self) -> list[str]:
        """Run the faults and the checks, and return the problems found."""
        await self._processes.ask(self._processes.all, "load", in_flight=WORKERS)
        baseline = await self._sample()
        injecting = asyncio.create_task(self._faults.inject())
        try:
            await self._monitor(injecting)
            self._faults.stop()
            await injecting
        finally:
            injecting.cancel()
            await asyncio.wait([injecting])
        say("the faults are over")
        await self._processes.ask(self._processes.all, "stop")
        summary, is_flat = check_memory(self._samples)
        say(summary)
        longest = max(sample.log_entries for sample in self._samples)
        say(f"the log of node 1 had {longest:,} entries at most, allowed {LOG_ENTRIES_MAX:,}")
        return [
            *([] if is_flat else ["memory grows"]),
            *([] if longest <= LOG_ENTRIES_MAX else ["the log grows"]),
            *await self._check_commands(),
            *await self._check_leaks(baseline),
            *self._processes.unexpected_outcomes,
            *(fault for process in self._processes.all for fault in process.faults()),
        ]

    async def _monitor(self, injecting: asyncio.Task[None]) -> None:
        """Take samples, and print a line a minute."""
        began = time.monotonic()
        every_s = max(1.0, self._seconds / SAMPLES)
        next_line_s = 0.0
        while (elapsed_s := time.monotonic() - began) < self._seconds and not injecting.done():
            self._samples.append(await self._sample())
            if elapsed_s >= next_line_s:
                next_line_s += 60.0
                self._print(elapsed_s)
                if any(process.faults() for process in self._processes.all) or self._processes.unexpected_outcomes:
                    return
            await asyncio.wait([injecting], timeout=every_s)
        self._print(time.monotonic() - began)

    async def _sample(self) -> ResourceUsage:
        status = await self._measured.ask("status")
        log_entries = status["last_index"] - status["first_index"] + 1
        usage = measure_process(self._measured.pid)
        return dataclasses.replace(
            usage, entries=status["last_index"], log_entries=log_entries, log_bytes=status["log_bytes"]
        )

    def _print(self, elapsed_s: float) -> None:
        newest = self._samples[-1]
        counts = " ".join(f"{what}={count}" for what, count in sorted(self._faults.counts.items()))
        outcomes = " ".join(
            f"{what.replace(' ', '-')}={count}" for what, count in sorted(self._processes.outcomes.items())
        )
        log = f"{newest.log_entries:,} in a log of {newest.log_bytes / 2**20:.0f} MiB"
        say(f"{elapsed_s:6.0f} s  {newest.entries:,} entries, {log}  {counts}  {outcomes}")
        for process in self._processes.running:
            with contextlib.suppress(OSError):  # it may just be ending
                say(f"          node {process.incarnation:<6} {measure_process(process.pid)}")

    async def _check_commands(self) -> list[str]:
        """Compare what the replicas have applied with the results that the proposers got."""
        reports = await self._processes.ask(self._processes.all, "report")
        problems = []
        for report in reports:
            if report["applied"] != reports[0]["applied"] or report["sequence"] != reports[0]["sequence"]:
                problems.append("the replicas differ")
            if report["read"] != report["sequence"]:
                problems.append(f"commits() gave {report['read']} where {report['sequence']} was applied")
        applied = Ledger.load(reports[0]["applied"])
        problems += [f"{name} was acknowledged, and is lost" for name in self._processes.acknowledged - applied]
        problems += [f"{name} was refused, and is applied" for name in self._processes.refused & applied]
        if int(reports[0]["sequence"].split()[0]) != len(applied):
            problems.append("a command was applied twice")
        say(f"{len(applied):,} commands applied, {len(self._processes.acknowledged):,} of them acknowledged")
        return problems

    async def _check_leaks(self, baseline: ResourceUsage) -> list[str]:
        """Check that node 1 has no more threads and sockets than before the faults, and no snapshot files are left."""
        deadline = time.monotonic() + 60.0
        while (now := measure_process(self._measured.pid)).threads > baseline.threads or now.sockets > baseline.sockets:
            if time.monotonic() > deadline:
                return [f"node 1 had {baseline} before the faults, and has {now} a minute after them"]
            await asyncio.sleep(0.5)
        # Two files are allowed: the newest snapshot, and part of an unneeded one, which stays until the next snapshot.
        while any(len(files) > 2 for files in self._snapshot_files().values()):
            if time.monotonic() > deadline:
                return [f"snapshots' files are left over: {self._snapshot_files()}"]
            await asyncio.sleep(0.5)
        return []

    def _snapshot_files(self) -> dict[int, list[str]]:
        """Return the names of each node's snapshot files."""
        return {
            process.number: [file.name for file in (process.data_dir / "snapshots").iterdir()]
            for process in self._processes.all
        }


@contextlib.asynccontextmanager
async def soak_cluster(folder: pathlib.Path, rng: random.Random) -> AsyncIterator[tuple[SoakCluster, Faults]]:
    """Run three processes, each behind a `Link`, and yield them with their `Faults`."""
    with reserved_addresses(3) as listening:
        links = [Link(address) for address in listening.values()]
        for link in links:
            await link.start()
        members = {number: link.address for number, link in enumerate(links, start=1)}
        processes = SoakCluster(folder, members, rng.randrange(10**9), SETTINGS | {"listen": listening})
        try:
            await processes.start()
            yield processes, Faults(processes, links, listening, random.Random(rng.random()))
        finally:
            running: list[Process] = processes.running
            for process in running:
                process.send_signal(signal.SIGCONT)
                process.send_kill()
            await asyncio.gather(*(process.ended() for process in running))
            for link in links:
                await link.close()


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


async def main(seconds: float, folder: pathlib.Path) -> list[str]:
    rng = make_random()
    async with soak_cluster(folder, rng) as (processes, faults):
        return await Soak(processes, faults, seconds).run()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--seconds", type=float, default=3600.0, help="of load and faults")
    options = parser.parse_args()
    root = pathlib.Path(tempfile.mkdtemp(dir=pathlib.Path.cwd(), prefix=".soak-"))
    found = asyncio.run(main(options.seconds, root))
    for problem in found[:50]:
        say(problem)
    say(f"{len(found)} problems; the logs are in {root}" if found else "memory is flat, and every command counts once")
    if found:
        sys.exit(1)
    shutil.rmtree(root)
