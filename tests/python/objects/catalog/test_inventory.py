"""What a node lists of its objects, timers and builds, and the series that are made of it."""

import asyncio
import dataclasses

import pytest
from pydantic import SecretStr, create_model

import aioraft
from aioraft._binding._cluster import _inventory
from aioraft._binding._coordination._schedules import Interval
from aioraft._binding._coordination._tick_retention import keep_ns, last_and_next
from aioraft._prometheus_object_metrics import samples_of
from aioraft.objects import Counter, Dict, List, Map, Queue, Set, Table, Topic
from aioraft.objects._wire._queries import Browse
from aioraft.testing import Cluster
from tests.support.deployments import Deployment
from tests.support.processes import DEADLINE_S

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

NEXT_TICK = "aioraft_timer_next_tick_timestamp_seconds"


async def listed(node, what, condition=bool):
    async with asyncio.timeout(DEADLINE_S):
        while not condition(found := (await node._inventory.take())[what]):
            await asyncio.sleep(0.05)
    return found


async def all_rows(node, name, part="", prefix=""):
    rows, start = [], ""
    while start is not None:
        page = await node._log.route.backend.browse(Browse(name, part, prefix, start, 2))
        rows, start = rows + page["rows"], page["next"]
    return [(it["key"], it["value"]) for it in rows]


class Vault(aioraft.Replicated):
    pins: Table[int, tuple[str, SecretStr]]
    last: SecretStr | None = None

    @aioraft.command
    def store(self, number: int, pin: SecretStr) -> None:
        self.pins[number], self.last = ("ann", pin), pin


async def test_pages_of_every_kind():
    kinds = {"d": Dict[int], "l": List[bytes], "m": Map[tuple[int, SecretStr], int], "s": Set[int], "v": Vault}
    async with Deployment(None, **kinds, c=Counter, t=lambda: Topic[int](keep=9)) as cluster:
        it, hidden = (node := await cluster.leader()).objects, "*" * 10
        await it["d"].update({"b2": 2, "": 0, "b1": 1, "c": 4, "b3": 3})
        await it["l"].extend([b"gone", b"", b"a", b"b"])
        await it["l"].pop(0)
        for number in range(3):
            await it["m"].put((number, SecretStr("1234")), -number)
            await it["s"].add(number)
            await it["v"].store(number, SecretStr("1234"))
        assert [value for _, value in await all_rows(node, "d")] == [0, 1, 2, 3, 4]
        assert await all_rows(node, "d", prefix="b") == [("b1", 1), ("b2", 2), ("b3", 3)]
        assert await all_rows(node, "l") == [*enumerate({"$bytes": it} for it in ("", "YQ==", "Yg=="))]
        assert await all_rows(node, "m") == [([it, hidden], -it) for it in range(3)]
        assert await all_rows(node, "s") == [(it, None) for it in range(3)]
        assert await all_rows(node, "v") == [(it, ["ann", hidden]) for it in range(3)]
        assert await all_rows(node, "v", "(fields)") == [("last", hidden)]
        assert await all_rows(node, "c") == [("total", 0)]
        await it["t"].publish(5, subject="room/7")
        assert [(key.split()[1], value) for key, value in await all_rows(node, "t")] == [("room/7", 5)]
        entries = {it["kind"]: it["entries"] for it in await listed(node, "objects")}
        assert entries == {"Counter": 1, "Dict": 5, "List": 3, "Map": 3, "Set": 3, "Topic": 1, "Vault": 4}


@pytest.mark.slow
@pytest.mark.real_time
async def test_secrets_stay_hidden_before_their_migration_and_without_their_class(tmp_path):
    old, new = create_model("Login", name=(str, ...)), create_model("Login", name=(str, ...), pin=(SecretStr, ...))
    aioraft.migration(new, version=2)(lambda it: {"name": it["name"][:3], "pin": it["name"][4:]})
    async with Deployment(tmp_path, it=Dict[old]) as cluster:
        await cluster[1].put("a", old(name="ann:1234"))
        await (await cluster.deploy(it=Dict[new])).put("b", new(name="bob", pin="1234"))
        expected = [("a", "*" * 10), ("b", {"name": "bob", "pin": "*" * 10})]
        assert await all_rows(cluster.nodes[0], "it") == expected
        await cluster.deploy(other=Counter)
        assert await all_rows(cluster.nodes[0], "it") == expected


@pytest.mark.slow
async def test_groups_count_once_and_share_their_series():
    async with Cluster(3, objects=lambda: {"hits": Counter()}, groups={"shops": Queue[int]}) as cluster:
        for name in "abcd":
            jobs = (await cluster.groups(1, "shops").open(name)).state
            await asyncio.gather(jobs.put(1), jobs.put(2), jobs.put(3), jobs.put(4, delay=600))
            await jobs.take(600)
        await asyncio.sleep(3)
        samples = [samples_of(await node._inventory.take()) for node in cluster.nodes]
        for state, count in {"waiting": 8, "running": 4, "delayed": 4, "failed": 0}.items():
            assert sum(it.get(("aioraft_jobs", "shops", "state", state), 0) for it in samples) == count
        assert max(it.get(("aioraft_oldest_job_age_seconds", "shops", "state"), 0) for it in samples) > 2.9


