"""The start warns of keys that a `Set` or `Table` cannot store, and of no others."""

import datetime
import enum
import uuid
import warnings
from typing import Annotated, Any, Literal, NewType

import pydantic
import pytest
from typing_extensions import TypeAliasType

import aioraft
from aioraft.objects import Map, Objects, Set, Table
from aioraft.testing import Cluster


class Size(enum.StrEnum):
    SMALL = "s"


class Unencodable:
    pass


UserId = NewType("UserId", int)
Colour = TypeAliasType("Colour", Literal["red", "green"])

STORED = [str, int, str | int, UserId, Any, Literal["a", 1], Annotated[Literal["a"], "note"], pydantic.PositiveInt]
NOT_STORED = [uuid.UUID, datetime.date, tuple[int, str], bool, float, bytes, str | None]
NOT_STORED += [Literal["a", None], Literal[True]]


def shop_with(key_type):
    class Shop(aioraft.Replicated):
        orders: Table[key_type, int]

        @aioraft.command
        def add(self, key: uuid.UUID) -> int:
            self.orders[str(key)] = 1
            return len(self.orders)

    return Shop()


@pytest.mark.parametrize("hint", NOT_STORED, ids=str)
def test_a_set_of_such_elements_warns_and_names_map(hint):
    with pytest.warns(aioraft.UsageWarning, match=r"'seen' is a Set\[.*use Map\[") as warned:
        Objects({"seen": Set[hint]()})
    assert [warning.filename for warning in warned] == [__file__]


@pytest.mark.parametrize("hint", [*NOT_STORED, Size, Literal[Size.SMALL], Unencodable], ids=str)
def test_a_table_with_such_keys_warns_and_names_map(hint):
    with pytest.warns(aioraft.UsageWarning, match=r"Shop\.orders is a Table\[.*use a Map\["):
        Objects({"shop": shop_with(hint)})


def test_keys_that_can_be_stored_draw_no_warning():
    with warnings.catch_warnings(record=True, action="always") as warned:
        for hint in STORED:
            Objects({"shop": shop_with(hint), "seen": Set[hint]()})
        Objects(
            {"sizes": Set[Size](), "small": Set[Literal[Size.SMALL]](), "bare": Set(), "map": Map[uuid.UUID, int]()}
        )
        Objects({"shop": shop_with(Annotated[Colour, "note"])})
    assert warned == []


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_class_that_converts_its_keys_still_works_and_its_copies_do_not_warn_again():
    shop = shop_with(uuid.UUID)
    with pytest.warns(aioraft.UsageWarning, match=r"Table\[UUID, \.\.\.\]") as warned:
        async with Cluster(3, objects={"shop": shop}) as cluster:
            assert await type(shop).on(cluster.nodes[0], "shop").add(uuid.UUID(int=1)) == 1
    assert len(warned) == 1
