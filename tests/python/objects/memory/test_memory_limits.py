"""Rule B1: a command for which a voter has no room is refused before it enters the log.

These nodes share a process. So they differ by `Config.max_state_bytes`, and their memory limit is a pretended one.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import logging
import pathlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

import aioraft
import aioraft.sync
from aioraft import MemoryLimitError
from aioraft._binding._memory import _budget, _system_limits
from aioraft._cli._command import ExitStatus
from aioraft._web._error_responses import refusal_for
from aioraft._web._report import report
from aioraft.objects import Counter, Dict, List, Map, Objects, Queue, Set, Table
from aioraft.objects._wire._transactions import Guarded, entry_of
from aioraft.prometheus import RaftCollector
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.heap import kept_bytes
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

MIB = 1 << 20
MOST = 100_000
VALUE = "v" * 5000


class Notes(aioraft.Replicated):
    rows: Table[str, Any]

    @aioraft.command
    def note(self, key: str, value: Any) -> None:
        self.rows[key] = value


class Echo(aioraft.StateMachine[bytes]):
    def apply(self, entry: aioraft.Entry) -> bytes:
        return entry.data

    def snapshot(self) -> bytes:
        return b""

    def restore(self, data: bytes) -> None:
        pass


def make() -> Objects:
    objects = {"dict": Dict[Any](), "list": List[Any](), "map": Map[Any, Any](), "set": Set[str](), "notes": Notes()}
    return Objects({**objects, "queue": Queue[Any](attempts=1), "hits": Counter()}, Echo())


class Unequal(Cluster[Any]):
    """Three nodes, of which node 3 has `Config.max_state_bytes`."""

    def __init__(self, data_dir: pathlib.Path | None = None, **settings: Any) -> None:
        super().__init__(3, make, config=dataclasses.replace(TEST_CONFIG, **settings), data_dir=data_dir)

    def _make_node(self, number: int) -> aioraft.Node[Any]:
        self._config = dataclasses.replace(self._config, max_state_bytes=MOST if number == 3 else None)
        return super()._make_node(number)

    async def __aenter__(self) -> Unequal:
        await super().__aenter__()
        await self.wait_agreement()
        await until(
            lambda: all(all(it["memory"] for it in node._core.peers_memory()) for node in self.nodes), "reports"
        )
        return self


@pytest.fixture(autouse=True)
def quick_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, seconds in {"_IDLE_INTERVAL_S": 0.05, "_BUSY_INTERVAL_S": 0.02, "_REPORT_DELAY_MAX_S": 0.3}.items():
        monkeypatch.setattr(_budget, name, seconds)


@contextlib.asynccontextmanager
async def alone_with(monkeypatch: pytest.MonkeyPatch, limit_mib: int) -> AsyncIterator[Cluster[Any]]:
    """Yield a cluster of one node, whose process pretends to use nothing of this limit."""
    monkeypatch.setattr(_system_limits, "limits", lambda: [_system_limits.Limit(limit_mib * MIB, 0)])
    async with Cluster(1, make) as cluster:
        await Counter.on(cluster.nodes[0], "hits").add()
        yield cluster


async def fill(add: Callable[[int], Awaitable[object]]) -> int:
    """Call `add` with growing numbers until it is refused; return how many calls succeeded."""
    for number in range(1000):
        try:
            await add(number)
        except MemoryLimitError:
            return number
    raise AssertionError("nothing was refused")


async def fill_dict(node: aioraft.Calls[Any]) -> Dict[Any]:
    keys = Dict[Any].on(node, "dict")
    await keys.put("small 0", 0)
    await fill(lambda number: keys.put(f"large {number}", VALUE))
    await fill(lambda number: keys.put(f"small {number}", 0))
    return keys


async def state_bytes(node: aioraft.Node[Any]) -> int:
    await node.read_barrier()
    budget = node._copy("").context.budget
    budget.renew(measures=True)
    return budget._state_bytes


@pytest.mark.slow
async def test_the_smallest_voter_decides_and_a_refused_command_is_not_in_the_log() -> None:
    async with Unequal() as cluster:
        node = cluster.nodes[0]
        keys = await fill_dict(node)
        assert MOST - 1000 < await state_bytes(cluster.nodes[2]) <= MOST
        items, pairs = List[Any].on(node, "list"), Map[Any, Any].on(node, "map")
        names, jobs = Set[str].on(node, "set"), Queue[Any].on(node, "queue")
        await items.pop()  # the first one also writes an entry of its own (rule R2)
        last_index = await node.read_barrier()
        for call in (
            *(keys.put("a", VALUE), keys.setdefault("a", VALUE), keys.compare_and_set("a", None, VALUE)),
            *(keys.update({"a": VALUE}), keys.increment(VALUE), keys.put("small 0", VALUE), jobs.put(VALUE)),
            *(items.append(VALUE), items.insert(0, VALUE), items.extend([0] * 9), names.add(VALUE)),
            *(names.update([VALUE]), pairs.put(1, VALUE), pairs.update({1: VALUE}), pairs.setdefault(1, VALUE)),
        ):
            with pytest.raises(MemoryLimitError, match=r"node 3 has Config\.max_state_bytes") as raised:
                await call
        assert isinstance(raised.value, aioraft.NotCommittedError)
        assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED
        assert await node.read_barrier() == last_index
        assert node.metrics().limits["max_state_bytes"] == 17
        refusal = refusal_for(raised.value)
        assert refusal is not None
        assert refusal.status == 507


@pytest.mark.slow
async def test_at_the_limit_all_that_adds_no_data_goes_on_and_deletions_make_room() -> None:
    async with Unequal() as cluster:
        node = cluster.nodes[0]
        jobs, pairs = Queue[Any].on(node, "queue"), Map[Any, Any].on(node, "map")
        items, names = List[Any].on(node, "list"), Set[str].on(node, "set")
        await asyncio.gather(jobs.put("job"), pairs.put((1, 2), VALUE), items.append(VALUE), names.add(VALUE))
        keys = await fill_dict(node)
        assert await keys.get("large 0") == VALUE
        await keys.put("large 0", VALUE.upper())
        assert await keys.compare_and_set("large 0", VALUE.upper(), VALUE)
        await pairs.put((1, 2), VALUE.upper())
        assert await pairs.compare_and_set((1, 2), VALUE.upper(), VALUE)
        await items.set(0, VALUE.upper())
        assert not await names.add(VALUE)
        assert await keys.increment("small 0") == 1
        assert await Counter.on(node, "hits").add() == 1
        job = await jobs.get()
        assert await jobs.renew(job.lease)
        assert await jobs.done(job.lease)
        async with node.lock("lock", ttl=1):
            assert await node.propose(b"own") == b"own"
        await Notes.on(node, "notes").note("own", VALUE)
        assert await state_bytes(node) > MOST, "the tables of all classes count"
        assert await keys.delete_prefix("large 1") > 2
        await keys.put("again", VALUE)


@pytest.mark.slow
@pytest.mark.parametrize("callers", ["one node", "a client", "all nodes"])
async def test_commands_in_flight_count(callers: str) -> None:
    async with Unequal() as cluster, cluster.connect() as client:
        homes: Any = {"one node": cluster.nodes[:1], "a client": [client], "all nodes": cluster.nodes}[callers]
        calls = [List[Any].on(home, "list").extend([0] * 20) for home in homes for _ in range(40)]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(result) for result in results} == {int, MemoryLimitError}
        # Each other node may have admitted one command at the same time.
        assert MOST - 5500 < await state_bytes(cluster.nodes[2]) <= MOST + 5000 * (len(homes) - 1)


@pytest.mark.slow
async def test_commands_wait_for_those_in_flight_and_keep_their_order() -> None:
    async with Unequal() as cluster:
        items = List[Any].on(cluster.nodes[0], "list")
        values = [VALUE if number % 20 == 0 else number for number in range(150)]
        await items.append(-1)  # calls that wait for the voters' first notes keep no order
        await asyncio.gather(*map(items.append, values))
        assert await items.items() == [-1, *values]


@pytest.mark.slow
async def test_a_command_counts_after_its_call_was_cancelled() -> None:
    async with Unequal() as cluster:
        node = await cluster.leader()
        items = List[Any].on(node, "list")
        await items.append(0)
        cluster.delay(0.1)
        first = asyncio.ensure_future(items.append(VALUE * 12))
        await until(lambda: node.metrics().proposals.pending > 0, "it is sent")
        first.cancel()
        with pytest.raises(MemoryLimitError):
            await items.append(VALUE * 12)
        assert await items.size() == 2


@pytest.mark.slow
async def test_a_promise_to_a_client_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_budget, "_PROMISE_S", 0.2)
    async with Unequal() as cluster, cluster.connect() as client:
        items: Any = List[Any].on(client, "list")
        await items.append(0)
        assert await items._home._backend._negotiation._admission.admits(
            bytes(List[str].append.encode("list", VALUE * 12)), None
        )  # and never sent
        assert await items.append(VALUE.upper() * 12) == 2


@pytest.mark.slow
async def test_an_absent_voter_counts_only_until_the_absence_timeout() -> None:
    async with Unequal(absence_timeout=1) as cluster:
        node = cluster.nodes[0]
        keys = await fill_dict(node)
        await until(lambda: node.status().memory_trouble is not None, "a warning")
        await cluster.nodes[2].aclose()
        await until(lambda: not node.members()[3].connected, "node 3 is gone")
        with pytest.raises(MemoryLimitError, match="node 3 is absent"):
            await keys.put("more", VALUE)
        await until(lambda: node.status().memory_trouble is None, "node 3 no longer counts")
        await keys.put("more", VALUE)


@pytest.mark.slow
async def test_a_voter_that_lags_is_judged_by_what_it_has_yet_to_apply() -> None:
    async with Unequal() as cluster:
        await Dict[Any].on(cluster.nodes[0], "dict").put("first", 0)
        with cluster.pause_loop(3):
            await fill_dict(cluster.nodes[0])
        assert MOST - 1000 < await state_bytes(cluster.nodes[2]) <= MOST


@pytest.mark.slow
async def test_a_learner_refuses_nothing_for_the_others() -> None:
    async with Unequal() as cluster:
        node = cluster.nodes[0]
        await node.demote(3)
        await until(lambda: not node.members()[3].votes, "it is a learner")
        await Dict[Any].on(node, "dict").put("large", "v" * 2 * MOST)


@pytest.mark.slow
async def test_a_restarted_node_counts_its_snapshot_and_its_log(tmp_path: pathlib.Path) -> None:
    async with Unequal(tmp_path) as cluster:
        await List[Any].on(cluster.nodes[2], "list").append(VALUE)
        await cluster.nodes[2].snapshot()
        await fill_dict(cluster.nodes[0])
        await cluster.crash(3)
        node = await cluster.restart(3)
        assert await state_bytes(node) == await state_bytes(cluster.nodes[0])


@pytest.mark.slow
async def test_all_groups_of_a_node_share_its_memory_and_stay_at_rest() -> None:
    async with Unequal() as cluster:
        rooms, *_ = [node.groups("rooms", Dict[Any]) for node in cluster.nodes]
        ann, bob = await rooms.open("ann"), await rooms.open("bob")
        await bob.state.put("first", 0)
        assert await fill(lambda number: ann.state.put(str(number), VALUE)) == 18
        for keys in (bob.state, Dict[Any].on(cluster.nodes[0], "dict")):
            with pytest.raises(MemoryLimitError):
                await keys.put("a", VALUE)
        last_index = await bob.read_barrier()
        await rooms.remove("ann")
        await until(lambda: all(node.status().memory_trouble is None for node in cluster.nodes), "there is room")
        assert await bob.read_barrier() == last_index, "the reports are not in a log"
        await bob.state.put("a", VALUE)


@pytest.mark.slow
async def test_a_group_on_some_nodes_is_limited_only_by_these() -> None:
    async with Unequal() as cluster:
        shards, *_ = [node.groups("shards", Dict[Any], replicas=2) for node in cluster.nodes]
        groups = {name: await shards.open(name) for name in "abc"}
        members = {it.name: it.members for it in await cluster.nodes[0].list_groups()}
        with_3 = next(groups[name] for name in groups if members[name] == (1, 3))
        without = next(groups[name] for name in groups if 3 not in members[name])
        await fill(lambda number: with_3.state.put(str(number), VALUE))
        assert MOST - 6000 < await state_bytes(cluster.nodes[2]) <= MOST
        await without.state.put("large", "v" * 2 * MOST)


@pytest.mark.slow
async def test_clients_get_the_error() -> None:
    async with Unequal() as cluster, cluster.connect() as client:
        keys = await fill_dict(client)
        assert await keys.delete("small 0")

        def put_from_a_thread() -> None:
            node = cluster.nodes[0]
            with aioraft.sync.connect(node.address, cluster=node.cluster) as blocking:
                blocking.object(aioraft.sync.Dict[str], "dict").put("a", VALUE)

        with pytest.raises(MemoryLimitError):
            await asyncio.to_thread(put_from_a_thread)


@pytest.mark.slow
async def test_an_import_stops_at_the_limit_and_says_how_far_it_came(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "lines"
    file.write_text(40 * (json.dumps({"object": "queue", "kind": "Queue", "value": VALUE}) + "\n"))
    async with Unequal() as cluster:
        node = cluster.nodes[0]
        said = await Typed(capsys)("import", str(file), "--node", node.address, status=ExitStatus.REFUSED)
        assert f"the lines up to {await Queue[Any].on(node, 'queue').size()} are imported" in said
        assert "max_state_bytes" in said


@pytest.mark.slow
async def test_status_metrics_and_log_show_it_before_anything_is_refused(
    caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    async with Unequal() as cluster, cluster.connect() as client:
        node, small = cluster.nodes[0], cluster.nodes[2]
        assert node.status().memory_trouble is None
        await Dict[Any].on(node, "dict").put("large", "v" * 90_000)
        for asked in (node, small, client):
            await until(lambda: "node 3 is at 90%" in (asked.status().memory_trouble or ""), "a warning")  # noqa: B023
        assert report(node)["trouble"] == node.status().memory_trouble
        assert "node 3 is at 90%" in await Typed(capsys)("status", "--node", node.address)
        registry = CollectorRegistry()
        registry.register(RaftCollector(small))
        labels = {"cluster": small.cluster, "node": "3"}
        assert registry.get_sample_value("aioraft_memory_fill_ratio", labels) == pytest.approx(0.9, abs=0.01)
        assert registry.get_sample_value("aioraft_state_bytes", labels) == 90_000 + 5 + len("large") + 224
        assert [it.levelno for it in caplog.records if "max_state_bytes" in it.message] == [logging.WARNING]


@pytest.mark.slow
async def test_small_commands_that_amplify_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    async with alone_with(monkeypatch, 64) as cluster, cluster.connect() as client:
        for home in (cluster.nodes[0], client):
            with pytest.raises(MemoryLimitError, match="has room for commands of"):
                await List[Any].on(home, "list").extend([0] * 200_000)
            with pytest.raises(MemoryLimitError, match="split the value"):  # it could not be read at the limit
                await Dict[Any].on(home, "dict").put("key", [{}] * 30_000)
            with pytest.raises(MemoryLimitError, match="decoding the arguments"):
                await Notes.on(home, "notes").note("key", [{}] * 300_000)
        assert cluster.nodes[0].metrics().limits["memory"] == 4


@pytest.mark.slow
async def test_a_node_does_not_decode_what_a_larger_client_sends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("aioraft.objects._classes._signature.check_decodable", lambda *_: None)
    async with alone_with(monkeypatch, 64) as cluster, cluster.connect(objects={"map": Map[Any, Any]()}) as client:
        heavy: list[Any] = [{}] * 300_000
        pairs = Map[Any, Any].on(client, "map")
        for call in (Notes.on(client, "notes").note("key", heavy), pairs.delete(heavy), pairs.get(heavy)):
            with pytest.raises(aioraft.NotCommittedError, match="to spare"):
                await call


@pytest.mark.slow
async def test_large_replacements_at_the_limit_are_sent_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async with alone_with(monkeypatch, 64) as cluster:
        node, value = cluster.nodes[0], "v" * (MIB // 2)
        keys = Dict[Any].on(node, "dict")
        await keys.put("key", value)
        monkeypatch.setattr(_system_limits, "limits", lambda: [_system_limits.Limit(64 * MIB, 44 * MIB)])
        with pytest.raises(MemoryLimitError):
            await keys.put("other", value)
        calls = asyncio.gather(*(keys.put("key", value) for _ in range(20)))
        await asyncio.sleep(0)  # each call runs until it waits
        assert 0 < node.metrics().proposals.pending_bytes < 3 * MIB
        await calls


@pytest.mark.slow
async def test_a_deletion_that_returns_too_much_at_once_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    async with alone_with(monkeypatch, 8) as cluster:
        jobs = Queue[Any].on(cluster.nodes[0], "queue")
        for _ in range(20):
            await jobs.put([{}] * 2000)
            await jobs.give_back((await jobs.get()).lease)
        with pytest.raises(MemoryLimitError, match="for a moment"):
            await jobs.pop_failed()
        assert await jobs.retry_failed() == 20


@pytest.mark.slow
async def test_new_data_waits_for_the_memory_of_a_large_deletion(monkeypatch: pytest.MonkeyPatch) -> None:
    async with alone_with(monkeypatch, 128) as cluster:
        node, value = cluster.nodes[0], "v" * 500_000
        keys = Dict[Any].on(node, "dict")
        for number in range(8):
            await keys.put(str(number), value)
        # As while a snapshot holds the deleted rows, the process keeps its size.
        monkeypatch.setattr(_system_limits, "limits", lambda: [_system_limits.Limit(128 * MIB, 120 * MIB)])
        monkeypatch.setattr(_system_limits, "free_heap_bytes", lambda _: 0)
        await keys.clear()
        await until(lambda: (it := node.status().memory) is not None and it.state_bytes < MIB, "a report")
        put = asyncio.ensure_future(keys.put("new", value))
        assert not (await asyncio.wait([put], timeout=0.1))[0], "it was refused"
        monkeypatch.setattr(_system_limits, "limits", lambda: [_system_limits.Limit(128 * MIB, 0)])
        await put


@pytest.mark.slow
async def test_a_value_that_is_too_large_does_not_wait_for_deleted_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_budget, "_FREEING_S", 3600.0)
    async with alone_with(monkeypatch, 64) as cluster:
        keys = Dict[Any].on(cluster.nodes[0], "dict")
        for number in range(8):
            await keys.put(str(number), "v" * 500_000)
        await keys.clear()
        with pytest.raises(MemoryLimitError, match="split the value"):
            await keys.put("large", "v" * (5 * MIB))


async def test_a_declined_batch_keeps_no_memory_reserved(monkeypatch: pytest.MonkeyPatch) -> None:
    async with alone_with(monkeypatch, 512) as cluster:
        objects: Any = Counter.on(cluster.nodes[0], "hits")._home
        budget = objects._aioraft_route.budget
        put = bytes(Dict[Any].put.encode("dict", "a", 1))
        valid = [put, entry_of(Guarded(put, None))]
        assert not objects._aioraft_admits_commands([*valid, b""])
        assert budget.taken_bytes == budget.ended_bytes
        assert objects._aioraft_admits_commands(valid)
        assert budget.taken_bytes > budget.ended_bytes


async def test_a_transaction_that_only_deletes_waits_for_no_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    async with alone_with(monkeypatch, 512) as cluster:
        node = cluster.nodes[0]
        keys = Dict[Any].on(node, "dict")
        await keys.put(VALUE, 1)
        node._copy("").context.budget.promise([b"in flight"], [512 * MIB])
        assert await node.transact(lambda t: t.on(keys).delete(VALUE), timeout=5)


@pytest.mark.virtual
@pytest.mark.parametrize("history", ["idle", "replay", "snapshot"])
async def test_a_node_that_has_written_nothing_knows_at_once_that_the_store_is_full(history, tmp_path):
    config = dataclasses.replace(TEST_CONFIG, max_state_bytes=50_000, close_timeout=0)
    async with Cluster(2, objects={"rows": Dict[str]()}, config=config, data_dir=tmp_path) as cluster:
        with contextlib.suppress(MemoryLimitError):
            for key in range(100):
                await cluster.nodes[0].objects["rows"].put(str(key), "x" * 3000)
        await cluster.nodes[1].ready()
        if history == "snapshot":
            await cluster.nodes[1].snapshot()
        if history != "idle":
            await (await cluster.restart(2)).ready()
        with pytest.raises(MemoryLimitError):
            await cluster.nodes[1].objects["rows"].put("more", "x" * 3000)


@pytest.mark.slow
async def test_a_host_keeps_nothing_of_the_commands_that_it_refuses():
    async with Cluster(1, make, config=dataclasses.replace(TEST_CONFIG, max_state_bytes=MOST)) as cluster:
        keys = Dict[Any].on(cluster.nodes[0], "dict")
        await keys.put("key", 0)
        command = keys._home._aioraft_lookup.newest_first(keys, "put")[0].encode(("key", "v" * MIB), {})
        answers = (keys._home._aioraft_admits_commands([command]) for _ in range(10))
        assert kept_bytes(lambda: any(answers)) < MIB
        assert not keys._home._aioraft_admits_commands([command])
