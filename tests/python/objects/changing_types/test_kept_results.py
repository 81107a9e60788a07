"""The results of jobs, as another build reads them."""

import datetime
import enum
from typing import Annotated, Any, Generic, NamedTuple, TypeVar

import pydantic
import pytest

from aioraft._binding._codec._values import encoder
from aioraft.objects._evolution._convert._stored_results import (
    SCHEMA_ID_BYTES,
    bare,
    encode_typed,
    packed_schema_of,
    parcel_of,
    result_decoder,
)
from aioraft.objects._replica._transactions._idempotency_records import IdempotencyRecords
from aioraft.objects._replica._transactions._transaction_applier import SavedLedger
from aioraft.objects._wire._transactions import Receipt, RequestKey
from tests.support.records import BOLT, Item, doubled, migrated, record, renamed

pytestmark = pytest.mark.unit

T = TypeVar("T")
Doubled = migrated(record(name=str, amount=int), doubled)
Renamed = renamed(record(name=str, n=(int, 0)), count="n")
Start, Stop, View = record("Start", job=int), record("Stop", job=int), record("View", name=str)
Size, NewSize = enum.Enum("Size", "S L"), migrated(enum.Enum("Size", "S M L"), {1: 1, 2: 3}.get)
Row, NewRow = NamedTuple("Row", [("a", int), ("b", int)]), NamedTuple("Row", [("b", int), ("a", int)])
Loud = migrated(Annotated[str, "loud"], str.upper)
TWICE = Doubled("bolt", 14)


class Booking(pydantic.BaseModel):
    at: datetime.datetime
    code: pydantic.SecretStr


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


BOOKING = Booking(at="2027-01-01T08:00+09:00", code="1234")


def read(result, hint):
    data, shapes = encode_typed(result)
    return result_decoder(hint)(parcel_of(data, {it[:SCHEMA_ID_BYTES]: it for it in shapes}.get))


@pytest.mark.parametrize(
    ("result", "hint", "expected"),
    [
        ([BOOKING], list[Booking], [BOOKING]),
        ({"a": (1, BOOKING)}, dict[str, tuple[int, Booking]], {"a": (1, BOOKING)}),
        ({"a": [BOLT, None]}, dict[str, list[Doubled | None]], {"a": [TWICE, None]}),
        ([BOLT], tuple[Doubled, ...] | None, (TWICE,)),
        ([BOLT, BOLT], tuple[Doubled, Doubled], (TWICE, TWICE)),
        ({BOLT}, set[Doubled], {TWICE}),
        ([Start(1), Stop(1)], list[Start | Stop], [Start(1), Stop(1)]),
        (Size.L, NewSize, NewSize.L),
        (Row(1, 2), NewRow, NewRow(a=1, b=2)),
        (TWICE, Doubled, TWICE),
        (TWICE, View, View("bolt")),
        ([TWICE], Any, [vars(TWICE)]),
        (TWICE, dict[str, Any], vars(TWICE)),
        (vars(TWICE), Doubled, TWICE),
        (Page(items=[TWICE]), Page[Doubled], Page[Doubled](items=[TWICE])),
        (Page[Item](items=[BOLT]), Page[Doubled], Page[Doubled](items=[TWICE])),
    ],
)
def test_a_result_is_read_by_the_classes_that_it_had(result, hint, expected):
    assert (found := read(result, hint)) == expected
    assert repr(found).count("8, 0") == repr(expected).count("8, 0")  # the hour of a booking


@pytest.mark.parametrize(
    ("result", "hint"), [(TWICE, Item), (record("Bill", item=Doubled)(TWICE), record("View", item=Item))]
)
def test_no_result_is_read_in_a_wrong_version(result, hint):
    with pytest.raises(ValueError, match="newer build"):
        read(result, hint)


@pytest.mark.parametrize("migrations", [(), (doubled,)])
def test_another_class_runs_only_the_migrations_of_the_types_that_the_result_had(migrations, caplog):
    bill = record("Bill", name=str, items=list[Item])
    view = migrated(record("View", name=Loud, items=list[Doubled], tags=(list[int], lambda: [1])), *migrations)
    assert read(bill("a", [BOLT]), view) == view("a", [TWICE])
    assert "without the migrations" in caplog.text


@pytest.mark.parametrize("size", range(7, 15))
def test_a_receipt_of_any_length_keeps_its_shape_through_a_snapshot(size):
    receipts, saved, key = IdempotencyRecords(), SavedLedger(), RequestKey(20 * "k", 9.0)
    receipts.add(key, bytes(8), 0.0, Receipt(1, encoder()(size * "a")), packed_schema_of(str))
    for part in receipts.save():
        saved.read(*part)
    assert result_decoder(Loud)(saved.receipts.find(key.digest, 1.0, as_parcel=True).result) == size * "A"


def test_a_bare_result_follows_renames_and_gets_no_default_in_their_place():
    assert result_decoder(list[Renamed | None])(encoder()([BOLT])) == [Renamed("bolt", 7)]
    with pytest.raises(ValueError, match="rename"):
        result_decoder(record(name=str, count=(int, 0)))(encoder()(Renamed("bolt", 7)))


@pytest.mark.parametrize("result", [7, BOLT, [BOLT] * 100, {"a": BOLT, "b": [1]}])
def test_a_result_grows_by_a_few_bytes_which_former_releases_do_not_get(result):
    assert bare(data := encode_typed(result)[0]) == encoder()(result)
    assert len(data) - len(bare(data)) <= 9
