"""A model in a custom object's field keeps its `model_fields_set` at a restore, so that all replicas agree on it."""

import dataclasses
import functools
from typing import Any

import msgspec
import pydantic
import pytest

import aioraft
from aioraft._binding._wire._entries import OBJECT
from aioraft.objects import Objects
from aioraft.objects._evolution._custom_classes._initial_fields import InitialFields
from aioraft.testing import Cluster

GIVEN = [{"city": "Bonn"}, {"city": None}, {}, {"city": "Ulm", "street": None}]


def address(*more_fields):
    return pydantic.create_model("Address", **dict.fromkeys(("city", "street", *more_fields), (str | None, None)))


def drafts_of(kind):
    class Drafts(aioraft.Replicated):
        pending: list[kind]
        approved: dict[str, str | None]

        @aioraft.command
        def add(self, patch: kind) -> None:
            self.pending.append(patch)

        @aioraft.command
        def approve(self) -> None:
            self.approved |= self.pending.pop(0).model_dump(exclude_unset=True)

        @aioraft.query
        def current(self) -> dict[str, str | None]:
            return self.approved

    return Drafts


def snapshot_of(model, more=(), **entry):
    drafts = drafts_of(model)()
    machine = Objects({"it": drafts})
    for index, given in enumerate(GIVEN, 1):
        machine.apply(aioraft.Entry(index, 1, type(drafts).add.encode("it", model(**given)), kind=OBJECT, **entry))
    drafts.pending.extend(more)
    return [*machine.snapshot()]


def restored(snapshot, kind):
    Objects({"it": (target := kind())}).restore(iter(snapshot))
    return target.pending


def given_in(models):
    return [it.model_dump(exclude_unset=True) for it in models]


@pytest.mark.parametrize("change", ["none", "new field", "migration"])
def test_a_restore_keeps_it(change):
    later = address("floor") if change != "none" else address()
    if change == "migration":
        aioraft.migration(later, version=2)(lambda old: old)
    assert given_in(restored(snapshot_of(address()), drafts_of(later))) == GIVEN


@pytest.mark.parametrize("more_fields", [(), ("floor",)], ids=["same build", "new field"])
def test_a_restore_keeps_it_beside_subclasses(more_fields):
    old, new = address(), address(*more_fields)
    old_sub, new_sub = (pydantic.create_model("Box", __base__=it, number=(int, 0)) for it in (old, new))
    found = restored(snapshot_of(old, [old_sub(number=5)]), drafts_of(new))
    assert (given_in(found), type(found[-1])) == ([*GIVEN, {"number": 5}], new_sub)


@pytest.mark.parametrize("kind", [Any, dict[str, Any]], ids=str)
def test_a_field_that_has_become_untyped_has_only_the_models_fields(kind):
    later = drafts_of(kind)
    assert restored(snapshot_of(address()), later) == [{"city": None, "street": None} | it for it in GIVEN]


@pytest.mark.parametrize(
    "make",
    [dataclasses.make_dataclass, functools.partial(msgspec.defstruct, forbid_unknown_fields=True)],
    ids=["dataclass", "strict Struct"],
)
def test_a_model_can_become_another_kind_of_record(make):
    plain = make("Address", [("city", str | None, None), ("street", str | None, None)])
    assert restored(snapshot_of(address()), drafts_of(plain)) == [plain(**it) for it in GIVEN]


def test_a_migration_of_the_class_gets_only_the_models_fields():
    later, seen = drafts_of(address()), []
    aioraft.migration(later, version=2)(lambda fields: seen.append(fields["pending"]) or fields)
    restored(snapshot_of(address()), later)
    assert seen[0] == [{"city": None, "street": None} | it for it in GIVEN]


def test_it_outlasts_the_adoption_of_another_fields_initial_value():
    model = address()
    initial = InitialFields({"it": (drafts := drafts_of(model)())})
    drafts.pending.extend(model(**it) for it in GIVEN)
    initial.receive({"it": {"approved": msgspec.msgpack.encode({"city": "Kiel"})}}, {})
    assert (drafts.approved, given_in(drafts.pending)) == ({"city": "Kiel"}, GIVEN)


def test_a_snapshot_that_the_previous_release_may_read_lacks_it():
    assert b"_unset" not in b"".join(snapshot_of(address(), _level=0))


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_restarted_replica_applies_a_kept_patch_as_the_others_do(tmp_path):
    model = address()
    kind = drafts_of(model)
    async with Cluster(3, objects={"it": kind()}, data_dir=tmp_path) as cluster:
        drafts = kind.on(cluster.nodes[0], "it")
        await drafts.add(model(city="Bonn", street="Markt"))
        await drafts.add(model(street="Ring"))
        await cluster.nodes[2].read_barrier()
        await cluster.nodes[2].snapshot()
        await cluster.restart(3)
        await drafts.approve()
        await drafts.approve()
        for node in cluster.nodes:
            assert await kind.on(node, "it").current() == {"city": "Bonn", "street": "Ring"}
