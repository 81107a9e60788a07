"""Rule E24: nodes compare their rows in the background."""

import asyncio
import dataclasses
import sqlite3
import uuid

import pytest

import aioraft
from aioraft._binding._embedded_database import START, Position
from aioraft._binding._replica._checks import _row_scan_schedule
from aioraft._binding._runtime import runtime
from aioraft._binding._wire._row_checks import REQUEST_PART, RangeRequest
from aioraft.sqlite import _wal
from aioraft.sqlite._store import Store
from aioraft.testing import Cluster
from tests.support.databases import Statements, configured, fill, numbers, sql, tamper
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]

CONFIG = aioraft.Config(election_timeout=3, heartbeat_interval=1)
WRONG, RIGHT = (f"UPDATE shelf SET name = {name} WHERE id = 95" for name in ("'wrong'", "NULL"))


@pytest.fixture(autouse=True)
def small_ranges(monkeypatch):
    monkeypatch.setattr(_row_scan_schedule, "BUDGET_MAX_BYTES", 40_000)


@pytest.fixture
def make(tmp_path):
    def make_cluster(kind=Statements, **settings):
        unchecked = type("Unchecked", (kind,), {"comparable_state": lambda _: None})
        return Cluster(3, unchecked, data_dir=tmp_path, config=dataclasses.replace(CONFIG, **settings))

    return make_cluster


def differences(cluster):
    return [node.status().difference for node in cluster.nodes]


async def write(cluster, *statements):
    await cluster.nodes[0].propose(sql(*statements))
    await cluster.wait_agreement()


async def until_found(cluster):
    await until(lambda: all(differences(cluster)), "the difference")


def scanner_of(node):
    return node.state_machine._aioraft_database().scanner


def record_scans(node):
    """Return a list that gets the start and the budget of each scan."""
    scans, begin = [], scanner_of(node).begin
    scanner_of(node).begin = lambda *request: (scans.append(request), begin(*request))
    return scans


def slow_down(node, seconds_per_row):
    real_proceed = scanner_of(node).proceed

    def proceed(_):
        end = runtime.monotonic() + seconds_per_row
        while runtime.monotonic() < end:  # each reading advances the virtual clock
            pass
        spent.append(seconds_per_row)
        return real_proceed(0)

    spent, scanner_of(node).proceed = [], proceed
    return spent


async def test_a_nondeterministic_command_is_found_despite_an_equal_state_digest(make, caplog):
    class Tokens(configured(lambda db: db.create_function("token", 0, lambda: uuid.uuid4().hex))):
        def state_digest(self):
            return 1

    async with make(Tokens) as cluster, cluster.connect() as client:
        await write(cluster, "INSERT INTO item (name) VALUES (token())")
        await until_found(cluster)
        for _ in range(10):
            await asyncio.sleep(5)
            await write(cluster, "SELECT 1")
            assert [text.count("table 'item' differs") for text in differences(cluster)] == [2, 2, 2]
        assert "table 'item'" in client.status().difference
        assert caplog.text.count("table 'item' is not the same") == 6


async def test_a_difference_survives_restarts_and_ends_when_the_row_is_corrected(make, tmp_path):
    async with make() as cluster:
        await write(cluster, fill(100))
        await asyncio.sleep(60)
        tamper(tmp_path / "node-3", WRONG)
        await cluster.restart(1)
        await until_found(cluster)
        for number in 1, 2, 3:
            await asyncio.sleep(1)
            await cluster.crash(number)
            await (await cluster.restart(number)).ready()
            assert all(differences(cluster))
        for _ in range(80):
            await asyncio.sleep(1)
            assert all(differences(cluster))
        tamper(tmp_path / "node-3", RIGHT)
        await until(lambda: not any(differences(cluster)), "equal rows")


@pytest.mark.virtual(always=True)
async def test_a_repair_ends_the_difference_before_the_next_pass_and_a_replay_does_not_revive_it(
    make, tmp_path, caplog
):
    async with make() as cluster:
        await write(cluster, fill(100))
        tamper(tmp_path / "node-3", "DELETE FROM shelf WHERE id = 1")
        await until_found(cluster)
        await cluster.nodes[2]._core.repair(1, 30)
        async with asyncio.timeout(3):
            await until(lambda: not any(differences(cluster)), "the end of the difference")
        caplog.clear()
        await cluster.crash(2)
        scans = record_scans(await cluster.restart(2))
        await asyncio.sleep(60)
        assert scans
        assert "not the same" not in caplog.text


