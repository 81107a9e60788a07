"""What the SQL recipes say about SQLAlchemy. test_lessons.py runs their programs."""

import datetime
import enum
import typing
import uuid

import pytest

from aioraft.sqlite import Statement
from tests.support.databases import connected
from tests.support.documents import files, text_of

pytestmark = [pytest.mark.slow, pytest.mark.virtual, pytest.mark.asyncio]

PAGE = "docs/advanced/sql-recipes.md"


class Color(enum.Enum):
    RED = "red"


@pytest.fixture
def recipe():
    """This imports SQLAlchemy, which is too slow for the collection of every test run."""
    names = {}
    exec(files(PAGE)["alchemy.py"], names)
    yield names["sa"], names["statement"]
    names["engine"].dispose()


async def test_the_table_shows_the_stored_values(recipe):
    sa, statement = recipe
    naive = datetime.datetime.fromisoformat("2026-03-14 14:05")
    cases = [
        (sa.Uuid, uuid.UUID(int=42)),
        (sa.DateTime, naive),
        (sa.DateTime(timezone=True), datetime.datetime.fromisoformat("2026-03-14 14:05+01:00")),
        (sa.Date, naive.date()),
        (sa.Enum(Color), Color.RED),
    ]
    lines = [line for line in text_of(PAGE).splitlines() if line.endswith("` |")]
    async with connected() as db:
        for (kind, value), line in zip(cases, lines, strict=True):
            query = sa.select(sa.literal(value, kind).label("value"))
            results = await db.fetch_batch(statement(query), Statement("SELECT ? AS value", [value]))
            assert [result.rows[0]["value"] for result in results] == line.split("`")[-4::2]


async def test_defaults_and_column_types_apply_in_updates_and_lists(recipe):
    sa, statement = recipe
    noon = datetime.datetime.fromisoformat("2026-03-14 12:00")
    table = sa.Table(
        "car",
        sa.MetaData(),
        sa.Column("id", sa.Uuid, primary_key=True, default=uuid.uuid4),
        sa.Column("color", sa.Enum(Color, values_callable=lambda kind: [member.value for member in kind])),
        sa.Column("changed", sa.DateTime, onupdate=lambda: noon),
    )

    class Car(typing.NamedTuple):
        id: uuid.UUID
        color: Color | None
        changed: datetime.datetime | None

    async with connected({"cars": statement(sa.schema.CreateTable(table)).sql}) as db:
        [inserted] = await db.batch(statement(table.insert().values([{"color": None}] * 2).returning(table)))
        ids = [car.id for car in inserted.rows_as(Car)]
        await db.batch(statement(table.update().where(table.c.id.in_(ids)).values(color=Color.RED), expect=2))
        [found] = await db.fetch_batch(statement(table.select().where(table.c.id.not_in([]))), row=Car)
        assert set(found.rows) == {Car(car_id, Color.RED, noon) for car_id in ids}
