"""Finds the ancestors of a new schema. As a rule, its parent is the object's current revision.

A field's identity is inherited from the parent. So the parent must be the release that really came before the build.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable

from ..._wire._registry import Declaration
from .._convert._schema_history import Revision, SchemaHistory
from .._describe._encoding import with_gate
from ._registered_object import RegisteredObject, revision_of


def path_to(
    registered: RegisteredObject,
    declaration: Declaration,
    other_histories: Iterable[SchemaHistory],
    running_fingerprints: Callable[[], Container[int]],
) -> list[Declaration]:
    """Return the `Registration.declarations` for a new schema: itself, after the ancestors that it needs first.

    `other_histories` are those of the node's other groups, and `running_fingerprints` returns those of the members.
    """
    ancestors = _skipped_releases(registered, declaration, other_histories)
    if not ancestors:
        ancestors = _parent_before_removal(registered, declaration, running_fingerprints)
    return [*ancestors, declaration]


def _skipped_releases(
    registered: RegisteredObject, declaration: Declaration, other_histories: Iterable[SchemaHistory]
) -> list[Declaration]:
    """Return the schemas between an object's current one and a new one, oldest first, as other groups have seen them.

    A group that no process has opened while some build ran has missed that build's renames and defaults.
    """
    start, longest = registered.current_revision.fingerprint, list[Declaration]()
    for history in other_histories:
        # Walk up from the new schema. A history that lacks it begins at its root, revision 0, and finds nothing.
        number, skipped = history.numbers.get(declaration.fingerprint, 0), list[Declaration]()
        while number != 0:
            number = history.revisions[number].parent
            if history.revisions[number].fingerprint == start:
                break
            skipped.insert(0, _as_declaration(registered, history.revisions[number]))
        has_reached_start = history.revisions[number].fingerprint == start
        if has_reached_start and len(skipped) > len(longest):
            longest = skipped
    return longest


def _parent_before_removal(
    registered: RegisteredObject, declaration: Declaration, running_fingerprints: Callable[[], Container[int]]
) -> list[Declaration]:
    """Return another parent for a new schema that replaces a canary, and still has a field that the canary has removed.

    As the canary's child, the schema would have a new field of that name, and never see the stored values. As the child
    of a schema that another member still runs, it continues the field. The list is empty if there is no such case.
    """
    is_new = declaration.fingerprint not in registered.history.numbers
    if not is_new or registered.current not in registered.history.removing_revisions:
        return []
    history, running = registered.history.with_open_gate(), running_fingerprints()
    for number, revision in enumerate(history.revisions):
        if revision.fingerprint not in running:
            continue
        if history.extended(revision_of(declaration, number)).last_keeps_field_removed_by(registered.current):
            return [_as_declaration(registered, revision)]
    return []


def _as_declaration(registered: RegisteredObject, revision: Revision) -> Declaration:
    """Return a revision as its build has declared it: without the mark of the type gate, which each log sets itself."""
    description = with_gate(revision.description, is_open=False)
    return Declaration(registered.kind, registered.keys, revision.fingerprint, description, revision.migration_count)