async def test_an_idle_cluster_finishes_one_pass_and_then_one_in_each_period(make, tmp_path, monkeypatch):
    monkeypatch.setattr(_row_scan_schedule, "_IDLE_PASS_INTERVAL_S", 200)
    async with make() as cluster:
        scans = record_scans(cluster.nodes[0])
        await write(cluster, fill(100))
        await until(lambda: len(scans) == 2, "the middle of a pass")
        await write(cluster, "SELECT 1")
        await asyncio.sleep(40)
        last_index = cluster.nodes[0].status().last_index
        tamper(tmp_path / "node-2", WRONG)
        await asyncio.sleep(150)
        assert [start == START for start, _ in scans] == [True, False, False, False] * 2
        assert cluster.nodes[0].status().last_index == last_index
        await until_found(cluster)


async def test_restarts_do_not_rewind_a_pass(make):
    async with make() as cluster:
        scans = record_scans(cluster.nodes[2])
        await write(cluster, fill(800))
        await until(lambda: scans, "the pass")
        for number in 1, 2, 1:
            await cluster.restart(number)
            await asyncio.sleep(11)
        assert len(scans) == len(set(scans)) > 10


async def test_a_node_whose_loop_lags_does_not_rewind_a_pass(make):
    async with make() as cluster:
        scans = record_scans(cluster.nodes[0])
        await write(cluster, fill(800))
        await until(lambda: len(scans) == 2, "the pass")
        with cluster.pause_loop(3):
            await asyncio.sleep(25)
        assert len(scans) == len(set(scans)) > 10


async def test_the_others_compare_their_rows_if_the_leader_has_the_checks_turned_off(make, tmp_path):
    async with make(consistency_checks=False) as cluster:
        scans = record_scans(cluster.nodes[0])
        await write(cluster, fill(100))
        tamper(tmp_path / "node-3", WRONG)
        await asyncio.sleep(60)
        assert not any(differences(cluster))
        cluster._config = CONFIG
        for number in 2, 3:
            await cluster.restart(number)
        await until(lambda: all(differences(cluster)[1:]), "the difference")
        assert (cluster.nodes[0].status().role, differences(cluster)[0], scans) == ("leader", None, [])


@pytest.mark.virtual(always=True)
async def test_the_slowest_node_sets_the_pace_and_compares_reports_that_precede_its_own(make, tmp_path):
    async with make() as cluster:
        await write(cluster, fill(100))
        tamper(tmp_path / "node-1", WRONG)
        scans, spent = record_scans(cluster.nodes[2]), slow_down(cluster.nodes[2], 0.01)
        await until(lambda: scans, "the pass")
        began = runtime.monotonic()
        await until_found(cluster)
        await until(lambda: len(scans) == 5, "the next pass")
        assert 0.02 < sum(spent) / (runtime.monotonic() - began) < 0.03
        assert [start == START for start, _ in scans] == [True, False, False, False, True]


async def test_a_range_that_takes_too_long_is_repeated_in_smaller_parts(make, caplog):
    async with make() as cluster:
        await write(cluster, fill(100))
        scans, _ = record_scans(cluster.nodes[0]), slow_down(cluster.nodes[2], 0.05)
        await asyncio.sleep(80)
        assert scans[:2] == [(START, 40_000), (START, 16 << 10)]
        assert "node 3 cannot keep up" in caplog.text


async def test_a_scan_makes_way_when_the_wal_grows(make, tmp_path, monkeypatch):
    monkeypatch.setattr(_wal, "_GROWTH_BESIDE_SCAN_BYTES", 200_000)
    async with make(configured("PRAGMA wal_autocheckpoint = 10")) as cluster:
        scans = record_scans(cluster.nodes[0])
        scanner_of(cluster.nodes[0]).proceed = lambda _: None
        await until(lambda: scans, "the pass")
        sizes = []
        for _ in range(10):
            await cluster.nodes[0].propose(sql(fill(100)))
            sizes.append((tmp_path / "node-1/state-machine/state.sqlite3-wal").stat().st_size)
        assert 200_000 < max(sizes) < 450_000


async def test_a_restore_and_a_shutdown_end_a_running_scan(make, tmp_path):
    async with make() as cluster:
        await write(cluster, fill(100))
        scans, slices = record_scans(node := cluster.nodes[2]), []
        scanner_of(node).proceed = slices.append
        await until(lambda: scans, "the pass")
        await node._core.repair(1, 30)
        assert (tmp_path / "node-3/state-machine/state.sqlite3-wal").stat().st_size < 50_000
        await until(lambda: len(scans) > 1, "another scan")
        await node.aclose()
        slices.clear()
        await asyncio.sleep(1)
        assert not slices


