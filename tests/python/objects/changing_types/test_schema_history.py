"""Rules E6 and E7 for single values: what a reader gets, and what an overwrite keeps."""

import datetime
import decimal
import enum
from typing import Any, Literal, NamedTuple

import msgspec
import pydantic
import pytest

import aioraft
from aioraft._binding._codec._schemas import schema_of
from aioraft.objects._evolution._convert._schema_prefix import split_prefix
from aioraft.objects._evolution._convert._translation import Misfit
from tests.support.records import BOLT, Item, doubled, migrated, record, renamed
from tests.support.type_changes import COMPATIBLE, CONVERSIONS, INCOMPATIBLE, Builds, Start, Stop

pytestmark = pytest.mark.unit


Paid = record(name=str, count=int, paid=(bool, False))
PAID, NUT = Paid("bolt", 7, True), Item("nut", 1)
TRANSLATED = {"reordered": "box=2, shelf=1", "omitted default": "count=1"}


@pytest.mark.parametrize("change", COMPATIBLE)
def test_a_compatible_change_is_read(change):
    old, value, new, shown = COMPATIBLE[change]
    assert shown in repr(Builds(old, new).put(0, value).get(1))


@pytest.mark.parametrize("change", INCOMPATIBLE)
def test_no_other_change_is_misread(change):
    old, value, new, _ = INCOMPATIBLE[change]
    builds = Builds(old, new).put(0, value)
    if change in TRANSLATED:
        assert TRANSLATED[change] in repr(builds.get(1))
    else:
        assert builds.history.migrating((0,), 1, schema_of(new)).may_fail
        with pytest.raises(Misfit, match=r"migration|newer build|in the union"):
            builds.get(1)


@pytest.mark.parametrize("change", CONVERSIONS)
def test_a_migration_reaches_its_type_wherever_that_is(change):
    old, value, new, expected = CONVERSIONS[change]
    assert Builds(old, new).put(0, value).get(1) == expected


def test_an_overwrite_that_format_6_refuses_is_refused_until_the_mend():
    weighed = record(name=str, count=int, weight=(float, None))
    old, new = record("Order", items=list[Item], note=(str, "")), record("Order", items=list[weighed])
    builds = Builds(old, new).put(0, old([BOLT], "urgent"))
    written = builds.encode(1, new([weighed("nut", 1, 2.0)]))
    with pytest.raises(Misfit):
        builds.history.merge(builds.stored, written)
    builds.stored = builds.history.merge(builds.stored, written, keeps_defaults=True)
    assert builds.get(0) == old([NUT], "urgent")


def test_a_migration_gets_the_fields_of_the_last_build_before_it():
    def two(old):
        return {"name": old["name"], "amount": old["count"] + old["spare"]}

    spare, second = record(name=str, count=int, spare=(int, 2)), migrated(record(name=str, amount=int), two)
    boxed = migrated(record(name=str, amount=int, boxes=(int, 3)), two)
    third = migrated(record(total=int), two, lambda old: {"total": old["amount"] * old["boxes"]})
    assert Builds(Item, spare, second, boxed, third).put(0, BOLT).get(4) == third(27)


def test_a_migration_gets_a_removed_field_only_if_it_brings_that_back():
    strict = migrated(record(name=str, count=int), lambda old: vars(Item(**old)))
    again = migrated(record(name=str, count=int, paid=(bool, False)), dict)
    assert Builds(Paid, Item, strict).put(0, PAID).get(2) == strict("bolt", 7)
    assert Builds(Paid, Item, again).put(0, PAID).get(2).paid


def test_a_missing_field_has_the_default_of_the_build_that_added_it():
    later = record(name=str, count=int, paid=(bool, True), note=(str, ""))
    assert Builds(Item, Paid, later).put(0, BOLT).get(2).paid is False


def test_a_hook_derives_an_added_field():
    class Total(record(name=str, count=int, twice=(int, 0))):
        def __post_init__(self):
            object.__setattr__(self, "twice", 2 * self.count)

    assert Builds(Item, Total).put(0, BOLT).get(1).twice == 14


def test_a_value_never_arrives_as_another_class():
    for writer in (1, 2):
        with pytest.raises(Misfit):
            Builds(Start, Start | Stop, Stop).put(writer, Stop(1)).get(0)


def test_a_rename_is_read_both_ways_also_when_its_declaration_is_gone():
    second, third = renamed(record(name=str, n=int), count="n"), renamed(record(name=str, total=int), n="total")
    reused = record(name=str, total=int, count=(str, "new"))
    builds = Builds(Item, second, third, reused)
    assert [builds.put(0, BOLT).get(it) for it in (1, 2, 3)] == [second("bolt", 7), third("bolt", 7), reused("bolt", 7)]
    assert builds.put(3, reused("nut", 1, "other")).get(0) == NUT
    with pytest.raises(Misfit, match="another field"):
        builds.put(0, BOLT)


def test_a_forgotten_rename_can_be_declared_later():
    mended = renamed(record(name=str, n=int), count="n")
    builds = Builds(Item, record(name=str, n=int), mended)
    assert builds.put(0, BOLT).get(2) == mended("bolt", 7)
    assert builds.put(2, mended("nut", 1)).get(0) == NUT


def test_a_migration_may_return_any_former_name():
    last = renamed(migrated(record(name=str, total=(int, 0)), doubled), n="amount", amount="total")
    assert Builds(Item, last).put(0, BOLT).get(1).total == 14


