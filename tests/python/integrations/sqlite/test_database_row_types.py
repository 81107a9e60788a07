"""`row=` with JSON columns and named tuples."""

import collections
import dataclasses
import datetime
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Generic, NamedTuple, NotRequired, TypedDict, TypeVar

import msgspec
import pydantic
import pytest

from aioraft import UnreadableValueError
from aioraft.sqlite import Result

pytestmark = pytest.mark.unit

T = TypeVar("T")

STYLES = {
    "dataclass": lambda fields: dataclasses.make_dataclass("Row", fields.items()),
    "struct": lambda fields: msgspec.defstruct("Row", list(fields.items())),
    "typed dict": lambda fields: TypedDict("Row", fields),
    "named tuple": lambda fields: NamedTuple("Row", fields.items()),
    "model": lambda fields: pydantic.create_model("Row", **{name: (hint, ...) for name, hint in fields.items()}),
    "pydantic dataclass": lambda fields: pydantic.dataclasses.dataclass(STYLES["dataclass"](fields)),
}


@dataclasses.dataclass
class Point:
    x: int


class Account(NamedTuple):
    name: str
    is_open: bool = True


CASES = [
    (dict, '{"a": [1]}', {"a": [1]}),
    (list, " []", []),
    (dict[int, list[datetime.date]], '{"1": ["2026-03-14"]}', {1: [datetime.date(2026, 3, 14)]}),
    (list[int] | None, "[1]", [1]),
    (list[int] | None, None, None),
    (list[int] | None, "null", None),
    (list[int] | dict[str, int], "{}", {}),
    (Annotated[list[Point], "route"], '[{"x": 1}]', [Point(1)]),
    (Point, '{"x": 1}', Point(1)),
    (Account, '["ann"]', Account("ann")),
    (Sequence[str], '["a"]', ["a"]),
    (Mapping[str, int], '{"a": 1}', {"a": 1}),
    (set[int], "[1]", {1}),
    (tuple[int, ...], "[1]", (1,)),
    # These accept the text.
    (str, "[1]", "[1]"),
    (Any, "[1]", "[1]"),
    (list[int] | str, "[1]", "[1]"),
    (list[int] | datetime.date, "2026-03-14", datetime.date(2026, 3, 14)),
]


def convert(kind, **row):
    result = Result([row.copy()], 1, None)
    [converted] = result.rows_as(kind)
    assert result.rows == [row]
    return converted


@pytest.mark.parametrize("style", STYLES)
def test_json_is_parsed_only_for_fields_that_reject_the_text(style):
    hints, stored, expected = ({f"c{n}": case[part] for n, case in enumerate(CASES)} for part in range(3))
    row = convert(STYLES[style](hints), **stored)
    assert {name: row[name] if style == "typed dict" else getattr(row, name) for name in hints} == expected


@pytest.mark.parametrize("style", STYLES)
def test_an_error_names_the_column_and_has_the_stored_rows(style):
    kind = STYLES[style]({"tags": list[int]})
    for stored in "", "[1", "{}", '["a"]', '"[1]"', "null", None, 1, "[" * 100_000:
        with pytest.raises(UnreadableValueError, match="tags") as caught:
            convert(kind, tags=stored)
        assert caught.value.values == {None: [{"tags": stored}]}


def test_renamed_generic_and_omitted_fields():
    class Renamed(msgspec.Struct, Generic[T], rename="upper"):
        tags: T

    class Aliased(pydantic.BaseModel):
        tags: list[int] = pydantic.Field(alias="TAGS")

    class Partial(TypedDict):
        tags: NotRequired["list[int]"]
        omitted: NotRequired[dict]

    assert convert(Renamed[list[int]], TAGS="[1]").tags == convert(Aliased, TAGS="[1]").tags == [1]
    assert convert(Partial, tags="[1]") == {"tags": [1]}


def test_validators_that_parse_a_column_get_its_stored_value():
    class Model(pydantic.BaseModel):
        parsed: pydantic.Json[list[int]]
        split: Annotated[list[str], pydantic.BeforeValidator(str.split)]
        tags: list[int]
        euros: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_cents(cls, row):
            row["euros"] //= 100
            return row

    row = convert(Model, parsed="[1]", split="[2]", tags="[3]", euros=400)
    assert dict(row) == {"parsed": [1], "split": ["[2]"], "tags": [3], "euros": 4}


def test_a_named_tuple_is_filled_by_column_name():
    assert repr(convert(Account, other=1, is_open=0, name="ann")) == "Account(name='ann', is_open=False)"
    assert convert(Account, name="ann") == ("ann", True)
    assert convert(collections.namedtuple("Untyped", "a b"), b="[]", a=1) == (1, "[]")
    with pytest.raises(UnreadableValueError, match="`name`"):
        convert(Account, is_open=1)