async def test_many_tables_and_long_keys_are_checked_with_small_entries(make, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(_row_scan_schedule, "BUDGET_MAX_BYTES", 1 << 20)
    async with make(max_entry_bytes=1024) as cluster:
        await write(cluster, fill(100), "CREATE TABLE long (key PRIMARY KEY) WITHOUT ROWID")
        await write(cluster, f"{numbers(100)} INSERT INTO long SELECT printf('%09000d', i) FROM n")
        for number in range(40):
            await write(cluster, f"CREATE TABLE a_table_with_a_long_name_{number} AS SELECT 1")
        tamper(tmp_path / "node-3", f"{WRONG}; DELETE FROM a_table_with_a_long_name_3")
        await until(lambda: "name_3', 'shelf'" in (differences(cluster)[0] or ""), "both tables")
        assert "table 'long', whose keys are too long" in caplog.text


async def test_a_node_that_cannot_scan_keeps_running_and_does_not_hold_up_the_others(make, tmp_path, caplog):
    async with make() as cluster:
        scanner_of(cluster.nodes[0]).begin = lambda *_: 1 / 0
        await write(cluster, fill(100))
        tamper(tmp_path / "node-3", WRONG)
        await until(lambda: all(differences(cluster)[1:]), "the difference")
        await write(cluster, "SELECT 1")
        assert caplog.text.count("cannot read this node's database") == 1


async def test_a_scan_makes_way_when_the_file_can_shrink(make, tmp_path):
    async with make(configured("PRAGMA auto_vacuum = FULL; PRAGMA wal_autocheckpoint = 10")) as cluster:
        await write(cluster, fill(500))
        scans = record_scans(cluster.nodes[0])
        scanner_of(cluster.nodes[0]).proceed = lambda _: None
        await until(lambda: scans, "the pass")
        await write(cluster, "DELETE FROM shelf")
        await until(lambda: (tmp_path / "node-1/state-machine/state.sqlite3").stat().st_size < 100_000, "a small file")


async def test_a_lost_report_causes_another_pass(make, tmp_path, monkeypatch):
    async with make() as cluster:
        tamper(tmp_path / "node-3", "INSERT INTO item (name) VALUES (1)")
        scans = record_scans(cluster.nodes[0])
        with monkeypatch.context() as patch:
            for comparison in (node._copy("a test").copies for node in cluster.nodes):
                patch.setattr(
                    comparison,
                    "announce",
                    lambda parts, real=comparison.announce: real(parts) if REQUEST_PART in parts else None,
                )
            await until(lambda: scans, "the pass")
            await asyncio.sleep(1)
        assert not any(differences(cluster))
        await until_found(cluster)


@pytest.mark.parametrize("case", ["current", "replayed", "in the tail of a snapshot", "in a backlog"])
async def test_only_a_current_request_begins_a_scan(make, case):
    async with make() as cluster:
        index = await cluster.wait_agreement()
        scans = record_scans(node := await cluster.restart(3))
        checks = node._copy("a test").copies.rows
        if case == "in the tail of a snapshot":
            checks.pause()
        if case == "in a backlog":
            checks.scan._cooldown_ends_s = runtime.monotonic() + 5
        checks.receive(index + (case != "replayed"), 1, {REQUEST_PART: RangeRequest(START, 1, 0)})
        assert len(scans) == (case == "current")


async def test_a_node_that_has_missed_a_range_needs_another_pass():
    for table, needs_pass in ("b", False), ("c", True):
        schedule = _row_scan_schedule.PassSchedule(0)
        schedule.begin_range(RangeRequest(START, 1, 0), 0)
        schedule.continue_at(Position("b"), 0)
        schedule.begin_range(RangeRequest(Position(table), 1, 0), 0)
        assert schedule.needs_pass == needs_pass


@pytest.mark.real_time
async def test_members_with_different_sqlite_releases_warn_and_keep_running(tmp_path, monkeypatch, caplog, capsys):
    async with Cluster(2, Statements, data_dir=tmp_path) as cluster:
        node, ours = cluster.nodes[0], sqlite3.sqlite_version

        def releases():
            return node.status().machine and node.status().machine.sqlite_releases

        await until(lambda: releases() == {1: ours, 2: ours}, "both releases")
        assert "runs SQLite" not in caplog.text
        monkeypatch.setattr(Store, "release", "3.99.0")
        await cluster.restart(2)
        await until(lambda: caplog.text.count("runs SQLite 3.99.0") == 2, "a warning of each node")
        await until(lambda: releases() == {1: ours, 2: "3.99.0"}, "the new release")
        await write(cluster, "SELECT 1")
        assert f"node 1: {ours}, node 2: 3.99.0; mixed" in await Typed(capsys)("status", "--node", node.address)
