"""`replay_backup` opens a backup in a state machine."""

import asyncio
import contextlib
import gc
import random
import sqlite3
import tracemalloc

import pytest

import aioraft
from aioraft import _cli
from aioraft.objects import Counter, Objects
from tests.support.databases import Ledger, Statements, sql, with_versions
from tests.support.moments import RETAINING
from tests.support.warehouses import Deployment, Stock, Stock2

pytestmark = pytest.mark.asyncio


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


async def back_up(node, *arguments):
    command = ["backup", *map(str, arguments), "--node", node.address, "--cluster", node.cluster]
    assert await asyncio.to_thread(_cli.main, command) == 0


async def back_up_moment(node, log=None, *arguments):
    await back_up(node, "moment", "--base", "base", "--at-index", await (log or node).read_barrier(), *arguments)


async def outcome_of(call):
    try:
        return await call
    except aioraft.ApplyError as error:
        return repr(error.__cause__)


def outcomes_in(replay):
    return [it.result if it.error is None else repr(it.error) for it in replay]


def stock_command(rng, version):
    return rng.choice([b"1", b"7", b"no number", b"double" if version == 2 else b"2"])


def shelf_command(rng, version):
    name, column = rng.randrange(5), "size" if version == 2 else "made"
    changes = f"INSERT INTO shelf (name) VALUES ({name})", f"DELETE FROM shelf WHERE name = {name}"
    return sql(rng.choice(changes), f"SELECT id, {column} FROM shelf")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize(
    ("old", "new", "command"),
    [
        (Stock, Stock2, stock_command),
        (Statements, with_versions("ALTER TABLE shelf ADD size DEFAULT 3"), shelf_command),
    ],
    ids=["memory", "sqlite"],
)
async def test_it_gives_the_results_that_the_callers_got_across_faults_and_an_upgrade(
    old, new, command, seed, tmp_path
):
    rng, got = random.Random(seed), []

    async def work(version):
        for _ in range(3):
            crashed = rng.choice(cluster.nodes).id
            await cluster.crash(crashed)
            caller = rng.choice([it for it in cluster.nodes if it.id != crashed])
            await caller.ready()
            for number in range(15):
                data = command(rng, version)
                with contextlib.suppress(aioraft.AppliedWithoutResultError):  # a repeat is in the log, without effect
                    got.append(
                        await outcome_of(
                            caller.propose(data, key=f"{version} {crashed} {number % 12}", fingerprint="same")
                        )
                    )
            await (await cluster.restart(crashed)).ready()

    async with Deployment(3, old, tmp_path, config=RETAINING) as cluster:
        await cluster.nodes[0].propose(sql("SELECT 1") if old is Statements else b"5")
        await back_up(cluster.nodes[0], "base")
        await work(1)
        before_upgrade = len(got)
        await cluster.deploy(new)
        await cluster.nodes[0].query(b"SELECT 1" if old is Statements else b"", needs=2)
        await work(2)
        await back_up_moment(node := cluster.nodes[0])
        await back_up(node, "plain")
        state = node.state_machine.comparable_state() or node.state_machine.snapshot()

    assert any(isinstance(it, str) for it in got)
    for file, expected in ("moment", got), ("plain", []):
        with aioraft.replay_backup(file, machine := new()) as replay:
            assert outcomes_in(replay) == expected
            assert (machine.comparable_state() or machine.snapshot()) == state
    with aioraft.replay_backup("moment", old()) as replay:
        assert [next(replay).entry.version for _ in range(before_upgrade)] == [1] * before_upgrade
        with pytest.raises(aioraft.FatalError, match=r"upgraded to version 2, and .* knows only version 1"):
            next(replay)
    with pytest.raises(aioraft.ConfigError, match="upgraded to version 2"):
        aioraft.replay_backup("plain", old())


async def test_it_opens_a_group_and_a_state_machine_beside_objects(tmp_path):
    def make():
        return Objects({"hits": Counter()}, Stock())

    async with Deployment(1, make, tmp_path, groups={"shops": Stock2}, config=RETAINING) as cluster:
        node, shop = cluster.nodes[0], await cluster.groups(1, "shops").open("north/east")
        for caller in node, shop:
            await caller.propose(b"5")
        await node.objects["hits"].add(1)
        await back_up(node, "base")
        await node.objects["hits"].add(1)
        await node.propose(b"1")
        await shop.propose(b"double", needs=2)
        await (await cluster.groups(1, "shops").open("new")).propose(b"3")
        await node.propose(b"1")
        await back_up_moment(node)

    assert outcomes_in(aioraft.replay_backup("moment", Stock())) == [6, 7]
    assert outcomes_in(aioraft.replay_backup("moment", Stock2(), group="shops/north/east")) == [10]
    assert outcomes_in(aioraft.replay_backup(tmp_path / "moment", Stock2(), group="shops/new")) == [3]
    for group, reason in ("shops/south", "did not exist"), ("shops", "kind/name"):
        with pytest.raises(aioraft.ConfigError, match=reason):
            aioraft.replay_backup("moment", Stock2(), group=group)
    with pytest.raises(aioraft.ConfigError, match="aioraft export"):
        aioraft.replay_backup("moment", make())
    with pytest.raises(aioraft.RaftError, match="missing"):
        aioraft.replay_backup("missing", Stock())


async def test_it_never_touches_a_live_database_and_deletes_its_own(tmp_path):
    class AtOwnPath(Ledger, folder=False):
        def __init__(self):
            self.open_folder(tmp_path / "node-1/state-machine")

    async with Deployment(1, Ledger, tmp_path, config=RETAINING) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"5")
        await back_up(node, "base")
        await node.propose(b"1")
        with pytest.raises(aioraft.ConfigError, match="belongs to another node"):
            aioraft.replay_backup("base", node.state_machine)
        with pytest.raises(aioraft.ConfigError, match="may belong to a node"):
            aioraft.replay_backup("base", live := AtOwnPath())
        live.close_folder()

        with aioraft.replay_backup("base", machine := Ledger()):
            assert (machine.query(b""), machine.folder.is_relative_to(tmp_path)) == (5, False)
        assert not machine.folder.exists()
        assert len((node.state_machine.folder / "ledger").read_text().splitlines()) == 2


async def test_a_fault_is_raised_and_is_no_refusal(tmp_path):
    class Failing(Stock, faults=sqlite3.Error):
        def apply(self, entry):
            raise sqlite3.OperationalError("gone")

    async with Deployment(1, Stock, tmp_path, config=RETAINING) as cluster:
        await back_up(node := cluster.nodes[0], "base")
        await node.propose(b"1")
        await back_up_moment(node)
    with pytest.raises(sqlite3.OperationalError):
        next(aioraft.replay_backup("moment", Failing()))


@pytest.mark.slow
async def test_its_memory_does_not_grow_with_the_entries(tmp_path):
    class Counting(Stock):
        def apply(self, entry):
            self.count += 1

    async with Deployment(1, Counting, tmp_path, config=RETAINING) as cluster:
        await back_up(node := cluster.nodes[0], "base")
        for _ in range(20):
            await node.propose_many([bytes(500)] * 1000)
        await back_up_moment(node)
    gc.collect()
    tracemalloc.start()
    try:
        assert sum(1 for _ in aioraft.replay_backup("moment", Counting())) == 20_000
        assert tracemalloc.get_traced_memory()[1] < 200_000
    finally:
        tracemalloc.stop()
