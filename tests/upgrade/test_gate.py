"""Idempotency keys before and after the release's gate opens, beside the previous release (rules R1, R3 and S6)."""

import json

import pytest

from tests.support.waiting import until
from tests.upgrade.releases import FORMER, THIS
from tests.upgrade.scripted import NEWER_FORMAT, NODES

pytestmark = pytest.mark.asyncio

JOINER = 4
MACHINE = "state machine with results"
DATABASE = "database of statements"
KINDS = {MACHINE: ["propose", "group", "using", "transact"], DATABASE: ["sql"]}
LOGS = {MACHINE: ["calls", "(await till_of(calls))"], DATABASE: ["calls"]}
each_build = pytest.mark.parametrize("build", KINDS, ids=["state machine", "database"])


class Payments:
    """Makes each kind of write that a build has. A write adds to its kind's total, and returns that."""

    def __init__(self, run, build):
        self.run = run
        self.kinds = KINDS[build]
        self.totals = {}
        """The total that the first call with each key has returned."""

    async def outcomes(self, caller, amount, **options):
        return {
            kind: await self.run(caller, f"await pay(calls, {kind!r}, {amount}, **{options})") for kind in self.kinds
        }

    def each(self, outcome):
        return dict.fromkeys(self.kinds, outcome)

    async def pay(self, caller, key, **options):
        """Pay 1 with a new key. The new total shows that no earlier call was applied twice."""
        self.totals[key] = len(self.totals) + 1
        await self.retry(caller, key, **options)

    async def retry(self, caller, key, amount=1, **options):
        assert await self.outcomes(caller, amount, key=key, **options) == self.each(self.totals[key]), (caller, key)

    async def reuse(self, caller, key, amount, **options):
        assert await self.outcomes(caller, amount, key=key, **options) == self.each("KeyReusedError"), (caller, key)


@each_build
async def test_one_old_member_keeps_the_rules_of_the_previous_release_and_the_rollback(run, build):
    payments = Payments(run, build)
    await run.start_mixed(build)
    await run.start(["client"], THIS, build)
    await payments.pay(3, "old node")
    for leader in 3, 1:
        for log in LOGS[build]:
            await run.make_leader(leader, log)
        for caller in 1, 2, "client":
            await payments.pay(caller, key := f"{caller} under {leader}")
            await payments.pay(caller, marked := f"{key}, with a fingerprint", fingerprint="body")
            await payments.retry(caller, key, amount=8)  # the previous release does not compare the data
            await payments.retry(caller, marked, amount=8, fingerprint="body")
            await payments.retry(3, key)
        for log in LOGS[build] if leader == 3 else ():
            await run(1, f"await {log}.snapshot()")

    await run.kill(2)
    await run.start([2], FORMER, build)
    await run.start([1], FORMER, build)
    assert max(run.formats()) < 10
    assert (run.folder / "1/key-outcomes").exists() == (build == DATABASE)
    for number in NODES:
        # The previous release forgets the outcomes of proposals at a restart, but not their keys.
        outcomes = await payments.outcomes(number, 1, key="1 under 3")
        assert set(outcomes.values()) <= {payments.totals["1 under 3"], "AppliedWithoutResultError"}
        await payments.pay(number, f"{number} after the rollback")
        assert await run(number, "calls.status().difference") is None


@each_build
async def test_the_first_write_after_the_last_upgrade_opens_the_gate(run, build):
    payments = Payments(run, build)
    await run.start_mixed(build)
    await payments.pay(3, "old node")
    await payments.pay(1, "new node")
    await run.start([3], THIS, build)
    for number in NODES:
        await run(number, "await until(lambda: not calls.status().gate_held_by)")

    await payments.pay(2, "first")
    await payments.pay(2, "marked", fingerprint="body")
    for number in NODES:
        await payments.reuse(number, "first", amount=8)
        await payments.reuse(number, "marked", amount=1, fingerprint="another body")
        await payments.retry(number, "marked", amount=8, fingerprint="body")
    for key in "old node", "new node":
        await payments.retry(1, key, amount=8)  # it was recorded without its data
    assert run.formats() == {10}

    assert NEWER_FORMAT in await run.start_refused(3, FORMER, build)
    await run.start([3], THIS, build)
    await payments.retry(3, "first")
    await payments.pay(3, "last")


@each_build
async def test_the_clients_of_both_releases_retry_each_others_keys(run, build):
    payments = Payments(run, build)
    await run.start([*NODES, "old"], FORMER, build)
    await run.start(["new"], THIS, build)
    for hosts in FORMER, THIS:
        if hosts == THIS:
            await run.roll(THIS, build)
        for first, second in ("old", "new"), ("new", "old"):
            await payments.pay(first, key := f"{first} at {hosts}")
            await payments.retry(second, key)
            await payments.retry(first, key)
    await payments.reuse("new", f"new at {THIS}", amount=8)
    await payments.retry("new", f"old at {THIS}", amount=8)  # an old client sends no digest of its data
    await payments.pay("old", "last")


