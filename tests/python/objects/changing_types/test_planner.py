"""What a node proposes next: one row for each situation."""

import dataclasses

import pytest

from aioraft.objects import Dict, Map, Queue
from aioraft.objects._evolution._registry._declarations import declaration_of
from aioraft.objects._evolution._registry._object_states import ObjectState
from aioraft.objects._evolution._registry._registered_object import RegisteredObject, revision_of
from aioraft.objects._evolution._rollout._planner import Member, Release, Situation, next_proposals
from aioraft.objects._wire._registry import Limits, Registration, TypeGate
from tests.support.records import OwnDict, added, record, removed

pytestmark = pytest.mark.unit

Noted = record("Order", code=int, note=(str, ""))
Paid = record("Order", code=int, note=(str, ""), paid=(bool, False))
Declared = added(record("Order", code=int, note=(str, ""), paid=(bool, False)), paid=True)
Gone = removed(record("Order", code=int), "note")

FIELDS, ANNOUNCED_AT = {"": b"\xc0"}, 7
SMALL, LARGE = Limits(10, 0), Limits(50, 0)


def declaration(kind):
    return declaration_of(kind()._schema())


def member(node, kind, **more):
    """A member that declares the object as this ready-made class."""
    return Member(node, fingerprint=declaration(kind).fingerprint, **more)


def with_own_class(node, **more):
    return Member(node, **more)


def silent(node, **more):
    return Member(node, has_announced=False, declares_object=False, **more)


def outside(state, *members, **more):
    path = [declaration(Dict[Noted])]
    return Situation("it", state, None, lambda: members, path, FIELDS, last_announced_at=ANNOUNCED_AT, **more)


def inside(local, history, *members, state=ObjectState.REGISTERED, is_gate_open=False, removing=(), **more):
    """This build has the class `local`, and the object has had the classes in `history`, of which the last is current."""
    first, cache_limits = declaration(history[0]), more.pop("cache_limits", Limits(0, 0))
    revisions = [
        revision_of(declaration(kind), max(0, number - 1), is_gate_open=is_gate_open)
        for number, kind in enumerate(history)
    ]
    registered = RegisteredObject(first.kind, first.keys, revisions, len(revisions) - 1, local())
    registered.update(registered.history, removing)
    registered.set_limits(cache_limits)
    path = [*filter(None, [registered.local_declaration])]
    return Situation("it", state, registered, lambda: members, path, FIELDS, last_announced_at=ANNOUNCED_AT, **more)


def register(kind, fields=FIELDS, **more):
    return Registration("it", [declaration(kind)], fields, **more)


def gate(*member_revisions):
    return TypeGate("it", member_revisions, ANNOUNCED_AT)


AWAITED, LEAVING = ObjectState.AWAITED, {"state": ObjectState.LEAVING}
OLD, NEW, REMOVING = Dict[Noted], Dict[Paid], Dict[Gone]

CASES = {
    # Outside of the registry
    "a new object is registered": (outside(AWAITED), [register(OLD)]),
    "not while the cluster may go back": (outside(AWAITED, may_use_registry=False), []),
    "the first entry waits for every voter": (outside(AWAITED, silent(2), is_registry_in_use=False), []),
    "but for no absent learner": (
        outside(AWAITED, silent(2, is_serving=False), is_registry_in_use=False),
        [register(OLD)],
    ),
    "later entries wait for nobody": (outside(AWAITED, silent(2)), [register(OLD)]),
    "a new cache gets the widest limits": (
        outside(AWAITED, member(2, OLD, limits=LARGE), limits=SMALL),
        [register(OLD, limits=LARGE)],
    ),
    "a dropped name is released": (outside(ObjectState.DROPPED), [Release("it")]),
    "an own class needs nothing": (outside(ObjectState.CUSTOM_CLASS), []),
    "an unswitched object waits for its switch": (outside(ObjectState.UNSWITCHED), []),
    # Shapes and defaults
    "a restart needs nothing": (inside(OLD, [OLD]), []),
    "a new shape is registered": (inside(NEW, [OLD]), [register(NEW)]),
    "a refused or untried one is not": (inside(NEW, [OLD], is_accepted=False), []),
    "a rollback needs nothing": (inside(OLD, [OLD, NEW]), []),
    "new defaults are recorded": (inside(NEW, [OLD, NEW], are_defaults_recorded=False), [register(NEW)]),
    # The type gate
    "a declaration opens the gate before its shape": (inside(Dict[Declared], [OLD]), [gate()]),
    "and is registered behind it": (inside(Dict[Declared], [OLD], is_gate_open=True), [register(Dict[Declared])]),
    "one that format 6 has registered opens it too": (inside(OLD, [OLD, Dict[Declared]]), [gate()]),
    "a removal waits for the last member": (
        inside(REMOVING, [OLD, REMOVING], member(1, REMOVING), member(2, OLD), is_gate_open=True),
        [],
    ),
    "also for an absent learner": (
        inside(REMOVING, [OLD, REMOVING], member(1, REMOVING), member(2, OLD, is_serving=False), is_gate_open=True),
        [],
    ),
    "and for a voter that has not announced its build": (
        inside(REMOVING, [OLD, REMOVING], member(1, REMOVING), silent(2), is_gate_open=True),
        [],
    ),
    "but not for a member without the object": (
        inside(REMOVING, [OLD, REMOVING], member(1, REMOVING), Member(2, declares_object=False), is_gate_open=True),
        [gate(1)],
    ),
    "a removal is recorded once": (
        inside(REMOVING, [OLD, REMOVING], member(1, REMOVING), is_gate_open=True, removing=(1,)),
        [],
    ),
    "a queue overwrites nothing, and so drops nothing": (
        inside(Queue[Gone], [Queue[Noted], Queue[Gone]], member(1, Queue[Gone]), is_gate_open=True),
        [],
    ),
    # Limits
    "limits stay wide for the last member": (
        inside(OLD, [OLD], member(2, OLD, limits=LARGE), limits=SMALL, cache_limits=LARGE),
        [],
    ),
    "and are narrowed after it": (
        inside(OLD, [OLD], member(2, OLD, limits=SMALL), limits=SMALL, cache_limits=LARGE),
        [register(OLD, None, limits=SMALL, last_announced_at=ANNOUNCED_AT)],
    ),
    # Leaving the registry
    "an own class waits for the last member": (inside(OwnDict[Noted], [OLD], member(2, OLD), **LEAVING), []),
    "also for one without the object": (inside(OwnDict[Noted], [OLD], Member(2, declares_object=False), **LEAVING), []),
    "and then gets the object": (inside(OwnDict[Noted], [OLD], with_own_class(2), **LEAVING), [Release("it")]),
    "an absent learner does not hold it up": (
        inside(OwnDict[Noted], [OLD], member(2, OLD, is_serving=False), **LEAVING),
        [Release("it")],
    ),
    "a refused class never gets it": (
        inside(OwnDict[Noted], [OLD], with_own_class(2), is_accepted=False, **LEAVING),
        [],
    ),
    "other keys need no shape before it": (
        inside(Map[float, Noted], [Map[int, Noted]], member(2, Map[float, Noted]), **LEAVING),
        [Release("it")],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_what_a_node_proposes(case):
    situation, expected = CASES[case]
    found = next_proposals(situation)
    assert [(type(it), it) for it in found] == [(type(it), it) for it in expected]


def test_a_restart_does_not_ask_for_the_members():
    """That reads the core's status, which thousands of groups must not each do."""
    assert next_proposals(dataclasses.replace(inside(OLD, [OLD]), members=pytest.fail)) == []
