"""Decides which classes can enter the registry. All others are custom classes, whose state every replica decodes."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any

from ...._binding._codec._schemas import schema_of
from ..._classes._replicated import ClassSchema, Replicated, class_schema_of, members_of
from ..._ready_made_bases import key_hint, ready_made_base
from .._describe._key_types import has_members, needs_no_code
from ._types import local_types_of


@functools.cache
def is_registrable(class_schema: ClassSchema) -> bool:
    """Whether entries do to a class exactly what they do to a ready-made one, so that replicas need none of its code.

    Queries and the callers' methods do not count, since they change nothing.
    """
    base = ready_made_base(class_schema.cls)
    if base is None or not needs_no_code(schema_of(key_hint(class_schema))):
        return False
    ready_made = class_schema if class_schema.cls is base else class_schema_of(base)
    # Commands run the private helpers, and the methods of `Replicated` such as `wake` and `load`.
    overrides_what_entries_run = any(
        name.startswith("_") or name in ready_made.commands or hasattr(Replicated, name)
        for name in _overridden(class_schema)
    )
    return (
        class_schema.state == ready_made.state
        and class_schema.commands.keys() == ready_made.commands.keys()
        and class_schema.queries.keys() >= ready_made.queries.keys()
        and local_types_of(class_schema).version == 1  # a migration of the class itself is code too
        and not overrides_what_entries_run
    )


def subclass_queries(class_schema: ClassSchema) -> set[str]:
    """Return the queries that a subclass of a ready-made class adds or overrides."""
    inherited = members_of(ready_made_base(class_schema.cls))
    return {name for name in class_schema.queries if class_schema.members[name] is not inherited.get(name)}


def _overridden(class_schema: ClassSchema) -> list[str]:
    """Return the methods of its ready-made base that a class replaces, apart from special ones such as `__init__`."""
    inherited, members = members_of(ready_made_base(class_schema.cls)), members_of(class_schema.cls)
    return [
        name
        for name, method in inherited.items()
        if callable(method) and not name.startswith("__") and members[name] is not method
    ]


@functools.cache
def overridden_helpers(class_schema: ClassSchema) -> dict[str, Callable[..., Any]]:
    """Return the base's own form of each overridden method, other than a command, by which entries change the state.

    While the object is in the registry, these run instead of the overrides, as they do on members without this class.
    """
    base = ready_made_base(class_schema.cls)
    if base is None:
        return {}
    helpers = {
        name: getattr(base, name) for name in _overridden(class_schema) if name.startswith("_") or name == "wake"
    }
    # `made_by` marks the commands and queries.
    return {name: function for name, function in helpers.items() if not hasattr(function, "made_by")}


# Format 6 has admitted fewer classes to the registry. What its entries did to the others must stay (rule R2).


@functools.cache
def _was_registrable_in_format_6(class_schema: ClassSchema) -> bool:
    """Whether format 6 has admitted this class too. It has refused custom queries, any override, and enums in keys."""
    if not is_registrable(class_schema):
        return False
    return not (
        subclass_queries(class_schema) or _overridden(class_schema) or has_members(schema_of(key_hint(class_schema)))
    )


def keeps_unknown_fields(class_schema: ClassSchema, *, has_registry: bool) -> bool:
    """Whether the tables of an object outside of the registry keep the fields that a build lacks.

    A ready-made object in a log that has never had a registry does not: releases before format 6 have dropped them.
    """
    return has_registry or not _was_registrable_in_format_6(class_schema)


def decoded_for_other_objects(declared: Mapping[str, Replicated]) -> set[str]:
    """Return the objects that must stay outside of the registry, because another object has them as an attribute.

    In format 6 they were custom classes, so the other object's commands could use the decoded values in their tables.
    """
    attributes = {id(value) for target in declared.values() for value in vars(target).values()}
    return {
        name
        for name, target in declared.items()
        if id(target) in attributes
        and hasattr(target, "_value_tables")  # it is a ready-made class that stores values
        and not _was_registrable_in_format_6(target._schema())
    }