async def test_many_objects_have_bounded_labels_and_are_listed_rarely(monkeypatch):
    monkeypatch.setattr(_inventory, "_ROWS_PER_S", 1)
    async with Cluster(1, objects=lambda: {str(it): Counter() for it in range(130)}) as cluster:
        inventory = (await cluster.leader())._inventory
        samples = samples_of(first := await inventory.take())
        assert await inventory.take() is first
    entries = [value for key, value in samples.items() if key[0] == "aioraft_object_entries"]
    assert (len(entries), sum(entries)) == (101, 130)


@pytest.mark.slow
async def test_every_node_sees_a_timer_stop_also_in_a_resting_group():
    async with Cluster(3, objects=lambda: {"hits": Counter()}, groups={"shops": Counter}) as cluster:
        timer, other = (await cluster.groups(1, "shops").open("a")).every(2, name="sweep"), cluster.nodes[1]
        async with await anext(timer):
            [running] = await listed(other, "timers", lambda it: it and it[0]["is_running"])
        assert (running["group"], running["name"]) == ("shops/a", "sweep")
        assert running["next_at"] - running["last_at"] == pytest.approx(2)
        del timer
        await listed(other, "timers", lambda it: it[0]["holder"] is None)
        await asyncio.sleep(8)
        for node in cluster.nodes:
            contents = await node._inventory.take()
            assert contents["timers"][0]["next_at"] == pytest.approx(running["next_at"], abs=1)
            assert contents["timers"][0]["next_at"] < contents["at"] - 5
        assert (NEXT_TICK, "shops", "sweep") in samples_of(contents | {"led": ["shops/a"]})
        assert (NEXT_TICK, "shops", "sweep") not in samples_of(contents | {"led": ["shops/a"], "at": 1e10})


async def test_the_next_tick_of_a_cron_survives_a_takeover():
    async with Cluster(1, objects=lambda: {"hits": Counter()}) as cluster:
        node, ticks = await cluster.leader(), asyncio.Queue()

        def run():
            return asyncio.create_task(node.cron("0 0 29 2 *", name="leap").run(ticks.put))

        running = run()
        [begun] = await listed(node, "timers", lambda it: it and it[0]["next_at"])
        assert begun["last_at"] is None
        running.cancel()
        await listed(node, "timers", lambda it: it[0]["holder"] is None)
        running = run()
        await asyncio.sleep(1)
        await listed(node, "timers", lambda it: it == [begun])
        await cluster.advance(begun["next_at"] - node._inventory.latest["at"] + 5)
        assert (await ticks.get()).scheduled == begun["next_at"]
        [ticked] = await listed(node, "timers")
        assert (ticked["last_at"], ticked["next_at"]) == (begun["next_at"], begun["next_at"] + 1461 * 86_400)
        running.cancel()


@pytest.mark.real_time
@pytest.mark.parametrize("runs_missed", [False, True])
async def test_an_interval_is_known_from_the_time_to_keep(runs_missed):
    for schedule in map(Interval, (0.0105, 60, 30 * 86_400, 365 * 86_400)):
        last = schedule.marked(10**12)
        assert last_and_next("every", last, keep_ns(schedule, runs_missed=runs_missed)) == (last, schedule.after(last))


def shop(*fields, can_refund=False):
    order = dataclasses.make_dataclass("Order", [(it, int, 0) for it in fields])

    class Shop(aioraft.Replicated):
        @aioraft.command
        def sell(self, sold: order) -> None:
            pass

        if can_refund:

            @aioraft.command
            def refund(self) -> None:
                pass

    return Shop, order


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["node", "client"])
@pytest.mark.parametrize("command", ["refund", "sell"])
async def test_builds_and_whom_a_command_waits_for(caller, command):
    (old, _), (new, order) = shop("count"), shop("count", "paid", can_refund=True)
    builds = iter([new, new, old])
    async with Cluster(3, objects=lambda: {"it": next(builds)(), "hits": Counter()}) as cluster:
        node = cluster.nodes[0]
        one, two, three = await listed(node, "builds", lambda it: len(it) == 3)
        assert one["build"] == two["build"] != three["build"]
        assert one["objects"]["hits"] == three["objects"]["hits"]
        await (await cluster.leader()).transfer_leader(1)
        await cluster.crash(3)
        async with cluster.connect(objects={"it": new()}) as client:
            it = (node if caller == "node" else client).objects["it"]
            call = asyncio.ensure_future(it.refund() if command == "refund" else it.sell(order(1, 1)))
            [waiting] = await listed(node, "waiting")
            assert waiting["command"] == f"it.{command}"
            assert "node 3" in waiting["reason"]
            samples = samples_of(node._inventory.latest)
            assert (samples["aioraft_builds", ""], samples["aioraft_commands_awaiting_builds",]) == (2, 1)
            await node.remove(3)
            await call
        await listed(node, "waiting", lambda it: not it)
        assert len(await listed(node, "builds")) == 2
