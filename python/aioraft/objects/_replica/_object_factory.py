"""`ObjectFactory` makes replicated objects again as the program made them: each run of a node needs unused ones."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Any

from ..._binding._runtime._code_digest import digest_of
from .._classes._replicated import UNATTACHED, Replicated, check_objects, check_target

_log = logging.getLogger("aioraft.objects")


class ObjectFactory:
    """The classes of some objects, the arguments of their `__init__`, and the initial values of their fields.

    `copy.deepcopy` would not do: `Local` attributes may hold anything, such as functions that refer to their object.
    """

    def __init__(self, objects: Mapping[str, Replicated]) -> None:
        """The objects must be new, or belong to a client, which never changes them. Raises `ConfigError`."""
        self._prototypes = dict(check_objects(objects))
        self._fields: dict[str, dict[str, bytes]] = {}
        for name, target in objects.items():
            route = None if isinstance(target, type) else getattr(target, "_home", UNATTACHED)._aioraft_route
            if route is None or not route.is_remote:
                check_target(name, target)
            values, writers = vars(target), target._schema().writers
            self._fields[name] = {field: write(values[field]) for field, write in writers.items() if field in values}

    def classes(self) -> dict[str, type]:
        return {name: target._made_with[0] for name, target in self._prototypes.items()}

    def code_digests(self) -> dict[str, str]:
        """Return a digest of the application's code that each object can reach."""
        return {
            name: digest_of(*target._made_with, getattr(target, "__orig_class__", None))
            for name, target in self._prototypes.items()
        }

    def make(self, *, left_over: Iterable[str] = ()) -> dict[str, Replicated]:
        """Return new objects. `left_over` names those that only closed workers of this process have declared."""
        made: dict[str, Replicated] = {
            name: object.__new__(prototype._made_with[0]) for name, prototype in self._prototypes.items()
        }
        self._initialise(made)
        for name in left_over:
            made[name]._is_left_over = True
        return made

    def reset(self) -> dict[str, Replicated]:
        """Return the original objects, in their initial state. Their node must be closed."""
        return self._initialise(self._prototypes)

    def _initialise(self, targets: dict[str, Replicated]) -> dict[str, Replicated]:
        """Run the `__init__` of each target with its prototype's arguments, and give it the initial fields.

        An argument that was another of the objects is replaced by that object's target.
        """
        siblings = {id(prototype): targets[name] for name, prototype in self._prototypes.items()}
        for name, target in targets.items():
            class_schema = self._prototypes[name]._schema()
            for attribute in [key for key in vars(target) if not class_schema.is_method(key)]:  # mocks stay
                del vars(target)[attribute]
            target._begin_unused(self._prototypes[name]._made_with, is_remade=True)
        for name, target in targets.items():
            kind, args, kwargs = target._made_with
            if kind.__new__ is not Replicated.__new__:
                _log.warning(
                    "%s.__new__ does not run for the replica of %r: move its work to __init__", kind.__name__, name
                )
            named: dict[str, Any] = {key: siblings.get(id(arg), arg) for key, arg in kwargs.items()}
            kind.__init__(target, *(siblings.get(id(arg), arg) for arg in args), **named)
            if hasattr(self._prototypes[name], "__orig_class__"):
                target.__orig_class__ = self._prototypes[name].__orig_class__
            for field, data in self._fields[name].items():
                setattr(target, field, target._schema().fields[field](data))
        return targets