@pytest.mark.parametrize("names", [{"n": "count"}, {"count": "m"}, {"a": "n", "b": "n"}])
def test_a_wrong_rename_is_refused(names):
    with pytest.raises(aioraft.ConfigError, match="field"):
        renamed(record(n=int), **names)


Row, LongerRow = NamedTuple("Row", [("n", int)]), msgspec.defstruct("Row", [("n", int), ("m", int, 0)], array_like=True)
Open = pydantic.create_model("Item", __config__={"extra": "allow"}, name=(str, ...), count=(int, ...))
Sparse = msgspec.defstruct("Item", [("name", str), ("count", int), ("paid", bool, False)], omit_defaults=True)
KEPT = Paid("nut", 1, True)

OVERWRITES = {
    "a field": (Item, Paid, PAID, NUT, KEPT),
    "in an optional record": (Item | None, Paid | None, PAID, NUT, KEPT),
    "set to None": (Item | None, Paid | None, PAID, None, None),
    "in a union": (Item | Stop, Paid | Stop, PAID, NUT, KEPT),
    "a literal": (Item | Literal[False], Paid | Literal[False], PAID, False, False),
    "in a new union": (Item, Paid | Stop, PAID, NUT, KEPT),
    "another member": (Item | Stop, Paid | Stop, PAID, Stop(1), Stop(1)),
    "by key": (dict[int, Item], dict[int, Paid], {1: PAID, 2: PAID}, {1: NUT, 3: NUT}, {1: KEPT, 3: Paid("nut", 1)}),
    "by position": (tuple[int, Item], tuple[int, Paid], (1, PAID), (2, NUT), (2, KEPT)),
    "a longer list": (list[Item], list[Paid], [PAID], [NUT, BOLT], [Paid("nut", 1), PAID]),
    "a shorter list": (list[Item], list[Paid], [PAID, KEPT], [NUT], [KEPT]),
    "a list with defaults": (list[Item], list[Paid], [Paid("bolt", 7)], [NUT], [Paid("nut", 1)]),
    "a row": (Row, LongerRow, LongerRow(1, 2), Row(3), LongerRow(3, 2)),
    "extra keys": (Item, Open, Open(name="a", count=1, more=2), NUT, Open(name="nut", count=1, more=2)),
    "a default that is left out": (Sparse, Paid, PAID, Sparse("nut", 1), Paid("nut", 1)),
    "without a type": (Any, Paid, PAID, {"name": "nut", "count": 1}, Paid("nut", 1)),
}


@pytest.mark.parametrize("case", OVERWRITES)
def test_e7_an_overwrite_keeps_the_fields_that_its_writer_does_not_know(case):
    old, new, stored, written, expected = OVERWRITES[case]
    builds = Builds(old, new).put(1, stored).put(0, written).put(0, written)
    assert (builds.get(0), builds.get(1)) == (written, expected)


@pytest.mark.parametrize(
    ("old", "new", "stored", "written"),
    [
        (list[Item], list[Paid], [PAID], [NUT]),
        (list[Item], list[Paid], [PAID, Paid("bolt", 7)], [BOLT]),
        (Item, migrated(record(name=str, amount=int), doubled), {"name": "a", "amount": 1}, NUT),
    ],
    ids=["an edited item", "one of two twins", "a later migration"],
)
def test_e7_an_ambiguous_overwrite_is_refused(old, new, stored, written):
    builds = Builds(old, new).put(1, stored)
    with pytest.raises(Misfit):
        builds.put(0, written)


class Post(msgspec.Struct):
    replies: list["Post"]


class LikedPost(msgspec.Struct):
    replies: list["LikedPost"]
    likes: int = 0


def test_e7_a_deep_tree_is_merged_in_one_pass():
    thread = LikedPost([], 1)
    for _ in range(45):
        thread = LikedPost([thread], 1)
    builds = Builds(Post, LikedPost).put(1, thread)
    assert builds.put(0, builds.get(0)).get(1) == thread


def test_a_tag_does_not_grow_with_the_releases():
    later = [record(name=str, count=int, **{f"f{n}": (int, 0) for n in range(count)}) for count in range(9)]
    builds = Builds(Paid, *later).put(0, PAID)
    for number, kind in enumerate(later, 1):
        builds.put(number, kind("nut", 1))
    assert (split_prefix(builds.stored)[0], builds.get(0)) == ((9, 0), KEPT)


def test_a_former_build_reads_what_fits_of_a_wider_type():
    small, large = enum.Enum("Size", "S"), enum.Enum("Size", "S L")
    builds = Builds(tuple[int, small], tuple[float | None, large])
    assert builds.put(1, (2.0, large.S)).get(0) == (2, small.S)
    for value in (2.5, large.S), (None, large.S), (2.0, large.L):
        with pytest.raises(Misfit):
            builds.put(1, value).get(0)


@pytest.mark.parametrize(
    ("hint", "stored", "equal", "other"),
    [
        (float, 1, 1.0, 2),
        (decimal.Decimal, decimal.Decimal("1.0"), decimal.Decimal("1.00"), decimal.Decimal(2)),
        (dict[int, int], {1: 1, 2: 2}, {2: 2, 1: 1}, {1: 1}),
        (datetime.datetime, *(datetime.datetime.fromisoformat(f"2027-01-01T{it}") for it in ("09+09", "00Z", "09Z"))),
    ],
)
def test_equal_values_may_have_other_bytes(hint, stored, equal, other):
    builds = Builds(hint).put(0, stored)
    assert [builds.history.equals(builds.stored, builds.encode(0, it)) for it in (equal, other)] == [True, False]
