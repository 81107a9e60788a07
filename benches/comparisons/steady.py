"""Measures tail latency at a fixed arrival rate, through snapshots and log purges (`make bench-steady`).

docs/performance.md describes the method. The program fails unless every node of aioraft has taken a snapshot and
purged a log file in every round, because a run without them would miss the pauses that they cause.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import functools
import os
import pathlib
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from benches.comparisons.headline import update_readme
from benches.harness import chart, compaction
from benches.harness.contenders import (
    OPENRAFT,
    Cluster,
    Contender,
    aioraft,
    aioraft_client,
    available,
    etcd,
    of_build,
    three_processes,
)
from benches.harness.load import Load
from benches.harness.report import (
    PAGE,
    RESULTS,
    Cell,
    describe_run,
    machine_info,
    medians,
    paired_ratio,
    publish,
    remarks,
    table,
    write_json,
)
from benches.harness.rounds import measure, run_rounds

NAME = "steady"
CHART = PAGE.with_name("steady.svg")
PUBLISHED_MIN_S = 60.0
WARM_UP_S = 1.0
PREFILL_IN_FLIGHT = 64
LATENCIES = {"p50": "p50_ms", "p99": "p99_ms", "p99.9": "p999_ms", "maximum": "slowest_ms"}
"""The title of each column of latencies, and its key in `Cell.found`."""
ETCD_OPTIONS = (
    # With etcd 3.4's default of 100,000 entries, a round would have no snapshot, and so no purge of the WAL.
    "--snapshot-count=10000",
    # By default etcd keeps every revision of every key, until it reaches its quota and refuses writes.
    "--auto-compaction-mode=periodic",
    "--auto-compaction-retention=30s",
    f"--quota-backend-bytes={8 << 30}",
)


def our_systems(keys: int) -> list[Contender]:
    command = pathlib.Path(sys.executable), "-m", "benches.programs.sqlite_key_values", str(keys)
    return [
        dataclasses.replace(aioraft(), name="aioraft, state machine"),
        dataclasses.replace(aioraft_client(keys), name="aioraft, `Dict` from a client"),
        dataclasses.replace(three_processes("aioraft, `Database`", *command), kinds=("put",)),
    ]


def load_for(system: Contender, options: argparse.Namespace) -> Load:
    """Return the same load for every system: as puts if it stores keys, and otherwise as bare proposals."""
    return Load(
        what="put" if "put" in system.kinds else "propose",
        per_s=options.rate,
        value_bytes=options.value_bytes,
        seconds=options.seconds,
        warm_up_s=WARM_UP_S,
        in_flight=PREFILL_IN_FLIGHT,
    )


async def prefill_and_measure(cluster: Cluster, load: Load, prefill_calls: int) -> dict[str, Any]:
    """Fill the state and the log at full speed, and then run `load`.

    The results "snapshots" and "purged_files" are the fewest that any replica had after the warm-up.
    """
    prefilled = await measure(cluster, dataclasses.replace(load, per_s=0, calls=prefill_calls))
    if "failed" in prefilled:
        return prefilled
    os.sync()  # or the kernel would write back the pages of earlier work during this load
    async with compaction.watching(cluster.data_dirs, after_s=load.warm_up_s) as replicas:
        found = await measure(cluster, load)
    if "failed" in found:
        return found
    return found | {
        "snapshots": min(replica.snapshots for replica in replicas),
        "purged_files": min(replica.purged_files for replica in replicas),
    }


def require_compaction(rounds: Sequence[Cell], ours: Sequence[Contender]) -> None:
    """Exit with an error unless each successful round of `ours` had a snapshot and a purge on every node."""
    advice = "Raise --seconds, --rate or --value-bytes."
    results = successful_rounds(rounds)
    for system in ours:
        for found in results.get(system.name, []):
            if found["snapshots"] == 0:
                sys.exit(f"A node of {system.name} took no snapshot during a round. {advice}")
            if found["purged_files"] == 0:
                sys.exit(f"A node of {system.name} purged no log file during a round. {advice}")


def require_no_failure(rounds: Sequence[Cell], ours: Sequence[Contender]) -> None:
    """Exit with an error if a call of `ours` has failed in any round."""
    names = {system.name for system in ours}
    for cell in rounds:
        if cell.who in names and "failed" in cell.found:
            sys.exit(f"A round of {cell.who} has failed: {cell.found['failed']}")


def successful_rounds(rounds: Sequence[Cell]) -> dict[str, list[dict[str, Any]]]:
    """Return the results of each system that has any."""
    by_system: dict[str, list[dict[str, Any]]] = {cell.who: [] for cell in rounds}
    for cell in rounds:
        if "failed" not in cell.found:
            by_system[cell.who].append(cell.found)
    return {who: results for who, results in by_system.items() if results}


def latency_table(rounds: Sequence[Cell]) -> str:
    """Return the medians of the percentiles, the maximum of all rounds, and the least compaction of any round."""
    cells = medians(rounds)
    median_of = {cell.who: cell.found for cell in cells}
    rates = {cell.who: cell.load.per_s for cell in cells}
    lines = []
    for who, results in successful_rounds(rounds).items():
        figures = median_of[who] | {"slowest_ms": max(found["slowest_ms"] for found in results)}
        latencies = [float(figures[key]) for key in (*LATENCIES.values(), "start_delay_p50_ms")]
        counts = [min(found[key] for found in results) for key in ("snapshots", "purged_files")]
        busy_cores = figures["cpu_us"] * rates[who] / 1e6
        lines.append([who, *latencies, busy_cores, *counts])
    titles = ["latency in ms", *LATENCIES, "start delay", "busy cores", "snapshots", "purged files"]
    return table(titles, lines) + remarks(cells)


def ratio_table(rounds: Sequence[Cell], others: Mapping[Contender, Contender]) -> str:
    """Return the latencies of each system, divided by those of its other build in the same round."""
    loads = {cell.who: cell.load for cell in rounds}
    lines = []
    for system, other in others.items():
        ratios = [paired_ratio(rounds, loads[system.name], system.name, other.name, key) for key in LATENCIES.values()]
        lines.append([system.name, *ratios])
    return table(["ratio to before", *LATENCIES], lines)


def timeline_chart(rounds: Sequence[Cell]) -> str:
    systems = {
        who.replace("`", ""): [found["slowest_by_second_ms"] for found in results]
        for who, results in successful_rounds(rounds).items()
    }
    return chart.timelines("The slowest call of each second, ms", systems)


def results_text(rounds: Sequence[Cell], options: argparse.Namespace) -> str:
    load = f"{options.rate:,} writes per second, of {options.value_bytes:,} bytes each, to {options.keys:,} keys:"
    return f"{load}\n\n{latency_table(rounds)}"


def publish_results(rounds: Sequence[Cell], machine: dict[str, Any], options: argparse.Namespace) -> None:
    run = describe_run(machine, options.rounds, options.seconds, "openraft", "etcd", "aetcd")
    CHART.write_text(timeline_chart(rounds), encoding="utf-8")
    picture = f"![The slowest call of each second, for each system and round]({CHART.name})"
    publish(NAME, f"{run}\n\n{results_text(rounds, options)}\n{picture}\n", PAGE)
    update_readme()


def selected(systems: Sequence[Contender], parts: Sequence[str]) -> list[Contender]:
    """Return the installed systems that have one of `parts` in their name."""
    return available(system for system in systems if any(part.lower() in system.name.lower() for part in parts))


def main(options: argparse.Namespace) -> None:
    all_ours = our_systems(options.keys)
    all_peers = [OPENRAFT, etcd(options.keys, *ETCD_OPTIONS)]
    ours = selected(all_ours, options.only)
    peers = selected(all_peers, options.only)
    if not ours and not peers:
        sys.exit('--only selects no system: give a part of a name, such as "Dict" or "etcd"')
    is_complete = ours == all_ours and peers == all_peers
    if options.publish and (not is_complete or options.beside or options.seconds < PUBLISHED_MIN_S):
        sys.exit(
            "--publish needs all systems, one build, and rounds of a minute: use `make bench-steady ARGS=--publish`"
        )
    before = {system: of_build(system, options.beside) for system in ours if options.beside}
    systems = []
    for system in *ours, *peers:
        systems.append(system)
        if system in before:
            systems.append(before[system])
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each round would compile aioraft again
    machine = machine_info()

    plan = [(system, [load_for(system, options)]) for system in systems]
    method = functools.partial(prefill_and_measure, prefill_calls=options.keys)
    rounds = asyncio.run(run_rounds([plan], options.rounds, options.dir, method))

    path = write_json(NAME, {"machine": machine, "rounds": rounds}, options.out)
    print(f"written: {path}", file=sys.stderr)
    print(results_text(rounds, options))
    if before:
        print(ratio_table(rounds, before))
    succeeded = successful_rounds(rounds)
    if succeeded:
        svg = path.with_suffix(".svg")
        svg.write_text(timeline_chart(rounds), encoding="utf-8")
        print(f"written: {svg}", file=sys.stderr)
    if len(succeeded) < len(systems):
        sys.exit("a system has failed in every round: see below the table")
    all_builds = [*ours, *before.values()]
    require_compaction(rounds, all_builds)
    # A failed round is listed below the published table, so it need not cost the results of the other rounds.
    if options.publish:
        publish_results(rounds, machine, options)
    require_no_failure(rounds, all_builds)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=PUBLISHED_MIN_S, help="of each measurement")
    # At twice this rate, etcd and its client nearly saturate two cores, so their latency would be that of a queue.
    parser.add_argument("--rate", type=int, default=500, help="calls per second")
    # A round then writes almost twice the default `snapshot_bytes` and `log_bytes`.
    parser.add_argument("--value-bytes", type=int, default=16_384)
    parser.add_argument("--keys", type=int, default=10_000, help="each is written once before the measurement")
    parser.add_argument("--only", nargs="+", default=[""], metavar="PART", help="systems with this in their name")
    parser.add_argument("--beside", type=pathlib.Path, help="a folder with another build, such as an unpacked wheel")
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON and the chart go")
    parser.add_argument("--publish", action="store_true", help="also update docs/performance.md, its chart and README")
    main(parser.parse_args())
