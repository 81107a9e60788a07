"""Rule E30: replicas of a `Database` that different releases of SQLite have split repair themselves."""

import asyncio
import contextlib
import logging

import pytest

import aioraft
from aioraft._binding._replica._checks import _release_repair
from aioraft._binding._replica._checks._apply_failures import History, Verdict, compare_histories, may_have_failed_alone
from aioraft._web._report import why_not_ready
from aioraft.sqlite import connect
from aioraft.testing import Cluster
from tests.support.databases import on_release, tamper
from tests.support.deployments import builds
from tests.support.waiting import until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.virtual,
    pytest.mark.slow,
]

SCHEMA = {"1": "CREATE TABLE bill (amount INTEGER CHECK (amount < 100))"}
FOUND_S = 45
"""More than the row checks need to find a difference."""
INTERVAL_S = 100


@pytest.fixture(autouse=True)
def short_interval(monkeypatch):
    monkeypatch.setattr(_release_repair, "_INTERVAL_S", INTERVAL_S)


OLD, NEW, NEWEST = map(on_release, (40, 50, 60))


@contextlib.asynccontextmanager
async def started(tmp_path, *kinds):
    async with Cluster(3, builds(*kinds), data_dir=tmp_path, config=aioraft.Config(), check_replicas=False) as cluster:
        await connect(cluster.nodes[0], migrations=SCHEMA).migrate()
        yield cluster


async def bill(node, number=0):
    await connect(node, migrations=SCHEMA).execute("INSERT INTO bill VALUES (abs(?))", [number])


def amounts(cluster):
    return [[row[0] for row in node.state_machine.db.execute("SELECT * FROM bill")] for node in cluster.nodes]


async def stay_ready(cluster, seconds):
    """A whole probe would not do: the files of a repair take real time, and meanwhile virtual time runs on."""
    for _ in range(2 * seconds):
        await asyncio.sleep(0.5)
        assert [node._answer_probe()[0] for node in cluster.nodes] == [None] * 3


def repairs(caplog):
    return [it.getMessage() for it in caplog.records if "has replaced its database" in it.getMessage()]


async def test_the_minority_takes_the_majoritys_rows_at_a_bounded_rate_and_stays_ready(tmp_path, caplog):
    async with started(tmp_path, NEW, OLD) as cluster:
        await bill(cluster.nodes[0])
        await stay_ready(cluster, FOUND_S)
        assert amounts(cluster) == [[40]] * 3
        [logged] = repairs(caplog)
        assert "node 1 has replaced" in logged
        assert "table 'bill' differs" in logged

        await bill(cluster.nodes[0], 1)
        await stay_ready(cluster, FOUND_S)
        assert all("will repair themselves" in node.status().difference for node in cluster.nodes)
        assert amounts(cluster)[0] == [40, 51]
        await asyncio.sleep(INTERVAL_S)
        assert amounts(cluster) == [[40, 41]] * 3
        assert len(repairs(caplog)) == 2


async def test_a_difference_that_is_found_after_the_rollout_is_repaired_and_a_later_one_is_not(tmp_path):
    async with started(tmp_path, OLD, OLD, OLD, NEW) as cluster:
        await cluster.restart(1)
        await bill(cluster.nodes[1])
        for number in 2, 3:
            await cluster.wait_agreement()
            await cluster.restart(number)
        assert amounts(cluster) == [[50], [40], [40]]
        await asyncio.sleep(2 * FOUND_S)
        assert amounts(cluster) == [[40]] * 3
        assert not any(node.status().difference for node in cluster.nodes)

        tamper(tmp_path / "node-1", "UPDATE bill SET amount = 7")
        await bill(cluster.nodes[1])
        await asyncio.sleep(INTERVAL_S)
        assert amounts(cluster)[0] == [7, 50]
        assert "diverged" in await why_not_ready(cluster.nodes[0])


async def test_a_difference_that_is_found_after_a_rollback_is_repaired(tmp_path):
    async with started(tmp_path, OLD, OLD, OLD, NEW, OLD) as cluster:
        await cluster.restart(1)
        await bill(cluster.nodes[0])
        await cluster.restart(1)
        assert amounts(cluster)[0] == [50]
        await asyncio.sleep(FOUND_S)
        assert amounts(cluster) == [[40]] * 3


async def test_a_difference_from_before_the_releases_were_mixed_needs_the_operator(tmp_path):
    async with started(tmp_path, OLD, OLD, OLD, NEW) as cluster:
        await bill(cluster.nodes[0])
        await cluster.wait_agreement()
        tamper(tmp_path / "node-1", "UPDATE bill SET amount = 7")
        await until(lambda: all(node.status().difference for node in cluster.nodes), "the difference")
        await cluster.restart(3)
        await asyncio.sleep(FOUND_S)
        assert amounts(cluster)[0] == [7]
        assert "diverged" in await why_not_ready(cluster.nodes[0])


