"""Members never run different SQL for one version (rules E18, E19, E23)."""

import asyncio
import contextlib
import shutil

import pytest

import aioraft
from aioraft import _cli
from aioraft.sqlite import SQLiteStateMachine
from aioraft.sqlite._sql_normalization import sql_digest
from aioraft.testing import TEST_CONFIG
from aioraft.testing._cluster import _CLUSTER_NAME as CLUSTER
from tests.support.processes import reserved_addresses
from tests.support.waiting import until
from tests.support.warehouses import Deployment

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]

TABLE = "CREATE TABLE price (amount DEFAULT 7)"
TENFOLD, HUNDREDFOLD = (f"UPDATE price SET amount = amount * {factor}" for factor in (10, 100))
BY_FUNCTION = "UPDATE price SET amount = amount * factor()"
FAILING = "UPDATE price SET amount = missing"


def build(*versions, factor=None):
    class Prices(SQLiteStateMachine):
        schema = dict(enumerate(versions, 1))  # noqa: RUF012

        def configure(self, db):
            if factor is not None:
                db.create_function("factor", 0, lambda: factor)

        def apply(self, entry):
            self.db.execute("INSERT INTO price DEFAULT VALUES")

        def query(self, question):
            return self.db.execute("SELECT sum(amount) FROM price").fetchone()[0]

        def comparable_state(self):
            """The default includes the layout of the SQL."""
            return repr(self.query(b"")).encode()

    return Prices


@contextlib.asynccontextmanager
async def before_upgrade(folder, next_build):
    async with Deployment(3, build(TABLE), folder) as cluster:
        await cluster.nodes[0].propose(b"")
        await cluster.deploy(next_build)
        yield cluster


async def sums(nodes):
    return [await node.query(b"") for node in nodes]


async def test_the_digest_is_a_stored_format():
    assert sql_digest("create table a(b); -- c") == sql_digest("CREATE TABLE A ( B )") == 0x17BEDB5156FDDB77


async def test_the_case_of_a_word_counts_where_sqlite_stores_it_as_text():
    def is_equal_in_capitals(column):
        return sql_digest(sql := f"alter table a add b {column}") == sql_digest(sql.upper())

    assert not is_equal_in_capitals("default pending")
    for value in "null", "true", "current_date", "1e3", "x'00'", "(abs(1))":
        assert is_equal_in_capitals(f"default {value} references c on delete set default on update cascade")


@pytest.mark.parametrize("is_learner", [False, True])
async def test_an_upgrade_waits_for_equal_sql(is_learner, tmp_path):
    async with before_upgrade(tmp_path, build(TABLE, TENFOLD)) as cluster, cluster.connect() as client:
        if is_learner:
            await cluster.nodes[0].demote(3)
        await cluster.deploy(build(TABLE, HUNDREDFOLD), 3)
        for caller in *cluster.nodes, client:
            with pytest.raises(aioraft.ProposalTimeoutError, match=r"schema\[2\] on node 1 and node 2 .* on node 3"):
                await caller.propose(b"", needs=2, timeout=2)
        await cluster.deploy(build(TABLE, HUNDREDFOLD), 1, 2)
        await client.upgrade_to(2)
        assert await sums(cluster.nodes) == [700] * 3


async def test_layout_and_later_versions_do_not_count_even_after_a_failure(tmp_path):
    async with before_upgrade(tmp_path, build(TABLE, FAILING)) as cluster:
        with pytest.raises(aioraft.UpgradeError):
            await cluster.nodes[0].upgrade_to(2)
        await cluster.deploy(build(TABLE, TENFOLD), 1, 2)
        await cluster.deploy(build(TABLE.lower(), f"-- in dimes\r\n{TENFOLD.lower()};", HUNDREDFOLD), 3)
        await cluster.nodes[0].upgrade_to(2)
        await cluster.add()
        assert await sums(cluster.nodes) == [70] * 4


async def test_a_node_that_returns_with_other_sql_stops_before_it_runs_that(tmp_path):
    async with before_upgrade(tmp_path, build(TABLE, TENFOLD)) as cluster:
        with cluster.pause_loop(3):
            await cluster.nodes[0].upgrade_to(2)
            await cluster.crash(3)
        with pytest.raises(aioraft.FatalError, match=r"schema\[2\] is not the SQL that the cluster has run"):
            await cluster.deploy(build(TABLE, HUNDREDFOLD), 3)
        await cluster.deploy(build(TABLE, TENFOLD), 3)
        assert await sums(cluster.nodes) == [70] * 3


