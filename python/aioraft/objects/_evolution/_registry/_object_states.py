"""The states of an object, and all transitions between them.

| from | event | to |
|---|---|---|
| `AWAITED` | the entry `REGISTER`, which a node proposes by itself | `REGISTERED` |
| `UNSWITCHED` | the entry `REGISTER`, after the members have compared their replicas | `REGISTERED` |
| `REGISTERED` | this node starts with a build that has a custom class, or other keys, for the object | `LEAVING` |
| `LEAVING` | that build is rolled back | `REGISTERED` |
| `LEAVING` | the entry `RELEASE`, once all members run that build | `CUSTOM_CLASS`; after other keys, `UNSWITCHED` |
| `CUSTOM_CLASS` | this node starts with a ready-made class for it | `UNSWITCHED`, or `AWAITED` if empty |
| `REGISTERED` | the entry `DROP`, once no member declares the object | `DROPPED` |
| `DROPPED` | this node starts with a ready-made class for it | `AWAITED` |
| `DROPPED` | the entry `RELEASE`, which a build with a custom class for it proposes | `CUSTOM_CLASS` |

The log decides whether an object is in the registry, dropped, or neither. The rest depends on this node's build, so
two nodes may see one object in different states. What an entry does must not depend on that (rule E6): `apply` asks
only `registered` and `was_dropped`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Container, Iterable, Mapping

from ..._classes._replicated import Replicated, tables_of
from ._registered_object import RegisteredObject


class ObjectState(enum.Enum):
    """Where an object stands in relation to the registry, as this node sees it."""

    AWAITED = enum.auto()
    """It is ready-made and empty, and about to enter the registry. Its commands wait for that."""
    REGISTERED = enum.auto()
    """Every replica holds it as bytes. This build declares it as a ready-made object, or not at all."""
    LEAVING = enum.auto()
    """It is in the registry, but this build declares another class for it. That class's commands wait."""
    CUSTOM_CLASS = enum.auto()
    """It runs the application's code, and every replica decodes it."""
    UNSWITCHED = enum.auto()
    """It is ready-made, but treated as a custom class: it has rows already, or its log or a member is not ready for the
    registry. `aioraft switch` brings it in."""
    DROPPED = enum.auto()
    """It was deleted. Entries that were in flight may still name it, and have no effect."""


def has_rows(target: Replicated) -> bool:
    return any(tables_of(target).values())


def has_data(target: Replicated) -> bool:
    """Whether a ready-made object stores anything. Only a `Counter` does so without rows."""
    return has_rows(target) or bool(vars(target).get("total"))


class ObjectStates:
    """The state of each object of one log, as this node sees it."""

    def __init__(self, declared: Mapping[str, Replicated], registrable: Container[str]) -> None:
        """`declared` has the objects of this build, and `registrable` the names of those that need none of its code."""
        self._declared = declared
        self._registrable = registrable
        self.registered: dict[str, RegisteredObject] = {}
        """The objects in the registry, by their names. Only the methods of this class change it."""
        self._dropped: set[str] = set()
        self.may_register: Callable[[str], bool] = lambda name: True
        """Whether the cluster lets an empty object enter the registry by itself. A running node replaces this."""

    def of(self, name: str) -> ObjectState | None:
        """Return the state of an object. None for a name that neither the log nor this build knows."""
        registered = self.registered.get(name)
        is_declared, is_registrable = name in self._declared, name in self._registrable
        if registered is not None:
            is_declared_alike = is_registrable and registered.local_declaration is not None
            return ObjectState.LEAVING if is_declared and not is_declared_alike else ObjectState.REGISTERED
        if is_registrable and not has_rows(self._declared[name]) and self.may_register(name):
            return ObjectState.AWAITED
        if name in self._dropped:
            return ObjectState.DROPPED
        if is_registrable:
            return ObjectState.UNSWITCHED
        return ObjectState.CUSTOM_CLASS if is_declared else None

    def was_dropped(self, name: str) -> bool:
        """Whether the last entry about this object has dropped it, even if this build awaits it again."""
        return name in self._dropped

    # The transitions that entries make

    def register(self, name: str, registered: RegisteredObject) -> None:
        self.registered[name] = registered
        self._dropped.discard(name)

    def release(self, name: str) -> RegisteredObject | None:
        """Leave a name to the application's class. Return its object, unless that was dropped or released before."""
        self._dropped.discard(name)
        return self.registered.pop(name, None)

    def drop(self, name: str) -> RegisteredObject | None:
        """Return the dropped object. An object outside of the registry cannot be dropped, and stays as it is."""
        if name in self.registered:
            self._dropped.add(name)
        return self.registered.pop(name, None)

    # Snapshots

    def dropped_names(self) -> list[str]:
        return sorted(self._dropped)

    def restore(self, registered: Mapping[str, RegisteredObject], dropped: Iterable[str]) -> None:
        self.registered.clear()  # others refer to this dict
        self.registered.update(registered)
        self._dropped = set(dropped)
