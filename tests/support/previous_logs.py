"""Lets a new log behave as one that an earlier release has written."""

from unittest import mock

from aioraft.objects._evolution._rollout._registrar import Registrar
from aioraft.objects._evolution._rollout._shared_registry_state import NodeRegistries, Permission
from aioraft.objects._replica_context import ObjectContext


def founded_before_the_registry(*, is_so=True):
    """Inside this context, the objects of a new cluster stay outside of the registry until `aioraft switch`."""

    def permission(registries):
        return Permission.NEEDS_SWITCH if is_so and not registries.is_any_in_use else Permission.GRANTED

    return mock.patch.object(NodeRegistries, "permission", permission)


def keep_gates_closed(monkeypatch, is_held=lambda: True, *, member=9):
    """Rule R2: while `is_held()`, commands do what they did in format 6, and `member` lacks those of format 7."""
    open_gates_for, nodes_below = Registrar.open_gates_for, ObjectContext.nodes_below

    def request_unless_held(registrar, method):
        return not is_held() and open_gates_for(registrar, method)

    def below(site, level):
        return [member] if is_held() and level > 6 else nodes_below(site, level)

    monkeypatch.setattr(Registrar, "open_gates_for", request_unless_held)
    monkeypatch.setattr(ObjectContext, "nodes_below", below)
