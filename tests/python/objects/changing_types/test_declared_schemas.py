"""`aioraft.added` and `aioraft.removed` for single values, in each kind of class and in each place of a type."""

import collections
import dataclasses
import functools

import msgspec
import pydantic
import pytest

import aioraft
from aioraft._binding._codec._schemas import schema_of
from aioraft._binding._codec._values import writer
from aioraft.objects._evolution._convert._schema_history import SchemaHistory
from aioraft.objects._evolution._convert._stored_results import packed_schema_of, parcel_of_declared, result_decoder
from aioraft.objects._evolution._describe._encoding import describe, with_gate
from aioraft.objects._evolution._describe._migrations import TypeChanged
from tests.support.records import added, migrated, record, removed, renamed
from tests.support.type_changes import Builds, converted

pytestmark = pytest.mark.unit


class Mended(Builds):
    def __init__(self, *hints):
        super().__init__(*hints)
        self.history = SchemaHistory(
            tuple(it._replace(description=with_gate(it.description, is_open=True)) for it in self.history.revisions)
        )

    def put(self, build, value, members=()):
        written = self.encode(build, value)
        self.stored = self.history.merge(self.stored, written, members, keeps_defaults=True) if self.stored else written
        return self


def struct(fields, **options):
    return msgspec.defstruct("Item", [(name, *it) for name, it in fields.items()], **options)


STYLES = {
    "dataclass": lambda fields: record(**fields),
    "with a hook": lambda fields: type("Item", (record(**fields),), {"__post_init__": lambda _: None}),
    "model": lambda fields: pydantic.create_model("Item", **fields),
    "open model": lambda fields: pydantic.create_model("Item", __config__={"extra": "allow"}, **fields),
    "struct": functools.partial(struct, forbid_unknown_fields=True),
    "sparse struct": functools.partial(struct, omit_defaults=True),
    "row": functools.partial(struct, array_like=True),
}


@pytest.fixture(params=STYLES)
def make(request):
    return lambda **defaults: STYLES[request.param]({name: (type(it), it) for name, it in {"n": 0, **defaults}.items()})


def nested(*hints):
    return Mended(*(dict[str, list[it | None]] for it in hints))


def within(item):
    return {"a": [None, item]}


def test_older_values_read_as_declared_and_written_ones_as_written(make):
    first, wrong, last, later = make(), make(level=9), added(make(level=2), level=1), make(level=3, more=0)
    builds = nested(first, wrong, last, later).put(0, within(first()))
    assert [builds.get(2), builds.get(3)] == [within(last(level=1)), within(later(level=1))]
    for number, kind in (1, wrong), (2, last):
        seen = builds.put(number, within(kind())).get(0)
        assert builds.put(0, seen).get(2) == within(last(level=kind().level))
    assert converted(first(), last).level == 1


def test_a_removed_field_is_dropped_by_any_writer_once_all_members_declare_it(make):
    client, old, new = make(), make(note=""), removed(make(), "note")
    for writing, kind in (2, new), (0, client):
        builds = nested(client, old, new).put(1, within(old(note="gift")))
        assert builds.get(2) == within(new())
        assert builds.put(2, within(new()), (1, 2)).get(1) == within(old(note="gift"))
        assert builds.put(writing, within(kind(n=1)), (2,)).get(1) == within(old(n=1))
    assert converted(old(note="gift"), new) == new()


@pytest.mark.parametrize("way", ["at once", "later", "without the lines", "by a rename"])
def test_two_fields_with_one_name_keep_their_own_values(make, way):
    old, new = make(cents=0, price=""), make(price=0) if way == "by a rename" else make(cents=0, price=0)
    between = [removed(make(cents=0), "price")] if way in ("later", "without the lines") else []
    if way != "without the lines":
        renamed(new, cents="price") if way == "by a rename" else added(removed(new, "price"), price=0)
    builds, last = Mended(old, *between, new).put(0, old(price="5 euros")), len(between) + 1
    assert builds.get(last) == new()
    for price in 1, 2:
        assert (seen := builds.put(last, new(price=price)).get(0)).price == "5 euros"
        assert builds.put(0, seen).get(last) == new(price=price)


def test_a_removal_follows_a_rename_and_may_be_declared_late():
    first, second = record(n=int, memo=(str, "")), renamed(record(n=int, note=(str, "")), memo="note")
    builds = Mended(first, second, record(n=int), last := removed(record(n=int), "note"))
    assert builds.put(0, first(1, "gift")).put(3, last(1), (3,)).get(0) == first(1)


def test_a_removal_concerns_only_its_own_class():
    old, gone, other = record(n=int, note=(str, "")), removed(record(n=int), "note"), record(n=int)
    builds = Mended(tuple[old, old], tuple[gone, other]).put(0, (old(1, "a"), old(1, "b")))
    assert builds.put(1, (gone(2), other(2)), (1,)).get(0)[1] == old(2, "b")


@pytest.mark.parametrize("is_backup", [False, True])
def test_a_migration_does_not_pass_a_removed_field_on_to_its_name(is_backup):
    first, second, last = (record(n=int, note=(str, "")) for _ in range(3))
    for it in second, added(removed(last, "note"), note=""):
        migrated(it, lambda old: {**old, "n": 2})
    builds = Mended(first, last) if is_backup else Mended(first, second, last)
    assert builds.put(0, first(1, "gift")).get(len(builds.hints) - 1) == last(2)


