"""What a restart replays, and how the node checks it. `test_changing_code.py` has whole clusters of processes."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import time
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import pytest

import aioraft
from aioraft import _core
from aioraft._binding._replica._checks import _restart_replay_check
from aioraft.testing import Cluster
from tests.support.banks import FORMER, POISON, Ledger, bank_class, checks_are_stored
from tests.support.machines import Adder, Kept
from tests.support.records import OwnDict
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch: pytest.MonkeyPatch, no_timed_checkpoints: None) -> None:
    monkeypatch.setattr(_restart_replay_check, "_CHECK_PAUSE_S", 0.01)


def make_node(path: pathlib.Path, config: dict[str, Any] | None = None, **state: Any) -> aioraft.Node[Any]:
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=path, config=aioraft.Config(**config or {}), **state)


@contextlib.asynccontextmanager
async def killed_afterwards(path: pathlib.Path, **state: Any) -> AsyncIterator[aioraft.Node[Any]]:
    """Run a node that ends without a last snapshot."""
    async with make_node(path, {"close_timeout": 0}, **state) as node:
        yield node
        await checks_are_stored(node)


class Silent(Ledger):
    """Its results show nothing."""

    def apply(self, entry: aioraft.Entry) -> Any:
        super().apply(entry)


class SilentWithDigest(Silent):
    def state_digest(self) -> int:
        return self.total


@pytest.mark.parametrize(
    ("kind", "part"), [(Ledger, "what Ledger.apply returned"), (SilentWithDigest, "SilentWithDigest.state_digest()")]
)
async def test_a_state_machine_is_checked_since_its_snapshot(tmp_path: pathlib.Path, kind: Any, part: str) -> None:
    async with killed_afterwards(tmp_path, state_machine=kind(FORMER)) as node:
        await node.propose(b"10")
        snapshot = await node.snapshot()
        await node.propose(b"20")
    with pytest.raises(aioraft.FatalError, match=f"after {snapshot}, through {snapshot + 1}") as refusal:
        await make_node(tmp_path, state_machine=kind("function")).start()
    assert str(refusal.value).startswith(part)
    async with make_node(tmp_path, state_machine=kind(FORMER)) as node:
        assert await node.query(b"", stale=True) == 30


async def test_a_small_state_without_a_digest_gets_a_snapshot_within_seconds(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_restart_replay_check, "_CHECKPOINT_PAUSE_S", 0.05)
    async with killed_afterwards(tmp_path, state_machine=Silent(FORMER)) as node:
        await node.propose(b"10")
        await until(lambda: node.status().snapshot_index > 0, "a snapshot")
    async with make_node(tmp_path, state_machine=Silent("function")) as node:
        assert await node.query(b"") == 10


@pytest.mark.virtual
async def test_e1_a_slow_follower_catches_up_when_all_nodes_close_together(tmp_path: pathlib.Path) -> None:
    build = FORMER
    async with Cluster(3, lambda: Ledger(build), data_dir=tmp_path, config=aioraft.Config()) as cluster:
        leader = await cluster.leader()
        await cluster.wait_agreement()
        cluster.delay(0.1, target=leader.id % 3 + 1)
        await leader.propose(b"10")
        await asyncio.gather(*(node.aclose() for node in cluster.nodes))
        build = "function"
        nodes = [await cluster.restart(number) for number in (1, 2, 3)]
        assert [await node.query(b"") for node in nodes] == [10] * 3


@pytest.mark.virtual
async def test_e1_a_silent_follower_does_not_keep_a_closing_leader_from_handing_over(tmp_path: pathlib.Path) -> None:
    async with Cluster(5, lambda: Ledger(FORMER), data_dir=tmp_path, config=aioraft.Config()) as cluster:
        leader = await cluster.leader()
        await cluster.wait_agreement()
        cluster.isolate(leader.id % 5 + 1)
        await leader.propose(b"10")
        await leader.aclose()
        assert any(node.status().leader == node.id for node in cluster.nodes if node is not leader)


async def test_a_refused_replay_never_becomes_a_snapshot(tmp_path: pathlib.Path) -> None:
    async with killed_afterwards(tmp_path, state_machine=Ledger(FORMER)) as node:
        await node.propose_many([b"2".rjust(100_000)] * 20)  # several steps of a replay
    with pytest.raises(aioraft.FatalError):
        await make_node(
            tmp_path, {"snapshot_entries": 1, "snapshot_trail": 0}, state_machine=Ledger("function")
        ).start()
    async with make_node(tmp_path, state_machine=Ledger(FORMER)) as node:
        assert await node.query(b"") == 40


async def test_the_snapshot_of_a_closing_node_keeps_the_log_for_its_readers(tmp_path: pathlib.Path) -> None:
    async with make_node(tmp_path, {"snapshot_trail": 0}, state_machine=Ledger(FORMER)) as node:
        await node.propose(b"7")
    async with make_node(tmp_path, {"snapshot_trail": 0}, state_machine=Ledger(FORMER)) as node:
        await node.ready()
        assert node.status().snapshot_index > 0
        assert (await anext(node.commits(after=0))).data == b"7"


async def test_a_slow_snapshot_does_not_prolong_closing_and_the_check_takes_its_place(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    class Endless(Ledger):
        def snapshot(self) -> Any:
            while True:
                time.sleep(0.001)
                yield b""

    async with make_node(tmp_path, {"close_timeout": 0.3}, state_machine=Endless(FORMER)) as node:
        await node.propose(b"10")
    assert "closes before 1 of its states have a snapshot" in caplog.text
    with pytest.raises(aioraft.FatalError, match="is not what it was"):
        await make_node(tmp_path, state_machine=Endless("function")).start()


@pytest.mark.parametrize("kind", [Adder, Kept])
async def test_a_program_with_only_locks_gets_a_state_machine(tmp_path: pathlib.Path, kind: Any) -> None:
    async with make_node(tmp_path) as node, node.lock("one"):
        await node.snapshot()
    async with make_node(tmp_path, state_machine=kind()) as node:
        assert await node.propose(b"5") == 5


def prices_class(edit: Callable[[int], Any]) -> Any:
    class Prices(aioraft.Replicated):
        prices: list[float] = []  # noqa: RUF012
        text: str = ""

        @aioraft.command
        def add(self, price: int) -> Any:
            self.prices.append(price)
            return edit(price)

        @aioraft.command
        def write(self, length: int) -> int:
            self.text += "x" * edit(length)
            return len(self.text)

    return Prices


async def test_an_equal_state_passes_though_results_and_encodings_differ(tmp_path: pathlib.Path) -> None:
    prices = prices_class(lambda price: price)()
    async with killed_afterwards(tmp_path, objects={"prices": prices}) as node:
        await prices.add(1)  # an int, which is a float once it is restored
        await node.snapshot()
        await prices.add(2)
    prices = prices_class(lambda price: -price)()
    async with make_node(tmp_path, objects={"prices": prices}):
        assert prices.prices == [1, 2]


async def test_results_stand_in_for_a_field_that_is_too_long_for_a_digest(tmp_path: pathlib.Path) -> None:
    prices = prices_class(lambda length: length)()
    async with killed_afterwards(tmp_path, objects={"prices": prices}) as node:
        for _ in range(2):
            await prices.write(300_000)
            await checks_are_stored(node)
    with pytest.raises(aioraft.FatalError, match="what a command of 'prices' returned or raised is not what it was"):
        await make_node(tmp_path, objects={"prices": prices_class(lambda length: length + 1)()}).start()


@pytest.mark.parametrize(("limit_s", "passes"), [(3600.0, True), (0.0, False)])
async def test_a_changed_type_passes_only_after_a_short_replay(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, limit_s: float, passes: bool
) -> None:
    monkeypatch.setattr(_restart_replay_check, "_UNCHECKED_S_MAX", limit_s)
    before = OwnDict[int]()
    async with killed_afterwards(tmp_path, objects={"prices": before}):
        await before.put("bolt", 1)
        await asyncio.sleep(0.2)  # the commands must be apart in time
        await before.put("bolt", 2)
    after = OwnDict[float]()
    with contextlib.nullcontext() if passes else pytest.raises(aioraft.FatalError, match="cannot be checked"):
        async with make_node(tmp_path, objects={"prices": after}):
            assert await after.get("bolt") == 2


async def test_a_result_that_is_part_of_the_state_passes_in_other_batches(tmp_path: pathlib.Path) -> None:
    class Listing(Kept):
        def __init__(self) -> None:
            self.items: list[bytes] = []

        def apply_batch(self, entries: Sequence[aioraft.Entry]) -> list[Any]:
            self.items += [entry.data for entry in entries]
            return [self.items] * len(entries)

        def snapshot(self) -> bytes:
            return b"".join(self.items)

    async with killed_afterwards(tmp_path, state_machine=Listing()) as node:
        for _ in range(3):
            await node.propose(b"x")
    async with make_node(tmp_path, state_machine=Listing()) as node:
        assert await node.propose(b"x") == [b"x"] * 4


async def test_no_stale_read_of_a_group_shows_a_refused_replay(tmp_path: pathlib.Path) -> None:
    async with killed_afterwards(tmp_path) as node:
        for name in ("edited", "idle"):
            group = await node.groups(name, bank_class(FORMER)).open("one")
            await group.state.deposit(10) if name == "edited" else await group.state.nothing()
    async with make_node(tmp_path) as node:
        edited, idle = (node.groups(name, bank_class("function")) for name in ("edited", "idle"))
        await until(lambda: "one" in edited, "the table of groups")
        for read in (lambda: edited["one"].state.total(stale=True), lambda: edited.open("one")):
            with pytest.raises(aioraft.FatalError, match=r"state\.accounts\['ann'\] in group 'edited/one' is not"):
                await read()
        assert await (await idle.open("one")).state.total() == 0


@pytest.mark.slow
async def test_all_groups_get_a_snapshot_when_their_node_closes(tmp_path: pathlib.Path) -> None:
    names = [str(number) for number in range(100)]
    for build in (FORMER, "function"):
        async with make_node(tmp_path, {"close_timeout": 60}) as node:
            ledgers = node.groups("ledgers", lambda: Ledger(build))  # noqa: B023
            groups = await asyncio.gather(*map(ledgers.open, names))
            totals = await asyncio.gather(*(group.propose(b"10") for group in groups))
    assert totals == [19] * len(names)


async def test_the_next_start_names_the_entry_of_a_batch_that_raises(tmp_path: pathlib.Path) -> None:
    class Batches(Ledger):
        def apply_batch(self, entries: Sequence[aioraft.Entry]) -> list[int]:
            return [self.apply(entry) for entry in entries]

    async def stop_of_a_run(commands: list[bytes]) -> Any:
        with contextlib.suppress(aioraft.FatalError):
            async with make_node(tmp_path, state_machine=Batches(FORMER)) as node:
                await node.ready()
                await node.propose_many(commands)
                await node.wait_stopped()
        (replay,) = _core.inspect(str(tmp_path))["replays"]
        return replay["stop"]

    first = await stop_of_a_run([b"1", b"2", b"%d" % POISON, b"4"])
    assert first["reason"] == "apply_batch raised OSError, for this entry or a later one of its batch"
    second = await stop_of_a_run([])
    assert (second["index"], second["reason"]) == (first["index"] + 2, "apply_batch raised OSError")
    _core.order_replay(str(tmp_path), [None], skip=second["index"])
    async with make_node(tmp_path, state_machine=Batches(FORMER)) as node:
        assert await node.query(b"") == 7
        await until(lambda: node.status().first_index > second["index"], "no new member can get the entry")
    with pytest.raises(aioraft.RaftError, match="log ends before entry 99999"):
        _core.order_replay(str(tmp_path), [None], skip=99999)
    with pytest.raises(aioraft.RaftError, match="has applied entry"):
        _core.order_replay(str(tmp_path), [None], skip=second["index"] + 1)
