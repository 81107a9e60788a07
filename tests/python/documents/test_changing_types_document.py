"""docs/advanced/changing-types.md: each of its builds reads what the former one has stored."""

from __future__ import annotations

import pathlib
import uuid
from typing import Any, cast

import pytest

import aioraft
from aioraft.objects import Dict
from aioraft.testing import TEST_CONFIG
from tests.support.documents import blocks
from tests.support.records import record

pytestmark = pytest.mark.asyncio

PROGRAMS = blocks("docs/advanced/changing-types.md", "python")
FIRST, ADDED, DECLARED, REMOVED, RENAMED, RETYPED, WITH_ID, CENTS, RETIRED = PROGRAMS
(VISITS,) = blocks("docs/advanced/changing-code.md#rename-a-field-of-an-object", "python")


def declared(program: str, name: str) -> Any:
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(program, "docs/advanced/changing-types.md", "exec", dont_inherit=True), shown)
    return shown[name]


def node(data_dir: pathlib.Path, it: aioraft.Replicated) -> aioraft.Node[Any]:
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, objects={"it": it}, config=TEST_CONFIG)


async def stored_as(data_dir: pathlib.Path, hint: Any, value: Any) -> Any:
    """Start with a `Dict[hint]`; return the value that it has, or else store `value`."""
    items = Dict[hint]()
    async with node(data_dir, items):
        return await items.get("a") or await items.setdefault("a", value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "fields"),
    [
        (ADDED, {"count": 7, "tags": []}),
        (DECLARED, {"count": 7, "is_listed": True}),
        (REMOVED, {}),
        (RENAMED, {"quantity": 7}),
        (RETYPED, {"count": {"main": 7}}),
        (WITH_ID, {"count": 7, "id": uuid.uuid5(uuid.NAMESPACE_OID, "bolt")}),
    ],
    ids=["added", "declared", "removed", "renamed", "retyped", "with an id"],
)
async def test_the_builds_of_an_item(program: str, fields: dict[str, Any], tmp_path: pathlib.Path) -> None:
    first, new = declared(FIRST, "Item"), declared(program, "Item")
    await stored_as(tmp_path, first, first("bolt", 7))
    with pytest.raises(aioraft.FatalError, match=r"Item.count is gone"):
        await stored_as(tmp_path, record(name=str, n=int), None)
    assert await stored_as(tmp_path, new, None) == new("bolt", **fields)


@pytest.mark.slow
async def test_a_retired_migration(tmp_path: pathlib.Path) -> None:
    first, second, last = (declared(it, "Item") for it in (FIRST, RETYPED, RETIRED))
    await stored_as(tmp_path, first, first("bolt", 7))
    async with node(tmp_path, items := cast(Any, Dict)[second]()):
        await items.rewrite()
    assert await stored_as(tmp_path, last, None) == last("bolt", {"main": 7})


async def test_cents(tmp_path: pathlib.Path) -> None:
    await stored_as(tmp_path, float, 0.25)
    assert await stored_as(tmp_path, declared(CENTS, "Cents"), None) == 25


async def test_visits(tmp_path: pathlib.Path) -> None:
    former = declared(VISITS.partition("@aioraft.migration")[0].replace("count", "total"), "Visits")()
    async with node(tmp_path, former) as running:
        await former.add(5)
        await running.snapshot()
        await former.add(2)
    visits = declared(VISITS, "Visits")()
    async with node(tmp_path, visits):
        assert await visits.add() == 8