def test_kept_results_follow_the_declarations():
    old, new = record(note=str), added(removed(record(level=(int, 2), more=(int, 0)), "note"), level=1)
    for kept in (bare := writer(old)(old("a"))), parcel_of_declared(bare, packed_schema_of(old)):
        assert result_decoder(new)(kept) == new(1)


def test_a_row_of_an_own_class_does_not_give_a_removed_fields_place_to_another():
    old, new = (collections.namedtuple("Row", it, defaults=[0]) for it in ("n note", "n age"))
    with pytest.raises(TypeChanged, match="position"):
        converted(old(1, 2), removed(new, "note"))


def test_a_subclass_has_the_declarations_of_its_base_but_keeps_a_field_that_has_moved_to_it():
    old, base = record(note=str, fax=str), added(removed(record(level=int), "note", "fax"), level=1)
    new = dataclasses.make_dataclass("Item", [("note", str)], bases=(base,), frozen=True)
    assert Mended(old, new).put(0, old("gift", "1")).get(1) == new(1, "gift")


@pytest.mark.parametrize(
    ("declare", "says"),
    [
        (lambda _: added(int, n=1), "class with fields"),
        (lambda it: added(it, m=1), "must be a field"),
        (lambda it: added(added(it, n=1), n=2), "once"),
        (lambda it: added(it, n="1"), "does not fit"),
        (lambda it: added(it, token=pydantic.SecretStr("hunter2")), "secret"),
        (lambda it: removed(it, "n"), "still a field"),
        (lambda it: removed(added(it, n=1), "n"), "still a field"),
        (lambda it: removed(it, ["a"]), "string"),
        (lambda it: removed(schema_of(it).cls, "a"), "already"),
    ],
)
def test_a_wrong_declaration_is_refused(declare, says):
    with pytest.raises(aioraft.ConfigError, match=says):
        describe(schema_of(declare(record(n=int, token=pydantic.SecretStr))))


def test_a_declaration_corrects_a_default_from_before_a_migration():
    plain, wrong = record(n=int), record(n=int, is_admin=(bool, True))
    right = migrated(added(record(n=int, is_admin=(bool, False)), is_admin=False), dict, dict)
    for between in [wrong], [migrated(record(n=int, is_admin=(bool, True)), dict)]:
        assert Mended(plain, *between, right).put(0, plain(1)).get(2) == right(1, False)
    assert Mended(plain, wrong, right).put(1, wrong(1)).get(2) == right(1, True)


def test_a_declaration_from_before_a_migration_is_converted_once():
    plain, euros = record(n=int), added(record(n=int, fee=int), fee=5)
    cents = migrated(added(record(n=int, fee=int), fee=500), lambda old: {**old, "fee": 100 * old["fee"]})
    assert Mended(plain, euros, cents).put(0, plain(1)).get(2) == cents(1, 500)


@pytest.mark.parametrize("default", [list, lambda: [1]])
def test_an_instance_from_a_migration_gets_the_declared_value_of_a_later_field(default):
    first, second = record(n=int), migrated(record(n=int), dict)
    last = added(record(n=int, roles=(list[int], default)), roles=[2])
    migrated(last, lambda old: last(1, [3]) if old["n"] else last(0))
    assert [Mended(first, second, last).put(0, first(it)).get(2).roles for it in (0, 1)] == [[2], [3]]


def test_an_instance_from_a_migration_keeps_a_stored_value_that_equals_the_default():
    first, last = record(is_odd=bool), added(record(is_odd=(bool, False)), is_odd=True)
    migrated(last, lambda old: last(**old))
    assert Mended(first, last).put(0, first(False)).get(1) == last(False)


def test_a_model_from_a_migration_keeps_a_default_that_was_given():
    first, last = record(n=int), added(pydantic.create_model("Item", a=(int, 0), b=(int, 0)), a=1, b=1)
    migrated(last, lambda old: last(a=0))
    assert Mended(first, last).put(0, first(2)).get(1) == last(a=0, b=1)


def moved_from_a_copy(old):
    inner = dict(old["inner"])
    return {"phone": inner.pop("phone"), "inner": inner}


@pytest.mark.parametrize("earlier", [(), (dict,)])
@pytest.mark.parametrize("move", [moved_from_a_copy, lambda old: {**old, "phone": old["inner"]["phone"]}])
def test_a_migration_keeps_seeing_a_nested_field_whose_name_is_used_again(move, earlier):
    first, gone = record(n=int, phone=str), removed(record(n=int), "phone")
    again = added(removed(record(n=int, phone=(str, "")), "phone"), phone="")
    before, between = record("Outer", inner=first), migrated(record("Outer", inner=first), *earlier)
    after = [migrated(record("Outer", inner=it, phone=str), *earlier, move) for it in (gone, again)]
    assert Mended(before, between, *after).put(0, before(first(1, "123"))).get(3) == after[1](again(1), "123")


def test_a_removal_from_an_open_model_needs_the_mend_since_the_field_would_read_as_an_extra():
    make = STYLES["open model"]
    assert Builds(make({"note": (str, "")}), removed(make({}), "note")).history.needs_open_gate
