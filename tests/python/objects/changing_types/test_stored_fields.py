"""A migration sees all that is stored, whatever other releases do to the inner types."""

import dataclasses

import msgspec
import pytest

import aioraft
from aioraft.objects._evolution._convert._translation import Misfit
from tests.support.records import BOLT, Item, doubled, migrated, record, removed, renamed
from tests.support.type_changes import Builds, converted

pytestmark = pytest.mark.unit

Address, Short = record("Address", city=str, phone=(str, "none")), record("Address", city=str)
Other, HOME = record("Other", n=int), Address("x", "123")


def customer(address, *functions):
    more = {"phone": (str, "")} if functions else {}
    return migrated(record("Customer", address=address, **more), *functions)


def read(address, *builds):
    return Builds(*builds).put(0, builds[0](address)).get(len(builds) - 1)


MOVES = {
    "get": lambda old: {**old, "phone": old["address"].get("phone", "")},
    "pop": lambda old: {**old, "phone": old["address"].pop("phone")},
    "in": lambda old: {**old, "phone": old["address"]["phone"]} if "phone" in old["address"] else old,
    "copy": lambda old: {**old, **old["address"]},
    "get from a copy": lambda old: {**old, "phone": dict(old["address"]).get("phone", "unknown")},
    "pop from a copy": lambda old: {**old, "phone": dict(old["address"]).pop("phone")},
}
LATER = {
    "removed": Short,
    "in a union": Short | Other,
    "renamed": renamed(record("Address", city=str, tel=(str, "")), phone="tel"),
    "migrated": migrated(record("Address", town=str), lambda old: {"town": old["city"]}),
    "strict": msgspec.defstruct("Address", [("city", str)], forbid_unknown_fields=True),
}


@pytest.mark.parametrize("earlier", [(), (dict,)])
@pytest.mark.parametrize("move", MOVES)
@pytest.mark.parametrize("later", LATER)
def test_a_migration_moves_a_nested_field(later, move, earlier):
    before = customer(Address), customer(Address, *earlier)
    last = customer(LATER[later], *earlier, MOVES[move])
    assert read(HOME, *before, last).phone == "123"
    assert read(HOME, *before, customer(Address, *earlier, MOVES[move]), last).phone == "123"
    assert read(HOME, before[0], last).phone == "123"


@pytest.mark.parametrize("earlier", [(), (dict,)])
@pytest.mark.parametrize("move", MOVES)
@pytest.mark.parametrize("later", [Short, removed(record("Address", city=str), "phone"), LATER["migrated"]])
def test_so_it_does_in_an_own_class(later, move, earlier):
    assert converted(customer(Address)(HOME), customer(later, *earlier, MOVES[move])).phone == "123"


@pytest.mark.parametrize("earlier", [(), (dict,)])
def test_an_own_class_finds_what_an_inner_migration_has_replaced_only_by_name(earlier):
    def after(function):
        return converted(customer(Address)(HOME), customer(LATER["migrated"], *earlier, function))

    assert [after(MOVES[it]).phone for it in ("get", "pop", "in")] == ["123"] * 3
    assert after(lambda old: {**old, "phone": " ".join(old["address"])}).phone == "town"
    assert after(lambda old: {"address": {key: 2 * it for key, it in old["address"].items()}}).address.town == "xx"


def test_an_own_class_takes_back_a_removed_field_that_its_migration_passes_on():
    strict = removed(msgspec.defstruct("Address", [("city", str)], forbid_unknown_fields=True), "phone")
    assert converted(customer(Address)(HOME), customer(strict, MOVES["get"])).address == strict("x")


def test_it_sees_the_items_of_a_list_and_the_defaults_of_values_older_than_the_field():
    last = customer(list[Short], lambda old: {**old, "phone": old["address"][1]["phone"]})
    assert read([Address("y"), HOME], customer(list[Address]), last).phone == "123"
    assert read([Short("x")] * 2, customer(list[Short]), customer(list[Address]), last).phone == "none"


