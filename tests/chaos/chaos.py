"""Real processes on real disks, behind a network that fails: do their clients' histories stay linearizable?

    make chaos SECONDS=600 NODES=5 SEED=...

The histories go to the simulator's linearizability checker (the judge, `src/sim/cli/recorded_history.rs`). The exit status is 1 if
the judge finds a violation, or is undecided too often; if the cluster does not recover, or its replicas differ; if a
call was lost, applied twice, or applied though it was refused; if a call did not end, or a process left a traceback; if
two processes worked under one lock at once, or claimed the same tick; if a group answered after its removal; or if
the transactions of the bank are not strictly serializable. A cluster has recovered if, within `RECOVERY_S` of the last
fault, all replicas are equal and have the expected voters. A refused certificate fails the run too.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import AsyncIterator
from typing import Any

from tests import ROOT
from tests.chaos import bank_bugs, clocks, network
from tests.chaos.bank_notes import check_bank
from tests.chaos.faults import CALLERS, Cluster, Faults
from tests.chaos.group_notes import check_groups
from tests.chaos.holders import check_holders
from tests.chaos.renewals import UNTRUSTED_CERTIFICATE_MESSAGE, Certificates
from tests.chaos.schedule import Fault, draw_changes, draw_client_faults, draw_faults, draw_renewals
from tests.chaos.verdict import check_calls, count_answered, replicas_agree
from tests.support.disks import Disks, build_shim, preload
from tests.support.processes import reserved_addresses

CLIENTS = 2
"""The number of client processes."""
ELECTION_TIMEOUT_S = 0.5
RECOVERY_S = 30.0
ANSWERED_PER_S_MIN = 5
"""The lowest accepted rate of answered calls, over all callers: a run in which nothing succeeds proves nothing."""
ANSWERED_TO_CLIENTS_PER_S_MIN = 1
SETTINGS = {
    "election_timeout": ELECTION_TIMEOUT_S,
    "heartbeat_interval": ELECTION_TIMEOUT_S / 10,
    "entry_cache_bytes": 64 * 1024,  # so that entries for a lagging follower are read from disk
    "max_unapplied_bytes": 64 * 1024,
    "snapshot_entries": 300,  # a snapshot every few seconds
    "snapshot_trail": 20,  # the log keeps so few older entries that a node that was down needs a snapshot
}
ABSENCE_TIMEOUTS_S = (1.0, 3.0)
"""The range of `Config.absence_timeout`: many faults last longer, so the copies of groups move."""
SESSION_EXPIRED_MESSAGE = "this client's session has expired"
"""A client logs this when it was cut off for so long that its session ended."""
CHECKER = ROOT / "target/release/examples/sim"


class Run:
    """One chaos run: starts the cluster, injects the faults, and checks the results."""

    def __init__(self, options: argparse.Namespace, folder: pathlib.Path) -> None:
        self._options = options
        self._folder = folder
        self._histories = folder / "history"
        self._histories.mkdir()
        self._notes = folder / "notes"
        self._notes.mkdir()
        self._group_notes = folder / "group-notes"
        self._group_notes.mkdir()
        self._bank_notes = folder / "bank-notes"
        self._bank_notes.mkdir()
        self._problems: list[str] = []

    async def run(self) -> list[str]:
        """Run the schedule and the checks, and return the problems found."""
        options = self._options
        schedule = draw_faults(options.seed, options.seconds, options.nodes, ELECTION_TIMEOUT_S)
        changes = [] if options.static else draw_changes(options.seed, options.seconds, options.nodes)
        client_faults = draw_client_faults(options.seed, options.seconds, options.nodes, CLIENTS)
        renewals = draw_renewals(options.seed, options.seconds)
        schedule = sorted(schedule + changes + client_faults + renewals, key=lambda fault: fault.at_s)
        (self._folder / "schedule").write_text("".join(f"{fault}\n" for fault in schedule))
        async with self._cluster(spare_nodes=len(changes)) as (cluster, faults):
            try:
                await self._inject_faults(cluster, faults, schedule)
                reports = await self._wait_for_recovery(cluster)
            except* AssertionError as group:
                self._problems += _error_messages(group)
            else:
                self._check_results(cluster, faults, reports[0])
            for process in cluster.processes + cluster.removed:
                self._problems += process.faults()
                if process.said(UNTRUSTED_CERTIFICATE_MESSAGE):
                    self._problems.append(f"a certificate was not trusted: {process.log}")
        self._check_linearizability()
        return self._problems

    @contextlib.asynccontextmanager
    async def _cluster(self, spare_nodes: int) -> AsyncIterator[tuple[Cluster, Faults]]:
        nodes = self._options.nodes
        clients = range(nodes + spare_nodes + 1, nodes + spare_nodes + CLIENTS + 1)
        certificates = Certificates(self._folder / "certificates")
        absence_timeout_s = random.Random(f"absence {self._options.seed}").uniform(*ABSENCE_TIMEOUTS_S)
        with reserved_addresses(nodes + spare_nodes) as listening:
            proxy = network.Network(listening, random.Random(f"network {self._options.seed}"), clients)
            proxy_addresses = await proxy.start()
            cluster = Cluster(
                self._folder,
                proxy_addresses,
                listening,
                nodes,
                clients,
                certificates,
                self._options.seed,
                SETTINGS | {"absence_timeout": absence_timeout_s},
                histories=self._histories,
                notes=self._notes,
                group_notes=self._group_notes,
                bank_notes=self._bank_notes,
                breaks=self._options.breaks,
            )
            try:
                await cluster.start_with_load(cluster.processes)
                await cluster.ask(cluster.processes, "ready")
                yield cluster, Faults(cluster, proxy, Disks(self._folder), certificates)
            finally:
                running = [
                    process for process in cluster.processes + cluster.removed + cluster.joining if process.is_running
                ]
                for process in running:
                    process.send_signal(signal.SIGCONT)
                    process.send_kill()
                await asyncio.gather(*(process.ended() for process in running))
                await proxy.close()

    async def _inject_faults(self, cluster: Cluster, faults: Faults, schedule: list[Fault]) -> None:
        """Inject all faults, and print a line every minute."""
        began = time.monotonic()
        injecting = asyncio.create_task(faults.inject(schedule))
        next_line_s = 60.0
        try:
            while not injecting.done():
                await asyncio.wait([injecting], timeout=1.0)
                for process in cluster.processes:
                    process.check()
                if time.monotonic() - began > next_line_s:
                    say(f"chaos: {next_line_s:.0f} s, {_format_counts(faults.counts)}")
                    next_line_s += 60.0
            await injecting
        finally:
            injecting.cancel()
            await asyncio.wait([injecting])

    async def _wait_for_recovery(self, cluster: Cluster) -> list[dict[str, Any]]:
        """After the last fault, every process must answer within a deadline, and all replicas must converge."""
        began = time.monotonic()
        try:
            async with asyncio.timeout(RECOVERY_S):
                await cluster.ask(cluster.processes, "ready")
                await cluster.ask(cluster.processes, "probe")
                say(f"chaos: recovered {time.monotonic() - began:.1f} s after the last fault")
                await cluster.ask(cluster.processes, "stop")
                await cluster.ask(cluster.processes, "close bank")
                while not replicas_agree(reports := await cluster.ask(cluster.all, "report")):
                    pass  # commands of abandoned calls are still being applied
        except TimeoutError:
            raise AssertionError(f"the cluster has not recovered {RECOVERY_S:g} s after the last fault") from None
        return reports

    def _check_results(self, cluster: Cluster, faults: Faults, report: dict[str, Any]) -> None:
        outcomes, problems = check_calls(self._histories, report, cluster.killed)
        self._problems += problems
        clients = {process.number for process in cluster.clients}
        lock_counts, problems = check_holders(self._notes, self._options.seconds, clients)
        self._problems += problems
        group_counts, problems = check_groups(self._group_notes, self._options.seconds)
        self._problems += problems
        bank_counts, problems = check_bank(self._bank_notes, self._options.seconds, clients)
        self._problems += problems
        say(f"chaos: the bank had {_format_counts(bank_counts)}")
        if report["votes"] != {str(process.number): True for process in cluster.all}:
            self._problems.append(f"the members are not the expected ones: {report['votes']}")
        if outcomes["ok"] < ANSWERED_PER_S_MIN * self._options.seconds:
            self._problems.append(f"only {outcomes['ok']} calls were answered: this run shows nothing")
        to_clients = count_answered(self._histories, clients)
        if (
            to_clients < ANSWERED_TO_CLIENTS_PER_S_MIN * self._options.seconds
            or not lock_counts["locks held by clients"]
        ):
            self._problems.append(
                f"clients had {to_clients} answers, and {lock_counts['locks held by clients']} locks: too few"
            )
        sessions = sum(process.log.read_text().count(SESSION_EXPIRED_MESSAGE) for process in cluster.clients)
        term = max(newest.term for process in cluster.all for newest in process.leaderships)
        say(
            f"chaos: {self._options.nodes} nodes and {CLIENTS} clients with {CALLERS} callers each, "
            f"{self._options.seconds:g} s, seed {self._options.seed}: {outcomes.total():,} calls "
            f"({_format_counts(outcomes)}; "
            f"{to_clients:,} successful ones by clients, {sessions} expired sessions), "
            f"{_format_counts(lock_counts)}, {_format_counts(group_counts)}, "
            f"{faults.counts.total()} faults ({_format_counts(faults.counts)}), "
            f"{sum(process.starts for process in cluster.all + cluster.removed)} starts, "
            f"term {term}, log through {report['index']:,}"
        )

    def _check_linearizability(self) -> None:
        result = subprocess.run(
            [self._options.judge, "judge", *sorted(map(str, self._histories.iterdir()))],
            stdout=subprocess.PIPE,
            text=True,
        )
        say(result.stdout.rstrip())
        if result.returncode != 0:
            self._problems.append("the judge does not accept the history")


def _error_messages(error: BaseException) -> list[str]:
    if isinstance(error, BaseExceptionGroup):
        return [message for inner in error.exceptions for message in _error_messages(inner)]
    return [str(error)]


def _format_counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{count:,} {what}" for what, count in sorted(counts.items()))


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--seconds", type=float, default=600.0, help="of faults")
    parser.add_argument("--nodes", type=int, default=3, choices=(3, 5, 7))
    parser.add_argument("--seed", default=str(random.SystemRandom().randrange(10**9)))
    parser.add_argument("--static", action="store_true", help="the members stay what they are")
    parser.add_argument("--judge", type=pathlib.Path, default=CHECKER, help="the example `sim`, built")
    parser.add_argument(
        "--break",
        dest="breaks",
        default="",
        choices=["stale-reads", "retries", *bank_bugs.BUGS],
        help="a deliberate bug in the callers or in transactions: to see that it is found",
    )
    return parser.parse_args()


def main() -> int:
    options = parse_arguments()
    if not options.judge.exists():
        say(f"there is no {options.judge}: build it first (`make chaos` does)")
        return 2
    repeat_command = f"make chaos SECONDS={options.seconds:g} NODES={options.nodes} SEED={options.seed}"
    say(f"chaos: {repeat_command}")
    folder = pathlib.Path(tempfile.mkdtemp(dir=pathlib.Path.cwd(), prefix=".chaos-"))
    os.environ |= preload(build_shim(folder), folder)
    os.environ["LD_PRELOAD"] += f":{network.prepare(folder)}"
    os.environ[clocks.VARIABLE] = clocks.prepare(folder)
    os.environ[bank_bugs.VARIABLE] = options.breaks
    try:
        problems = asyncio.run(Run(options, folder).run())
    except Exception:
        problems = [traceback.format_exc()]
    for problem in problems[:50]:
        say(f"chaos: {problem}")
    if problems:
        say(
            f"FAILED: {len(problems)} problems; logs, histories and the schedule of faults are in {folder}; "
            f"again with: {repeat_command}"
        )
        return 1
    shutil.rmtree(folder)
    say("chaos: recovered, linearizable, replicas equal; nothing lost, nothing doubled, nothing refused and applied")
    return 0


if __name__ == "__main__":
    sys.exit(main())
