# mypy: ignore-errors
"""The results of jobs and of transactions with a key, as another build reads them."""

import asyncio
import dataclasses

import pydantic
import pytest

import aioraft
from aioraft.objects import Counter, Queue


@dataclasses.dataclass
class Former:
    count: int = 0


@dataclasses.dataclass
class Wider(Former):
    paid: bool = False


class Renamed(pydantic.BaseModel):
    quantity: int = 0
    paid: bool = False


aioraft.rename(Renamed, count="quantity")


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("written", "kind", "expected"),
    [
        (Former(7), Renamed, Renamed(quantity=7)),
        (Former(7), Wider, Wider(7)),
        (Wider(7, True), Former, Former(7)),
        (Renamed(quantity=7), Former, None),
    ],
)
async def test_a_default_never_takes_the_place_of_a_renamed_field(written, kind, expected):
    jobs, calls, hint = Queue[int](), Counter(), dict[str, list[kind | None]]

    async def first(t) -> dict[str, list[type(written)]]:
        await t.write(calls.add)
        return {"a": [written]}

    async def repeat(t) -> hint:
        raise AssertionError

    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects={"jobs": jobs, "calls": calls})
    async with asyncio.TaskGroup() as tasks, node:
        tasks.create_task(jobs.consume(aioraft.transactional(lambda t, _: first(t))))
        await node.transact(first, key="k", name="buy")
        for reading, error in [
            (jobs.result(await jobs.submit(1), hint), TypeError),
            (node.transact(repeat, key="k", name="buy"), aioraft.AppliedWithoutResultError),
        ]:
            if expected:
                assert await reading == {"a": [expected]}
            else:
                with pytest.raises(error, match="another type"):
                    await reading