async def test_a_migration_that_failed_before_the_gate_opened_runs_once_after_it(run):
    migrations = {"table": "CREATE TABLE t AS SELECT 1 AS x UNION ALL SELECT 1"}
    plain = f"aioraft.sqlite.connect(calls, migrations={migrations})"
    migrations["index"] = "CREATE UNIQUE INDEX once ON t (x); UPDATE t SET x = x + 1"
    migrate = f"await refusal(aioraft.sqlite.connect(calls, migrations={migrations}).migrate())"
    await run.start_mixed(DATABASE)
    await run.start(["old"], FORMER, DATABASE)
    for caller in 3, 1:
        assert "UNIQUE constraint failed" in await run(caller, migrate)

    # Each process counts its attempts from 0, so it uses the keys of the others' attempts again.
    await run.start([3], THIS, DATABASE)
    for caller in 3, "old", 2:
        assert "UNIQUE constraint failed" in await run(caller, migrate)
    await run(1, f"(await {plain}.execute('DELETE FROM t WHERE rowid = 2')).rowcount")
    for caller in 3, "old", 1:
        assert await run(caller, migrate) is None
    assert await run(2, f"[row['x'] for row in await {plain}.fetch('SELECT x FROM t')]") == [2]
    assert run.formats() == {10}


async def test_the_status_names_a_member_that_keeps_the_gate_shut_even_while_it_is_down(run):
    async def gate_held_by(node):
        return json.loads(await run.tool("status", "--json", node=node))["gate_held_by"]

    await run.start_mixed()
    await run.make_leader(1)
    assert await gate_held_by(3) is None, "the previous release does not know"
    await run.kill(3)
    await run(1, "await hits.add()")
    assert await gate_held_by(2) == [3]
    assert "waits for node 3" in await run.tool("status")
    assert await run(1, "await readiness(calls)") is None
    assert max(run.formats()) < 10

    await run(1, "await calls.remove(3)")
    for number in 1, 2:  # either may lead
        await run(number, "await until(lambda: not calls.status().gate_held_by)")
    await run(1, "await hits.add()")
    assert await gate_held_by(1) == []
    assert "upgrade" not in await run.tool("status")
    assert "format 10" in (run.folder / "1/FORMAT").read_text()


async def test_once_the_gate_is_open_an_old_client_reads_all_commits_and_an_old_command_refuses_the_log(run):
    await run.start(NODES, THIS, MACHINE)
    await run.start(["old"], FORMER, MACHINE)
    await run(1, "await calls.propose(b'5', key='ann')")
    assert await run("old", "(await anext(calls.commits(after=0))).data.decode()") == "5"
    assert "upgrade this command" in await run.tool("log", release=FORMER, status=5)
    assert "needs format 10" in await run.tool("backup", str(run.folder / "backup"), release=FORMER, status=5)
    assert "proposal" in await run.tool("log")


async def test_once_the_gate_is_open_a_joining_node_is_refused_until_it_is_upgraded(run):
    await run.start(NODES, THIS)
    await run.launch([JOINER], FORMER)
    await until(lambda: "upgrade it" in run.log_of(JOINER).read_text(), "the node logs the advice")
    assert await run(1, "await hits.add(), calls.status().voters, calls.status().gate_held_by") == [1, 3, []]
    await run.kill(JOINER)
    await run.start([JOINER], THIS)
    assert await run(JOINER, "await hits.add()") == 2


async def test_cluster_time_works_in_writes_once_the_gate_is_open_and_for_old_clients(run):
    db = "aioraft.sqlite.connect(calls, migrations={'t': 'CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, at)'})"
    stamp = f"{db}.execute('INSERT INTO t (at) VALUES (cluster_time())')"
    age = f"(await {db}.fetch_one('SELECT cluster_time() - max(at) AS age FROM t'))['age']"
    await run.start_mixed(DATABASE)
    await run.start(["old"], FORMER, DATABASE)
    await run.start(["new"], THIS, DATABASE)
    await run.make_leader(3)
    for caller in 1, 3:
        error = await run(caller, f"repr((await asyncio.gather({stamp}, return_exceptions=True))[0])")
        assert "no such function: cluster_time" in error
    await run(3, f"(await {db}.execute('INSERT INTO t (at) VALUES (0)')).rowcount")
    assert await run(1, age) > 0, "the old leader appends its tick"
    assert await run("new", f"await anext({db}.follow('t'))") == {"id": 1, "at": 0}
    assert await run("new", f"await {db}.fetch('SELECT id FROM t', stale=True)") == [{"id": 1}]
    assert max(run.formats()) < 10

    await run.start([3], THIS, DATABASE)
    for number in NODES:
        await run(number, "await until(lambda: not calls.status().gate_held_by)")
    await run("old", f"(await {stamp}).rowcount")
    await run("old", "await asyncio.sleep(0.5)")
    assert await run("old", age) > 0.3
    assert [await run(number, "calls.status().difference") for number in NODES] == [None] * 3
