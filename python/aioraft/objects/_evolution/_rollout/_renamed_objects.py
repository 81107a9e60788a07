"""`RenameCheck`: refuses a build whose new object looks like an old one under another name.

A new name in `objects=` moves no data, so a renamed `Counter` would issue its numbers again. An object is checked only
until it enters the registry, so a build that has run is not checked again (rule E8).
"""

from __future__ import annotations

from ..._replica_context import ObjectContext
from .._announcements import Announcements
from .._registry._object_states import ObjectState, has_data
from ._shared_registry_state import NodeRegistries


class RenameCheck:
    """Compares this build's new objects with the registered ones that it no longer declares, in one log."""

    def __init__(self, context: ObjectContext, announcements: Announcements) -> None:
        self._registry = announcements.registry
        self._initial_fields = announcements.initial_fields
        self._orders_in_kind: set[tuple[str, ...]] = set()
        """The `_order` of each group of this kind on this node."""
        if context.path is not None:
            kind, _, _ = context.path.partition("/")
            self._orders_in_kind = context.shared_instance(NodeRegistries).name_orders.setdefault(kind, set())

    def refusal(self, name: str) -> str | None:
        """Return why this build is refused, if `name` is new, and has the type of an abandoned object with data."""
        registry = self._registry
        if registry.states.of(name) is not ObjectState.AWAITED:
            return None
        declaration = registry.registrable[name]
        is_cache = declaration.kind == "Dict" and name in registry.local_limits
        if is_cache or registry.states.was_dropped(name):  # a dropped name has been in use, as before a rollback
            return None
        abandoned = [old for old in registry.objects if self._may_be_former_name(old, name, declaration.fingerprint)]
        if not abandoned:
            return None
        former = " or ".join(map(repr, abandoned))
        return (
            f"{name!r} is new and would start empty, and this build no longer has {former}, a {declaration.kind} of "
            f"the same type with data. If this is a rename, keep the old name in objects=. If {name!r} is a new "
            f"object, declare {' and '.join(map(repr, abandoned))} beside it for one deployment"
        )

    def _may_be_former_name(self, old: str, name: str, fingerprint: int) -> bool:
        declared, registered = self._registry.declared.get(old), self._registry.objects[old]
        if declared is not None and not declared._is_left_over:  # that of a closed worker does not count
            return False
        if fingerprint not in registered.history.numbers:  # it covers the class, the keys and the values
            return False
        is_cache = registered.kind == "Dict" and any(registered.limits)
        return not is_cache and has_data(registered.target) and not self._is_rollback(name, old)

    def _is_rollback(self, name: str, newer: str) -> bool:
        """Whether a build with `name` ran before any with `newer`, although this log has not registered `name`.

        That build may never have called its object. Or the later one has created this group, which other groups show.
        """
        orders = self._order(), *self._orders_in_kind
        return any(name in order and newer in order[order.index(name) :] for order in orders)

    def _order(self) -> tuple[str, ...]:
        """Return the names of the objects in the order in which this log has first seen them."""
        return tuple(self._initial_fields.logged_values)

    def share_order(self) -> None:
        """Show the order of this group's names to the other groups of its kind."""
        self._orders_in_kind.add(self._order())
