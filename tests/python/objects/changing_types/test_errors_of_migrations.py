"""A migration that raises for a stored value refuses a new build. One that only rejects removed fields does not."""

import decimal
import re

import msgspec
import pydantic
import pytest

import aioraft
from aioraft._binding._codec._schemas import schema_of
from aioraft._binding._codec._values import decoder
from aioraft.objects import Dict, List, Map, Queue
from aioraft.objects._evolution._convert._migration_on_read import DryRunMigrating
from aioraft.objects._evolution._convert._translation import Misfit
from tests.support.records import migrated, record, removed
from tests.support.services import played
from tests.support.type_changes import Builds, converted

Address = record("Address", street=str, phone_home=str | None, phone_work=str | None)
Short = record("Address", street=str)
Person = record("Person", address=Address)
GOOD, BAD, EMPTY = (Person(Address("High Street", "123", it)) for it in ("456", "n/a", None))

Strict = pydantic.create_model("Address", __config__=pydantic.ConfigDict(extra="forbid"), street=(str, ...))
Struct = msgspec.defstruct("Address", [("street", str)], forbid_unknown_fields=True)
Phones = pydantic.create_model("Phones", numbers=(list[int], ...))


def person(function, address=Short):
    """The next build: `function` gets the stored address, and returns the phone numbers."""

    def migration(old):
        return {"address": {"street": old["address"]["street"]}, "phones": function(old["address"])}

    return migrated(record("Person", address=address, phones=list[int]), migration)


def by_prefix(address):
    return [int(value) for key, value in address.items() if key.startswith("phone_")]


def checked(address):
    for key in address:
        if key.startswith("phone_") and not str(address[key]).isdigit():
            raise ValueError(f"{key} is no number")
    return by_prefix(address)


def number(value):
    if not isinstance(value, str) or not value.isdigit():
        raise ValueError("bad phone")
    return int(value)


USING = {
    "a constant message": lambda it: [number(it[key]) for key in it if key != "street"],
    "a pattern": lambda it: [int(re.match("[0-9]+", it[key]).group()) for key in it if key != "street"],
    "a decimal": lambda it: [int(decimal.Decimal(it[key])) for key in it if key != "street"],
    "a loop over some names": by_prefix,
    "a loop over all others": lambda it: [int(it[key]) for key in it if key != "street"],
    "its own check": checked,
    "a validator": lambda it: Phones(numbers=[value for key, value in it.items() if key != "street"]).numbers,
    "a copy": lambda it: [int(dict(it).get("phone_work", 0))],
}
REJECTING = {
    "keywords": lambda it: Short(**it) and [],
    "positions": lambda it: Short(*it.values()) and [],
    "cleaned values": lambda it: Short(**{key: value.strip() for key, value in it.items() if value}) and [],
    "a model": lambda it: Strict.model_validate(it) and [],
    "a struct": lambda it: msgspec.convert(dict(it), Struct) and [],
    "its own check": lambda it: [] if it.keys() == {"street"} else 1 / 0,
    "after reading one by its name": lambda it: [int(it["phone_home"]), Short(**it)][:1],
}


def tried(value, kind):
    builds = Builds(Person, kind).put(0, value)
    return decoder(kind)(builds.history.migrating((0,), 1, schema_of(kind), kind=DryRunMigrating).of(builds.stored))


@pytest.mark.parametrize("value", [BAD, EMPTY])
@pytest.mark.parametrize("function", USING)
def test_a_trial_fails_at_a_value_for_which_the_function_raises(function, value):
    kind = person(USING[function])
    assert 456 in tried(GOOD, kind).phones
    with pytest.raises(Misfit, match=r"failed with \w+ in line"):
        tried(value, kind)


@pytest.mark.parametrize("value", [GOOD, BAD, EMPTY])
@pytest.mark.parametrize("function", REJECTING)
def test_a_function_that_merely_rejects_removed_fields_passes(function, value, caplog):
    kind = person(REJECTING[function])
    assert tried(value, kind) == Builds(Person, kind).put(0, value).get(1)
    assert not caplog.text


def test_a_function_that_uses_the_fields_and_then_rejects_them_would_lose_all():
    with pytest.raises(Misfit, match="TypeError"):
        tried(GOOD, person(lambda it: [by_prefix(it), Short(**it)][0]))


def test_an_accepted_build_converts_as_before_and_warns_once(caplog):
    def numbers(address):
        return by_prefix(address)

    kind = migrated(
        record("Customer", address=Short, phones=list[int]), lambda old: {**old, "phones": numbers(old["address"])}
    )
    builds = Builds(record("Customer", address=Address), kind)
    assert [builds.put(0, builds.hints[0](BAD.address)).get(1).phones for _ in range(2)] == [[], []]
    assert caplog.text.count("was run again without") == 1
    assert "n/a" not in caplog.text


def test_so_does_an_own_class(caplog):
    assert (
        converted(BAD, person(by_prefix, removed(record("Address", street=str), "phone_home", "phone_work"))).phones
        == []
    )
    assert "was run again without" in caplog.text


@pytest.mark.slow
@played(2)
async def test_the_new_build_is_refused_with_the_key_until_that_value_is_corrected(service):
    await (await service.deploy(Dict[Person])).update({"good": GOOD, "bad": BAD})
    with pytest.raises(aioraft.FatalError, match=r"ValueError in line.*'bad'") as refused:
        await service.deploy(Dict[person(by_prefix)], 0)
    assert "n/a" not in str(refused.value)
    await (await service.deploy(Dict[Person], 0)).put("bad", GOOD)
    assert (await (await service.deploy(Dict[person(by_prefix)])).get("bad")).phones == [123, 456]


@pytest.mark.slow
@played(1)
async def test_a_group_refuses_its_commands(service):
    service.in_group = True
    await (await service.deploy(Dict[Person])).put("bad", BAD)
    with pytest.raises(aioraft.RaftError, match="'bad'"):
        await (await service.deploy(Dict[person(by_prefix)])).delete("other")


async def fill_list(people):
    await people.extend([GOOD, GOOD, BAD])
    await people.pop(0)
    return "position 1"


async def fill_map(people):
    await people.put(7, BAD)
    return "key 7"


async def fill_queue(people):
    return f"job '{await people.submit(BAD)}'"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "fill"),
    [(List.__class_getitem__, fill_list), (lambda it: Map[int, it], fill_map), (Queue.__class_getitem__, fill_queue)],
)
@played(1)
async def test_other_objects_name_the_value_as_the_application_does(service, kind, fill):
    place = await fill(await service.deploy(kind(Person)))
    with pytest.raises(aioraft.FatalError, match=f"{place}$"):
        await service.deploy(kind(person(by_prefix)))
