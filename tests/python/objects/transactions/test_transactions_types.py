"""Transactions whose log is applied by a build with other types, and values that change when they are decoded."""

from __future__ import annotations

import dataclasses
import functools
import pathlib
from typing import Annotated, Any

import pytest

import aioraft
from aioraft import Transaction
from aioraft.objects import Counter, Dict, Map, Queue, Set
from tests.formats.make_archive import node_with
from tests.support.records import migrated, record

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

NEXT = migrated(Annotated[int, "the next number"], lambda old: old + 1)
SEAT = migrated(record("Seat", row=int), lambda old: {"row": old})


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(("kind", "hint"), [(Set, NEXT), (Map, NEXT), (Map, float), (Map, SEAT)])
async def test_x2_verdicts_stay_when_the_type_of_the_keys_changes(
    kind: Any, hint: Any, has_snapshot: bool, tmp_path: pathlib.Path
) -> None:
    async def count(t: Transaction, read: int, changes: list[int]) -> None:
        await (t.on(keys).has(read) if kind is Set else t.on(keys).get(read))
        await t.write(hits.add, 1)
        if changes:
            write = keys.add if kind is Set else functools.partial(keys.put, value=0)
            with aioraft.outside_transaction():
                await write(changes.pop())
            if has_snapshot:
                await node.snapshot()

    for changed in (1, 2):
        keys, hits = kind[int if kind is Set else (int, int)](), Counter()
        async with node_with(tmp_path / str(changed), keys=keys, hits=hits) as node:
            await node.transact(count, 2, list[int]())
            await node.transact(count, 2, [changed])
        keys, hits = kind[hint if kind is Set else (hint, int)](), Counter()
        async with node_with(tmp_path / str(changed), keys=keys, hits=hits):
            assert await hits.value() == 2


@dataclasses.dataclass
class Doubling:
    number: int

    def __post_init__(self) -> None:
        self.number *= 2


async def test_x3_no_hook_changes_a_value_between_its_check_and_its_commit(tmp_path: pathlib.Path) -> None:
    async def write(t: Transaction) -> None:
        await t.on(values).put("small", Doubling(1))
        await t.on(values).put("large", Doubling(2**62))

    values = Dict[Doubling]()
    async with node_with(tmp_path, values=values) as node:
        await node.transact(write)
        assert await values.items() == {"small": Doubling(1), "large": Doubling(2**62)}


async def test_a_lease_survives_json_and_is_not_granted_twice(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = Queue[str]()
    async with node_with(tmp_path, jobs=jobs) as node:
        for item in "ab":
            await jobs.put(item)
        monkeypatch.setattr("aioraft._binding._runtime.runtime.random.getrandbits", lambda bits: 2**bits - 1)
        job = await node.transact(lambda t: t.on(jobs).take())
        assert job is not None
        with pytest.raises(aioraft.NotCommittedError):
            await node.transact(lambda t: t.on(jobs).take())
        assert await jobs.done(int(float(job.lease)))


async def test_a_replay_that_reaches_another_verdict_is_refused(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    numbers = Dict[int]()
    async with node_with(tmp_path, numbers=numbers) as node:
        await node.transact(lambda t: t.write(numbers.increment, "a"))
        replay = node._copy("").replay
        assert replay is not None
        replay.store()
        await numbers.put("after the check", 1)
    monkeypatch.setattr(
        "aioraft.objects._collections._increment.Numbers.zero", lambda _: None
    )  # in this build, the increment fails
    with pytest.raises(aioraft.FatalError, match="a different result"):
        async with node_with(tmp_path, numbers=Dict[int]()) as node:
            await node.read_barrier()


@pytest.mark.parametrize("wider", [float, float | None, Annotated[float, "wider"], int | float])
async def test_increments_in_the_log_stay_when_their_type_is_widened(wider: Any, tmp_path: pathlib.Path) -> None:
    numbers = Dict[int]()
    async with node_with(tmp_path, numbers=numbers) as node:
        await numbers.increment("a", 2)
        await node.transact(lambda t: t.write(numbers.increment, "a", 3))
    widened = Dict[wider]()
    async with node_with(tmp_path, numbers=widened):
        assert await widened.get("a") == 5
        assert await widened.increment("a") == 6