@pytest.mark.parametrize("crash", [None, "before the decision", "after the decision"])
async def test_a_database_that_has_migrated_alone_is_replaced(crash, tmp_path, caplog):
    """Only node 1 has the function, as if it ran a newer release of SQLite."""
    async with before_upgrade(tmp_path, build(TABLE, BY_FUNCTION)) as cluster:
        await cluster.deploy(build(TABLE, BY_FUNCTION, factor=10), 1)
        with cluster.pause_loop(2):
            with cluster.pause_loop(3):
                with pytest.raises(aioraft.ProposalTimeoutError):
                    await cluster.nodes[0].upgrade_to(2, timeout=2)
                if crash == "before the decision":
                    await cluster.crash(1)
                    with pytest.raises(aioraft.ReadTimeoutError):
                        await (await cluster.restart(1)).query(b"", stale=True, timeout=1)
            if crash == "after the decision":
                await until(lambda: "no such function" in caplog.text, "the attempt of node 3")
                with cluster.pause_loop(3):  # it takes no snapshot
                    await cluster.crash(2)
                    await until(lambda: "has failed in the cluster" in caplog.text, "the decision")
                    await cluster.nodes[0].demote(2)  # node 1 has stored all that came before
                    await cluster.crash(1)
        if crash == "after the decision":
            await cluster.deploy(build(TABLE), 1, 2)
        assert await sums(cluster.nodes) == [7] * 3


async def test_a_lost_database_is_not_rebuilt_from_the_log_with_edited_sql(tmp_path):
    async with Deployment(3, build(TABLE), tmp_path) as cluster:
        await cluster.nodes[2].propose(b"")
        await cluster.crash(3)
        shutil.rmtree(tmp_path / "node-3" / "state-machine")
        with pytest.raises(aioraft.FatalError, match=r"schema\[1\] is not the SQL"):
            await cluster.deploy(build(TABLE.replace("7", "8")), 3)
        await cluster.deploy(build(TABLE), 3)
        assert await sums(cluster.nodes) == [7] * 3


def member(number, members, kind, folder):
    return aioraft.Node(
        id=number,
        members=members,
        data_dir=folder / str(number),
        state_machine=kind,
        config=TEST_CONFIG,
    )


@pytest.fixture
def members():
    with reserved_addresses(2) as addresses:
        yield addresses


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("version", [1, 2])
async def test_a_new_member_with_edited_sql_stops_and_joins_with_the_right_one(
    version, has_snapshot, members, tmp_path
):
    right = build(TABLE, TENFOLD)
    edited = build(TABLE.replace("7", "8"), TENFOLD) if version == 1 else build(TABLE, HUNDREDFOLD)
    async with member(1, {1: members[1]}, right, tmp_path) as first:
        await first.propose(b"")
        if has_snapshot:
            await first.snapshot()
        await first.add_learner(2, members[2])
        with pytest.raises(aioraft.FatalError, match=rf"schema\[{version}\] is not the SQL .* table aioraft_schema"):
            async with member(2, members, edited, tmp_path) as second:
                await second.ready(timeout=30)
        await first.propose(b"")
        async with member(2, members, right, tmp_path) as second:
            assert await sums([first, second]) == [14, 14]


@pytest.mark.real_time
@pytest.mark.slow
async def test_initial_members_with_different_sql_form_no_cluster(members, tmp_path, caplog):
    async with member(1, members, build(TABLE), tmp_path) as first:
        async with member(2, members, build(TABLE.replace("7", "8")), tmp_path):
            await until(lambda: "is not the SQL on node" in caplog.text, "the warning")
            assert first.status().leader is None
        async with member(2, members, build(TABLE), tmp_path) as second:
            await second.ready(timeout=30)
    with pytest.raises(aioraft.FatalError, match=r"schema\[1\] is not the SQL"):  # it has entries, though no command
        await member(2, members, build(TABLE.replace("7", "8")), tmp_path).start()
    async with (
        member(1, members, build(TABLE), tmp_path) as first,
        member(2, members, build(TABLE), tmp_path) as second,
    ):
        await first.propose(b"", timeout=30)
        assert await sums([first, second]) == [7, 7]


async def run_tool(*arguments):
    return await asyncio.to_thread(_cli.main, [*map(str, arguments)])


@pytest.mark.real_time
@pytest.mark.slow
async def test_a_point_in_time_backup_keeps_the_outcome(tmp_path, capsys):
    base, later = tmp_path / "base.backup", tmp_path / "later.backup"
    async with before_upgrade(tmp_path / "cluster", build(TABLE, BY_FUNCTION, factor=10)) as cluster:
        node = cluster.nodes[0]
        place = "--node", node.address, "--cluster", CLUSTER
        assert await run_tool("backup", base, *place) == 0
        back_up = "backup", later, *place, "--base", base, "--at-index"
        with cluster.pause_loop(2), cluster.pause_loop(3):
            upgrade = asyncio.create_task(node.upgrade_to(2, timeout=60))
            await until(lambda: node.state_machine.query(b"") == 70, "the attempt")
            assert await run_tool(*back_up, index := node.status().commit) != 0
            assert "is in progress" in capsys.readouterr().err
        await upgrade
        assert await run_tool(*back_up, index) == 0
    assert await run_tool("restore", later, tmp_path / "1") == 0
    for sql, reason in (BY_FUNCTION, "no such function"), (HUNDREDFOLD, "is not the SQL"):
        with pytest.raises(aioraft.FatalError, match=f"restored backup.*{reason}"):
            await member(1, {1: "127.0.0.1:0"}, build(TABLE, sql), tmp_path).start()
    async with member(1, {1: "127.0.0.1:0"}, build(TABLE, BY_FUNCTION, factor=10), tmp_path) as node:
        assert (await node.query(b""), node.status().machine_version) == (70, 2)
