"""Which ready-made class a replicated class is or extends, and with which types of keys and values."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final

from .._binding._codec._type_hints import fill_in, parameters
from ._classes._replicated import ClassSchema, Replicated, members_of
from ._collections._collection import Collection
from ._collections._dict import Dict
from ._collections._ready_made import Counter, List, Map, Set
from ._collections._value_signature import K, V
from ._queues._queue import Queue
from ._topics._topic import Topic

READY_MADE_CLASSES: Final[dict[str, Any]] = {cls.__name__: cls for cls in (Counter, Dict, List, Map, Queue, Set, Topic)}


def _base_of(cls: Any) -> Any:
    """Return the ready-made class that `cls` is, or extends; otherwise None."""
    return next((base for base in cls.__mro__ if base in READY_MADE_CLASSES.values()), None)


ready_made_base: Callable[[Any], Any] = functools.cache(_base_of)


def _methods_of(cls: Any) -> frozenset[str]:
    """Return the commands and queries of a class that do exactly what those of a ready-made class do."""
    bases = [base for base in (ready_made_base(cls) or object).__mro__ if base not in Replicated.__mro__]
    inherited, actual = members_of(ready_made_base(cls) or object), members_of(cls)
    members = {name: inherited[name] for base in bases for name in vars(base)}
    functions = {
        name: member for name, member in members.items() if inspect.isfunction(member) and not name.startswith("__")
    }
    replaced = {name for name, function in functions.items() if actual[name] is not function}
    if any(name.startswith("_") for name in replaced):
        return frozenset()
    return frozenset(name for name, function in functions.items() if hasattr(function, "made_by")) - replaced


ready_made_methods: Callable[[Any], frozenset[str]] = functools.cache(_methods_of)


def value_hint(class_schema: ClassSchema) -> Any:
    """Return the type of an object's values. None for a `Counter` or `Set`, and for a class without such a base."""
    return fill_in(V, parameters(class_schema.kind)) if Collection in class_schema.cls.__mro__ else None


def key_hint(class_schema: ClassSchema) -> Any:
    """Return the type of the keys of a `Map`, or of the elements of a `Set`. None for other classes."""
    base = ready_made_base(class_schema.cls)
    if base is Map:
        return fill_in(K, parameters(class_schema.kind))
    if base is Set:
        return class_schema.keys["elements"]
    return None