def test_a_field_that_was_removed_earlier_is_found_by_name_and_is_not_listed():
    before = customer(Address), customer(Short)
    assert read(HOME, *before, customer(Short, dict, MOVES["get"])).phone == "123"
    assert read(HOME, *before, customer(Short, lambda old: {**old, "phone": "".join(old["address"])})).phone == "city"


@pytest.mark.parametrize(("later", "listed"), [("renamed", "city=x tel=123"), ("migrated", "town=x")])
def test_a_loop_over_an_inner_record_meets_each_value_once(later, listed):
    last = customer(LATER[later], lambda old: {**old, "phone": " ".join(map("=".join, old["address"].items()))})
    assert read(HOME, customer(Address), last).phone == listed


def test_an_edit_in_place_follows_a_rename_and_is_refused_for_a_replaced_field():
    def append(old):
        old["address"]["phones"].append("2")
        return old

    first, later = record("Address", phones=list[str]), renamed(record("Address", tels=list[str]), phones="tels")
    assert read(first(["1"]), customer(first), customer(later, append)).address == later(["1", "2"])
    with pytest.raises(Misfit, match="new field"):
        read(first(["1"]), customer(first), customer(migrated(record("Address"), lambda old: {}), append))


def test_an_item_never_gets_the_removed_field_of_another():
    def first_phone(old):
        return {**old, "phone": old["address"][0].get("phone", "")}

    last = customer(list[Short], lambda old: {"address": old["address"][::-1]}, first_phone)
    assert read([HOME, Address("y")], customer(list[Address]), customer(list[Short]), last).phone != "123"


def test_a_function_may_take_only_todays_fields():
    last = customer(Short, lambda old: {"address": Short(**old["address"])})
    assert read(HOME, customer(Address), last).address == Short("x")


def test_a_moved_record_is_migrated_once():
    inner, box = migrated(record(name=str, amount=int), doubled), record("Address", city=str, item=Item)
    last = migrated(record("Customer", address=Short, item=inner), MOVES["copy"])
    assert read(box("x", BOLT), customer(box), last).item == inner("bolt", 14)


@pytest.mark.parametrize("key", ["phone", "tel"])
def test_an_edit_of_a_renamed_field_counts_under_either_name(key):
    for edit in lambda it: {**it, key: f"+{it[key]}"}, lambda it: {"city": "x", key: f"+{it[key]}"}:
        last = customer(LATER["renamed"], lambda old, edit=edit: {"address": edit(old["address"])}, MOVES["get"])
        found = read(HOME, customer(Address), last)
        assert found.address.tel == "+123"


def test_an_edit_of_a_field_that_an_inner_migration_has_replaced_is_not_lost_silently():
    last = customer(LATER["migrated"], lambda old: {"address": {**old["address"], "city": "y"}})
    with pytest.raises(Misfit, match="new field"):
        read(HOME, customer(Address), last)


def subclass(base):
    return dataclasses.make_dataclass("Gift", [("note", str, "")], bases=(base,), frozen=True)


def test_a_subclass_gets_the_migrations_of_its_base_and_keeps_its_fields():
    base = migrated(record(name=str, amount=int), lambda old: base(**doubled(old)))
    first, plain, own = subclass(Item), subclass(base), subclass(base)
    aioraft.migration(own, version=3)(lambda old: {**old, "note": old["note"].upper()})
    builds = Builds(first | Item, plain | base, own | base).put(0, first("bolt", 7, "a"))
    assert (builds.get(1), builds.get(2)) == (plain("bolt", 14, "a"), own("bolt", 14, "A"))


def test_so_it_does_as_the_value_of_an_own_class():
    base = migrated(record(name=str, amount=int), lambda old: base(**doubled(old)))
    last = subclass(base)
    assert converted(subclass(Item)("bolt", 7, "a"), last) == last("bolt", 14, "a")


def test_a_subclass_with_the_same_version_is_told_how_to_get_it(caplog):
    base = migrated(record(name=str, amount=int), doubled)
    first, both = subclass(Item), migrated(subclass(base), dict, doubled)
    assert Builds(first, both).put(0, first("bolt", 7, "a")).get(1) == both("bolt", 14, "a")
    assert not caplog.text
    Builds(migrated(subclass(base), dict))
    assert "migration(Gift, version=3)" in caplog.text
