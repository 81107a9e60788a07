"""The programs under benches/ run and print their results. Their speed is not checked here."""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import json
import pathlib
import subprocess
import sys
import tempfile
import types
from typing import Any
from xml.etree import ElementTree

import pytest

import aioraft
from benches.availability import failover
from benches.comparisons import applications, beside_openraft, beside_postgresql, beside_redis, headline, steady
from benches.harness import chart, compaction, postgresql, report
from benches.harness import load as load_module
from benches.harness.load import Load
from benches.harness.report import Cell
from benches.hot_paths import python_calls
from benches.programs import without_raft
from tests import ROOT

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]

SVG = "{http://www.w3.org/2000/svg}"


@pytest.fixture(autouse=True)
def _in_the_repository(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)


def run(program: str, *arguments: str) -> str:
    command = [sys.executable, "-m", f"benches.{program}", "--rounds", "1", "--seconds", "1", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=590, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def cells_of(path: pathlib.Path) -> dict[tuple[str, str, int, int], dict[str, float]]:
    cells = json.loads(path.read_text())["medians"]
    assert [cell for cell in cells if "failed" in cell["found"]] == []
    loads = [(cell["who"], cell["load"]) for cell in cells]
    keys = [(who, load["what"], load["in_flight"], load["value_bytes"]) for who, load in loads]
    return dict(zip(keys, (cell["found"] for cell in cells), strict=True))


def test_a_steady_run_is_measured_but_refused_if_it_is_too_short_for_a_purge(tmp_path: pathlib.Path) -> None:
    short = ("--rounds", "1", "--seconds", "2", "--rate", "50", "--keys", "100", "--value-bytes", "64")
    folders = ("--dir", str(tmp_path), "--out", str(tmp_path / "out"))
    command = [sys.executable, "-m", "benches.comparisons.steady", *short, *folders]
    done = subprocess.run(command, capture_output=True, text=True, timeout=590, check=False)
    assert done.returncode == 1
    assert "Raise --seconds" in done.stderr
    rounds = json.loads((tmp_path / "out" / "steady.json").read_text())["rounds"]
    assert {system.name for system in steady.our_systems(100)} <= {cell["who"] for cell in rounds}
    for cell in rounds:
        found = cell["found"]
        assert found["calls"] == 150  # with the warm-up
        assert 0 < found["p50_ms"] <= found["p99_ms"] <= found["p999_ms"] <= found["slowest_ms"]
        assert len(found["slowest_by_second_ms"]) == 2
    picture = ElementTree.parse(tmp_path / "out" / "steady.svg")
    assert len(list(picture.iter(f"{SVG}polyline"))) == len(rounds)
    assert [it.name for it in tmp_path.iterdir()] == ["out"]


@pytest.mark.asyncio
async def test_a_stall_counts_in_every_call_that_was_due_during_it(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = types.SimpleNamespace(now=0.0, calls=0)

    async def sleep(seconds: float) -> None:
        due = clock.now + seconds
        await asyncio.sleep(0)
        clock.now = max(clock.now, due)

    async def call(_: bytes) -> None:
        clock.calls += 1
        if clock.calls == 21:  # the first call of the second measured second blocks the event loop
            clock.now += 0.95

    fake_time = types.SimpleNamespace(perf_counter=lambda: clock.now, thread_time=lambda: 0.0)
    monkeypatch.setattr(load_module, "time", fake_time)
    monkeypatch.setattr(load_module, "asyncio", types.SimpleNamespace(sleep=sleep, TaskGroup=asyncio.TaskGroup))
    found = await load_module.pace(call, Load(in_flight=1, per_s=10, warm_up_s=1, seconds=2))
    assert found["calls"] == clock.calls == 30
    assert found["slowest_by_second_ms"] == pytest.approx([0, 950])
    # Only one call was slow, but nine more began late: half of those measured.
    assert found["p50_ms"] == pytest.approx(50)


def test_snapshots_and_purges_are_counted_from_the_files(tmp_path: pathlib.Path) -> None:
    (tmp_path / "log").mkdir()
    for name in "old.snapshot", "log/1.raftlog", "log/2.raftlog", "1.wal":
        (tmp_path / name).touch()
    watch = compaction.CompactionWatch(tmp_path)
    for name in "new.part", "log/3.raftlog":
        (tmp_path / name).touch()
    watch.scan()
    assert (watch.snapshots, watch.purged_files) == (0, 0)
    (tmp_path / "new.part").rename(tmp_path / "new.snapshot")
    for name in "old.snapshot", "log/1.raftlog", "1.wal":
        (tmp_path / name).unlink()
    watch.scan()
    watch.scan()
    assert (watch.snapshots, watch.purged_files) == (1, 2)


def steady_round(who: str, **changes: Any) -> Cell:
    latencies = {"p50_ms": 1.0, "p99_ms": 2.0, "p999_ms": 3.0, "slowest_ms": 4.0, "start_delay_p50_ms": 0.5}
    found = latencies | {"slowest_by_second_ms": [2.0, 4.0], "cpu_us": 25_000.0, "snapshots": 2, "purged_files": 5}
    return Cell(who, Load(in_flight=1, per_s=10), found | changes)


def failed_round(who: str) -> Cell:
    return Cell(who, Load(in_flight=1, per_s=10), {"failed": "it hung"})


def test_the_steady_table_has_median_percentiles_but_the_worst_maximum_and_compaction() -> None:
    rounds = [steady_round("ours"), steady_round("ours", p999_ms=9.0, slowest_ms=90.0, snapshots=1)]
    rounds += [steady_round("ours"), failed_round("ours")]
    text = " ".join(steady.latency_table(rounds).split())
    assert "| ours | 1.00 | 2.00 | 3.00 | 90.0 | 0.50 | 0.25 | 1 | 5 |" in text
    assert "ours failed in 1 of 4 rounds" in text


@pytest.mark.parametrize(("count", "word"), [("snapshots", "snapshot"), ("purged_files", "purged")])
def test_each_steady_round_of_aioraft_needs_a_snapshot_and_a_purge(count: str, word: str) -> None:
    [ours, *_] = steady.our_systems(1)
    rounds = [steady_round(ours.name), steady_round("openraft", snapshots=0, purged_files=0)]
    steady.require_compaction(rounds, [ours])
    with pytest.raises(SystemExit, match=word):
        steady.require_compaction([*rounds, steady_round(ours.name, **{count: 0})], [ours])


def test_a_failed_steady_round_is_an_error_only_for_aioraft() -> None:
    [ours, *_] = steady.our_systems(1)
    steady.require_no_failure([steady_round(ours.name), failed_round("openraft")], [ours])
    with pytest.raises(SystemExit, match="it hung"):
        steady.require_no_failure([steady_round(ours.name), failed_round(ours.name)], [ours])


def test_published_steady_results_reach_the_page_and_the_readme(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = tmp_path / "performance.md"
    page.write_text(report.PAGE.read_text())
    readme = tmp_path / "README.md"
    readme.write_text(report.README.read_text())
    monkeypatch.setattr(steady, "PAGE", page)
    monkeypatch.setattr(steady, "CHART", tmp_path / "steady.svg")
    monkeypatch.setattr(headline, "PAGE", page)
    monkeypatch.setattr(headline, "README", readme)
    monkeypatch.setattr(headline, "CHART", tmp_path / "bars.svg")
    rounds = [steady_round(system.name) for system in steady.our_systems(1)]
    rounds.append(steady_round(headline.ETCD, p999_ms=7.0))
    options = argparse.Namespace(rounds=1, seconds=60, rate=10, value_bytes=64, keys=1)

    steady.publish_results(rounds, machine(), options)

    assert "](steady.svg)" in report.published("steady", page.read_text())
    ElementTree.parse(tmp_path / "steady.svg")
    lines = report.published("headline", readme.read_text()).splitlines()
    rows = [line for line in lines if line.startswith("|")][2:]
    assert len(rows) == len(headline.HEADLINES) <= 7
    assert any("p99.9" in row and "| **3.00** | 7.00 |" in row for row in rows)


def test_the_binding_is_measured_in_turns_with_the_programs_that_are_built(tmp_path: pathlib.Path) -> None:
    printed = run("comparisons.beside_openraft", "--dir", str(tmp_path), "--out", str(tmp_path / "out"))
    assert "| 16,384 bytes, 256 in flight " in printed
    assert "| `propose_many`, 4 x 64 commands " in printed
    found = json.loads((tmp_path / "out" / "beside-openraft.json").read_text())
    assert all(cell["found"]["rate"] > 0 for cell in found["rounds"] + found["with_journal"])
    assert {"aioraft", "aioraft on uvloop", "the limit"} <= {cell["who"] for cell in found["rounds"]}
    assert not any(key in cell["found"] for cell in found["rounds"] for key in report.LAGS.values())
    assert [it.name for it in tmp_path.iterdir()] == ["out"]


def test_two_builds_are_compared_and_their_lag_is_measured_separately(tmp_path: pathlib.Path) -> None:
    build = pathlib.Path(aioraft.__file__).parents[1]
    selection = ("--only", "16 in flight", "--others", "--without-journal", "--lag", "--beside", str(build))
    printed = run("comparisons.beside_openraft", *selection, "--dir", str(tmp_path), "--out", str(tmp_path))
    assert printed.count("ratio to aioraft, before") == len(report.FIGURES)
    assert printed.count("with the lag probe") == 2  # a table for each build, and no column in the other tables
    rounds = json.loads((tmp_path / "beside-openraft.json").read_text())["rounds"]
    assert {cell["who"]: "lag_p99_ms" in cell["found"] for cell in rounds} == {
        "aioraft": False,
        "aioraft, before": False,
        "aioraft, with the lag probe": True,
        "aioraft, before, with the lag probe": True,
    }


def test_the_cost_of_the_lag_probe_is_the_figure_without_it_divided_by_the_figure_with_it() -> None:
    load = Load(in_flight=1)
    lags = {"lag_p99_ms": 1.0, "drain_p999_ms": 2.0, "drain_cpu_p999_ms": 3.0}
    rounds = [
        Cell("aioraft", load, {"rate": 110.0, "p99_ms": 4.0, "cpu_us": 9.0}),
        Cell("aioraft, with the lag probe", load, {"rate": 100.0, "p99_ms": 5.0, "cpu_us": 10.0} | lags),
    ]
    text = " ".join(beside_openraft.lag_table(rounds, {"row": load}, beside_openraft.OURS).split())
    assert "| row | 1.00 | 2.00 | 3.00 | 1.10 | 0.80 | 0.90 |" in text


@pytest.mark.asyncio
async def test_the_limit_applies_each_command_on_three_replicas_but_waits_only_for_the_leader() -> None:
    class Counting(aioraft.StateMachine[int]):
        applied = 0

        def apply(self, entry: aioraft.Entry) -> int:
            self.applied += 1
            return self.applied

    replicas = [Counting(), Counting(), Counting()]
    cluster = without_raft.InstantCluster(replicas[0], replicas[1:])
    assert await asyncio.gather(cluster.propose(b"a"), cluster.propose(b"b")) == [1, 2]
    assert await cluster.propose_many([b"c", b"d"]) == [3, 4]
    assert await cluster.propose(b"e") == 5
    assert [replica.applied for replica in replicas] == [5, 0, 0]
    cluster.catch_up_followers()
    cluster.catch_up_followers()
    assert [replica.applied for replica in replicas] == [5, 5, 5]


def test_a_ratio_to_openraft_is_taken_within_each_round() -> None:
    load = Load(in_flight=1)
    rates = [(100.0, 200.0), (300.0, 400.0), (900.0, 300.0), (500.0, None)]
    rounds = [
        Cell(who, load, {"failed": "it hung"} if rate is None else {"rate": rate})
        for pair in rates
        for who, rate in zip(("aioraft", "openraft"), pair, strict=True)
    ]
    assert report.paired_ratio(rounds, load, "aioraft", "openraft", "rate") == 0.75


def test_sqlite_is_measured_beside_postgresql(tmp_path: pathlib.Path) -> None:
    if missing := postgresql.missing_dependency():
        pytest.skip(missing)
    with tempfile.TemporaryDirectory() as name:  # under root, PostgreSQL's user cannot enter `tmp_path`
        folder = pathlib.Path(name)
        folder.chmod(0o711)
        printed = run("comparisons.beside_postgresql", "--connections", "8", "--dir", name, "--out", str(tmp_path))
        assert list(folder.iterdir()) == []
    assert printed.count("SQLiteStateMachine / PostgreSQL") == 3
    found = cells_of(tmp_path / "beside-postgresql.json")
    assert len(found) == 3 * len(beside_postgresql.ROWS)
    assert found["PostgreSQL", "TPC-B", 64, 64]["server_cpu_us"] > 10  # the postmasters alone are idle


def test_postgresql_is_shown_with_its_fastest_number_of_connections() -> None:
    load, rates = Load(in_flight=64, what="insert"), {8: (1.0, 9.0, 2.0), 16: (3.0, 4.0, 5.0)}
    variants = beside_postgresql.variants(load, list(rates))
    rounds = [Cell("PostgreSQL", variants[count], {"rate": rate}) for count in rates for rate in rates[count]]
    shown = beside_postgresql.fastest_variant(rounds, "insert", load, list(rates))
    assert [(cell.load, cell.found["rate"]) for cell in shown] == [(load, rate) for rate in rates[16]]


def test_growth_is_measured_for_each_subject(tmp_path: pathlib.Path) -> None:
    command = [sys.executable, "-m", "benches.scaling.growth", "--scale", "0.02", "--dir", str(tmp_path)]
    printed = subprocess.run(command, capture_output=True, text=True, timeout=590, check=True).stdout
    assert all(
        f"| {subject}" in printed for subject in ("keys", "items", "consumers", "watchers", "clients", "delayed")
    )


@pytest.mark.parametrize("in_flight", [1, 8])
def test_objects_are_measured_on_a_node_in_workers_and_through_a_client(tmp_path: pathlib.Path, in_flight: int) -> None:
    short = ("--in-flight", str(in_flight), "--dir", str(tmp_path), "--out", str(tmp_path / "out"))
    printed = run("comparisons.applications", "--only", "aioraft", *short)
    assert ("lock, release" if in_flight == 1 else "per second, 8 in flight") in printed
    found = cells_of(tmp_path / "out" / "applications.json")
    for who in ("`Node`", "`from_env`, the node's process", "a client through TCP"):
        for what in ("put", "get", "queue", "transfer"):
            assert found[f"aioraft, {who}", what, in_flight, 64]["rate"] > 0


@pytest.mark.parametrize("rows", [("transfer", "steady", "flight: submitted"), ("message", "restart")])
def test_chosen_rows_are_measured_beside_redis(tmp_path: pathlib.Path, rows: tuple[str, ...]) -> None:
    if missing := beside_redis.GLIDE.missing_dependency() or beside_redis.SAQ.missing_dependency():
        pytest.skip(missing)
    printed = run(
        "comparisons.beside_redis", "--only", *rows, "--scale", "0.05", "--dir", str(tmp_path), "--out", str(tmp_path)
    )
    lines = [line.replace(",", "").split("|") for line in printed.strip().splitlines()[2:] if "**" not in line]
    assert len(lines) == (2 if "restart" in rows else 9)
    for *_, ours, theirs, ratio, _ in lines:
        assert float(ratio) == pytest.approx(float(ours) / float(theirs), rel=0.05, abs=0.01)


def test_the_comparison_with_redis_shows_ratios_and_failures() -> None:
    rows = list(beside_redis.all_rows(1, 1, 1))
    ours, theirs = {"rate": 3000.0, "p50_ms": 2.0, "bytes": 1.0}, {"rate": 2000.0, "p50_ms": 1.0, "bytes": 2.0}
    found = {beside_redis.HOST: {"failed": "it hung"}, beside_redis.WORKER: ours}
    cells = report.medians(Cell(it.name, row.load, found.get(it, theirs)) for row in rows for it in row.systems)
    text = " ".join(beside_redis.comparison(rows, cells).split())
    assert "| put a model | 3,000 | 2,000 | 1.50 |" in text
    assert "| put a model, in the node's process | failed | 2,000 | |" in text


def test_python_calls_may_grow_only_within_the_margin(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"than saved: job\."):
        python_calls.compare({"put": 102.0, "get": 50.0, "job": 104.0}, {"put": 100.0, "get": 100.0, "job": 100.0})
    python_calls.compare({"job": 104.0}, {})
    assert "no saved counts" in capsys.readouterr().out


def test_python_calls_cover_the_caller_and_each_replica_but_not_the_simulator() -> None:
    functions = python_calls.count_all()["put, 1 at a time"]
    assert [calls for name, calls in functions.items() if name.startswith("Dict.put (")] == [3]
    assert any("_session/" in name for name in functions)
    assert not any("(testing/" in name for name in functions)


def test_a_whole_service_is_measured(tmp_path: pathlib.Path) -> None:
    run("comparisons.service", "--dir", str(tmp_path), "--out", str(tmp_path / "out"))
    found = cells_of(tmp_path / "out" / "service.json")
    assert all(found["aioraft, three nodes", method, 128, 64]["rate"] > 0 for method in ("PUT", "GET"))
    assert len(cells_of(tmp_path / "out" / "service-on-node.json")) == 4


def test_end_to_end_measures_every_step_failover_and_idle_nodes(tmp_path: pathlib.Path) -> None:
    short = (
        "--in-flight",
        "8",
        "--failovers",
        "1",
        "--idle-seconds",
        "1",
        "--dir",
        str(tmp_path),
        "--out",
        str(tmp_path / "out"),
    )
    printed = run("hot_paths.end_to_end", *short)
    assert "Failover, kill -9 of the leader" in printed
    found = cells_of(tmp_path / "out" / "end-to-end.json")
    for who in ("the bare bridge", "one node in memory", "one node", "aioraft", "aioraft, on a follower"):
        assert found[who, "propose", 8, 64]["rate"] > 0
    assert found["aioraft", "propose_many", 1, 64]["rate"] > 0
    assert found["append + fdatasync", "propose", 3, 1 << 20]["rate"] > 0
    assert not any(key in figures for figures in found.values() for key in report.LAGS.values())
    lag = {cell["who"]: cell["found"] for cell in json.loads((tmp_path / "out" / "end-to-end.json").read_text())["lag"]}
    assert all(lag["aioraft, with the lag probe"][key] > 0 for key in report.LAGS.values())


def test_a_long_run_measures_memory_and_reopening(tmp_path: pathlib.Path) -> None:
    short = ("--proposals", "20000", "--entries", "10000", "--dir", str(tmp_path), "--out", str(tmp_path / "out"))
    command = [sys.executable, "-m", "benches.scaling.long_run", *short]
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, done.stderr
    found = json.loads((tmp_path / "out" / "long-run.json").read_text())
    assert [step["proposals"] for step in found["memory"]] == [2000 * (number + 1) for number in range(10)]
    assert all(step["resident_mib"] > 10 for step in found["memory"])
    assert found["reopening"]["entries"] == 10_000
    assert found["reopening"]["replayed_per_s"] > 0


def test_leaders_are_killed_and_the_others_pauses_measured(tmp_path: pathlib.Path) -> None:
    short = ("--kills", "2", "--dir", str(tmp_path), "--out", str(tmp_path / "out"))
    command = [sys.executable, "-m", "benches.availability.failover", *short]
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, done.stderr
    assert "kill -9 of the leader of 3 to the next answer" in done.stdout
    pauses_s = json.loads((tmp_path / "out" / "failover.json").read_text())["pauses_s"]["aioraft"]
    assert [len(each) for each in pauses_s] == [2, 2]
    assert all(0 < first <= last for first, last in pauses_s)


def test_the_failover_of_a_web_service_is_measured(tmp_path: pathlib.Path) -> None:
    short = ("--kills", "1", "--per-second", "50", "--dir", str(tmp_path), "--out", str(tmp_path / "out"))
    command = [sys.executable, "-m", "benches.availability.web_failover", *short]
    done = subprocess.run(command, capture_output=True, text=True, timeout=110, check=False)
    assert done.returncode == 0, done.stderr
    kills = json.loads((tmp_path / "out" / "web-failover.json").read_text())["kills"]
    assert [kill["way"] for kill in kills] == ["survivors", "balanced"]
    assert all(len(kill["requests"]) > 100 for kill in kills)


def test_the_tables_report_failed_rounds() -> None:
    load = Load(in_flight=1)
    good = {"rate": 4.0, "p50_ms": 1.0, "p99_ms": 2.0, "cpu_us": 3.0, "peak_mib": 5.0}
    rounds = [
        Cell("ours", load, good),
        Cell("theirs", load, good | {"rate": 1.0}),
        Cell("theirs", load, {"failed": "it hung"}),
        Cell("worse", load, {"failed": "it crashed"}),
    ]
    middle = report.medians(rounds)
    assert middle[1].found == good | {"rate": 1.0, "rounds": 1, "rounds_failed": 1}
    text = report.load_tables(middle, "ours")
    assert "theirs failed in 1 of 2 rounds" in text
    assert "worse failed: it crashed" in text
    assert "4x" in text


def test_a_chart_has_a_bar_for_each_value_that_is_there() -> None:
    panel = chart.Panel("<title>", ["1", "64"], [("ours", [10.0, 1000.0]), ("theirs", [None, 50.0])])
    drawn = chart.draw(panel)
    picture = ElementTree.fromstring(drawn)
    bars = [it for it in picture.iter(f"{SVG}rect") if it.get("width") == str(chart.BAR - 2)]
    assert len(bars) == 3


def test_tables_are_published_in_their_place(tmp_path: pathlib.Path) -> None:
    page = tmp_path / "performance.md"
    page.write_text("before\n<!-- some: begin -->\nold\n<!-- some: end -->\nafter\n")
    report.publish("some", "new\n", page)
    assert page.read_text() == "before\n<!-- some: begin -->\n\nnew\n\n<!-- some: end -->\nafter\n"
    with pytest.raises(SystemExit, match="no place for other"):
        report.publish("other", "new", page)


def test_the_pages_have_a_place_for_each_table_of_the_comparisons() -> None:
    for section in *(source.section for source in headline.SOURCES), *beside_redis.SECTIONS.values():
        assert f"<!-- {section}: begin -->\n" in report.PAGE.read_text()
    for section in "bounds", "neighbours", "events", "growth", "bursts", "models":
        assert report.published(section, report.DETAILS.read_text())


def test_rounds_for_the_readme_last_five_seconds_when_they_are_published() -> None:
    options = argparse.Namespace(seconds=1.0, publish=True, calls=["put", "get"], in_flight=applications.IN_FLIGHT)
    lengths = {
        (system.name, load.what, load.in_flight): load.seconds
        for system, loads in applications.plan(applications.contenders(1), options)
        for load in loads
    }
    assert {lengths[name, "put", in_flight] for name in headline.CHARTED for in_flight in (1, 256)} == {5.0}
    assert lengths[headline.NODE, "get", 1] == 1.0
    assert headline.headline_seconds(argparse.Namespace(seconds=8.0, publish=True)) == 8.0
    assert headline.headline_seconds(argparse.Namespace(seconds=1.0, publish=False)) == 1.0


def test_a_section_without_figures_has_no_row_in_the_readme(tmp_path: pathlib.Path) -> None:
    page = tmp_path / "performance.md"
    page.write_text(report.PAGE.read_text())
    report.publish("beside-redis", "", page)
    section = headline.readme_section(page.read_text())
    assert "Redis" not in section
    assert "PostgreSQL" in section


def test_the_readme_has_the_published_figures() -> None:
    assert headline.readme_section(report.PAGE.read_text()) in report.README.read_text()


def test_the_readme_figures_come_from_one_machine_and_release() -> None:
    headline.require_one_setup(report.PAGE.read_text())


def machine(cpu: str = "Some CPU @ 2.00GHz", release: str = "1.2.3") -> dict[str, Any]:
    versions = {"aioraft": release, "etcd": "3.4.23", "aetcd": "1.0.0", "openraft": "0.10.2"}
    return {"cpu": cpu, "cores": 2, "kernel": "6.1", "python": "3.11.7", "versions": versions}


def page_with_failover(failover_text: str) -> str:
    """Return a page whose other sources of headline figures were all measured on `machine()`."""
    sections = {source.section: report.describe_run(machine(), 3, 0.5) for source in headline.SOURCES}
    sections["failover"] = failover_text
    return "".join(f"<!-- {name}: begin -->\n\n{text}\n\n<!-- {name}: end -->\n" for name, text in sections.items())


def test_the_readme_states_the_common_machine_and_release() -> None:
    figures = [{"who": "aioraft", "median_ms": 12.0, "longest_ms": 23.0}]
    page = page_with_failover(failover.published_text(machine(), 20, figures))
    headline.require_one_setup(page)
    setup = "Some CPU @ 2.00GHz, 2 cores, Linux 6.1, Python 3.11.7, aioraft 1.2.3"
    assert headline.provenance(page) == f"All rows, and the chart: {setup}.\n"
    assert headline.figure(page, "ms until the next write", "aioraft", "median") == "12.0"


@pytest.mark.parametrize("other", [machine(cpu="Another CPU"), machine(release="1.2.4")], ids=["machine", "release"])
def test_headline_figures_of_different_setups_are_marked_and_refused(other: dict[str, Any]) -> None:
    page = page_with_failover(report.describe_run(other, 3, 0.5, "etcd"))
    assert "different machines or releases" in headline.provenance(page)
    assert report.describe_setup(other) in headline.provenance(page)
    with pytest.raises(SystemExit, match="failover: "):
        headline.require_one_setup(page)


def test_headline_figures_without_a_setup_are_refused() -> None:
    with pytest.raises(SystemExit, match="no machine and release in failover"):
        headline.provenance(page_with_failover("A table."))


def test_the_headline_run_continues_after_a_failure_and_names_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    programs = []

    def run_program(command: list[str], check: bool) -> subprocess.CompletedProcess[str]:
        assert command[-3:] == ["--dir", "disk", "--publish"]
        programs.append(command[2])
        return subprocess.CompletedProcess(command, int(programs[-1].endswith(".applications")))

    monkeypatch.setattr(subprocess, "run", run_program)
    with pytest.raises(SystemExit, match=r"comparisons\.applications") as failure:
        headline.measure_sources("disk")
    assert "failover" not in str(failure.value)
    assert len(programs) == len(headline.SOURCES)
    assert all(importlib.util.find_spec(program) for program in programs)


def test_a_headline_figure_comes_from_below_its_subheading() -> None:
    page = "Text.\n\n| | ours | theirs |\n|-|-|-|\n| rate | | |\n| put | 1 | 2 |\n| latency | | |\n| put | 3 | 4 |\n"
    assert headline.figure(page, "rate", "put", "ours") == "1"
    assert headline.figure(page, "latency", "put", "theirs") == "4"
    with pytest.raises(SystemExit, match="no row 'get'"):
        headline.figure(page, "latency", "get", "ours")