async def test_the_leader_is_the_source_only_if_all_voters_are_connected_and_no_two_agree(tmp_path, caplog):
    async with started(tmp_path, OLD, NEW, NEWEST) as cluster:
        assert (await cluster.leader()).id == 1
        await bill(cluster.nodes[0])
        await until(lambda: cluster.nodes[1]._copy("a test").quarantine.release_repair._source, "the split is known")
        await cluster.nodes[2].aclose()
        await asyncio.sleep(FOUND_S)
        assert cluster.nodes[1].status().difference
        assert (await connect(cluster.nodes[1]).fetch_one("SELECT * FROM bill"))["amount"] == 50
        await cluster.restart(3)
        await stay_ready(cluster, 2 * FOUND_S)
        assert amounts(cluster) == [[40]] * 3
    second, third = (it.args[2] for it in caplog.records if "has replaced" in it.msg)
    assert second < third, "two of three nodes were replaced at once"


async def test_a_replica_that_has_failed_a_write_is_replaced(tmp_path):
    async with started(tmp_path, NEW, OLD) as cluster:
        await bill(cluster.nodes[1], 55)
        await stay_ready(cluster, FOUND_S)
        assert amounts(cluster) == [[95]] * 3


async def test_a_replica_that_has_applied_a_write_which_the_source_failed_is_kept(tmp_path):
    async with started(tmp_path, OLD, NEW, NEW, OLD) as cluster:
        await bill(cluster.nodes[0], 55)
        await stay_ready(cluster, FOUND_S)
        await cluster.restart(1)
        await asyncio.sleep(INTERVAL_S)
        assert amounts(cluster) == [[95], [], []]
        assert all("`aioraft repair --from 1` keeps" in node.status().difference for node in cluster.nodes)


async def test_such_a_write_counts_even_just_before_the_repair(tmp_path, caplog):
    async with started(tmp_path, OLD, NEW) as cluster:
        node = cluster.nodes[0]
        await bill(node)
        await until(lambda: node._copy("a test").quarantine.release_repair._source, "the choice of a source")
        await bill(node, 55)
        await asyncio.sleep(FOUND_S)
        assert amounts(cluster)[0] == [40, 95]
    assert not [it for it in caplog.records if it.levelno == logging.WARNING and "replaced" in it.getMessage()]


async def test_a_clients_write_waits_from_the_last_comparison_until_the_repair(tmp_path, monkeypatch):
    replace_state = _release_repair.ReleaseRepair._replace_state
    writes = []

    async def write_and_replace(*arguments):
        writes.append(asyncio.create_task(bill(client, 55)))
        await asyncio.wait(writes, timeout=1)
        await replace_state(*arguments)

    monkeypatch.setattr(_release_repair.ReleaseRepair, "_replace_state", write_and_replace)
    async with started(tmp_path, OLD, NEW) as cluster:
        async with contextlib.aclosing(cluster.connect([cluster.nodes[0].address])) as client:
            await client._start_for_stale_queries(keeps_host=True)
            await bill(client)
            await until(lambda: writes, "the repair")
            await writes[0]
        await asyncio.sleep(FOUND_S)
        assert amounts(cluster)[0] == [50, 95]


async def test_a_result_that_leaves_equal_rows_does_not_use_up_the_next_repair(tmp_path):
    async with started(tmp_path, NEW, OLD) as cluster:
        db = connect(cluster.nodes[0], migrations=SCHEMA)
        while not cluster.nodes[0].status().difference:
            await db.execute("SELECT abs(0)")
            await asyncio.sleep(1)
        await asyncio.sleep(5)
        await bill(cluster.nodes[0])
        await asyncio.sleep(FOUND_S)
        assert amounts(cluster) == [[40]] * 3


def history(*indexes):
    found = History()
    for index in indexes:
        found = found.with_raised(index)
    return found


COMMON = range(100, 200)


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [
        ([5], [], False),
        ([5], [6], True),
        (range(1, 90), [], False),
        ([*COMMON, 200], COMMON, False),
        (COMMON, [5, *COMMON], True),
        ([*COMMON, 200], [5, *COMMON], True),
    ],
)
async def test_a_peers_own_failure_is_found_beyond_the_lists_of_recent_ones(ours, theirs, expected):
    ours, theirs = history(*ours), history(*theirs)
    verdict = compare_histories(Verdict(), 300, ours, theirs, has_equal_digest=False, differing=())
    assert may_have_failed_alone(Verdict(), verdict, ours, theirs) == expected
