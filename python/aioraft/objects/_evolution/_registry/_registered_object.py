"""`RegisteredObject`: one object of the registry, with the history of the schemas that its values have had."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from ...._binding._codec._schemas import schema_of
from ...._binding._errors import safe_repr
from ..._classes._replicated import ClassSchema, Replicated, class_schema_of
from ..._collections._dict import Dict
from ..._ready_made_bases import key_hint, value_hint
from ..._tables._table import Table
from ..._topics._topic import Topic
from ..._wire._registry import NO_LIMITS, Declaration, Limits
from ..._wire._type_ids import ByFingerprint, TypeId
from .._convert._opaque_values import StoredValues
from .._convert._schema_history import REVISIONS_MAX, Revision, SchemaHistory, history_of
from .._describe._encoding import describe, parse_description, with_gate
from .._describe._key_types import key_form, key_problems
from ._declarations import declaration_of, replica_class
from ._legacy_clients import LegacyClientAdapter
from ._schema_adapters import SchemaAdapter, UntypedAdapter


def revision_of(declaration: Declaration, parent: int, *, is_gate_open: bool = True) -> Revision:
    """Return a declaration as a revision. By default it means what its build does, as with an open gate."""
    description = with_gate(declaration.values, is_open=is_gate_open)
    return Revision(declaration.fingerprint, description, declaration.migration_count, parent)


def _extended(history: SchemaHistory, parent: int, declarations: Iterable[Declaration]) -> SchemaHistory:
    """Return a history with those of these schemas that it lacks, as the entry `REGISTER` adds them.

    The first descends from the revision `parent`, and each further one from the one before it. A full history takes no
    more: the node that would propose them refuses its build, and an entry must not fail.
    """
    for declaration in declarations:
        if declaration.fingerprint not in history.numbers and len(history.revisions) < REVISIONS_MAX:
            history = history.extended(revision_of(declaration, parent, is_gate_open=history.is_gate_open))
        parent = history.numbers.get(declaration.fingerprint, parent)
    return history


@functools.lru_cache(256)
def _extended_with_gate_if_needed(
    history: SchemaHistory, parent: int, declarations: tuple[Declaration, ...]
) -> SchemaHistory:
    """As `_extended`, but first open the type gate if a new schema would otherwise not mean what its build declares.

    The gate prevents a downgrade to format 6, so it stays closed as long as it makes no difference.
    """
    without_gate = _extended(history, parent, declarations)
    if without_gate is history or history.is_gate_open:  # nothing is new, or there is no choice
        return without_gate
    after_gate = _extended(history.with_open_gate(), parent, declarations)
    new_numbers = range(len(history.revisions), len(without_gate.revisions))
    is_same = all(without_gate.gated_behaviour(number) == after_gate.gated_behaviour(number) for number in new_numbers)
    return without_gate if is_same else after_gate


@functools.lru_cache(1024)
def _shared_adapter(
    kind: Any,
    replica_class_schema: ClassSchema,
    history: SchemaHistory,
    number: int,
    local_class_schema: ClassSchema | None,
) -> SchemaAdapter:
    """Make an adapter of the class `kind`, or find an equal one: thousands of groups share it, with its codecs."""
    adapter: SchemaAdapter = kind(replica_class_schema, history, number, local_class_schema)
    return adapter


class RegisteredObject:
    """An object in the registry: its schema history, and the instance `target` that holds its state.

    That is the application's instance if it has this kind and these keys, and otherwise one that the replica creates.
    """

    __slots__ = (
        "class_schema",
        "current",
        "history",
        "keys",
        "kind",
        "local_declaration",
        "member_revisions",
        "target",
        "value_tables",
    )

    def __init__(
        self, kind: str, keys: bytes, revisions: Iterable[Any], current: int, declared: Replicated | None
    ) -> None:
        """`declared` is this build's object of the same name, if it has one."""
        self.kind = kind
        self.keys = keys
        self.history = history_of(tuple(Revision(*revision) for revision in revisions))
        self.current = current
        """The revision of the node that has started last. It becomes the parent of the next new schema."""
        self.member_revisions: tuple[int, ...] = ()
        """The revisions of all members, or none. A write drops the fields whose removal each declares (rule E14)."""
        self.class_schema = class_schema_of(replica_class(kind, keys))
        """What the class declares whose methods entries run. That class leaves the values encoded."""

        self.local_declaration: Declaration | None = None
        """This build's declaration, if `target` is the application's instance."""
        declaration = None if declared is None else declaration_of(declared._schema())
        if declared is not None and declaration is not None and self.matches(declaration):
            self.local_declaration, self.target = declaration, declared
        else:
            self.target = replica_class(kind, keys)()
        table_names: tuple[str, ...] = getattr(self.target, "_value_tables", ())
        self.value_tables = {name: StoredValues(self.class_schema.tables[name], self.history) for name in table_names}
        """The tables of `target` that have values of the application's type."""

    def save(self) -> tuple[Any, ...]:
        """Return the first arguments of the constructor."""
        return self.kind, self.keys, self.history.revisions, self.current

    def matches(self, declaration: Declaration) -> bool:
        """Whether a declaration has this object's class and keys, apart from the members of enums."""
        return declaration.kind == self.kind and key_form(declaration.keys) == key_form(self.keys)

    @property
    def has_passing_values(self) -> bool:
        """Whether values only pass through, like jobs, so that the stored ones do not show which are in use."""
        return self.kind in ("Queue", "Topic")

    @property
    def overwrites_values(self) -> bool:
        """Whether its commands replace stored values, and so merge them. The other kinds only add and remove."""
        return self.kind in ("Dict", "List", "Map")

    @property
    def limits(self) -> Limits:
        """The limits of a cache or topic. Other objects have `NO_LIMITS`."""
        return getattr(self.target, "_cache_limits", NO_LIMITS)

    def set_limits(self, limits: Limits) -> None:
        target = self.target
        if isinstance(target, Dict | Topic):
            target._cache_limits = limits if any(limits) else NO_LIMITS

    # Its schemas

    @property
    def current_revision(self) -> Revision:
        return self.history.revisions[self.current]

    @property
    def host_revision(self) -> Revision:
        """The schema in which this node serves the callers that have none: this build's, or else the current one."""
        if self.local_declaration is None:
            return self.current_revision
        return revision_of(self.local_declaration, self.current)

    @property
    def has_new_local_schema(self) -> bool:
        """Whether this build has a schema for the object that its history lacks, as far as the log is applied."""
        return self.local_declaration is not None and self.local_declaration.fingerprint not in self.history.numbers

    def history_with(self, declarations: Iterable[Declaration]) -> SchemaHistory:
        """Return the history as it will be once these schemas are registered, after the type gate if they need that."""
        path, history = (*declarations,), self.history
        # With a closed gate, `REGISTER` skips a declaration whose keys have other members, as format 6 does.
        if any(declaration.keys != self.keys and self.matches(declaration) for declaration in path):
            history = history.with_open_gate()
        return _extended_with_gate_if_needed(history, self.current, path)

    def add_schemas(self, declarations: Iterable[Declaration]) -> None:
        self.update(_extended(self.history, self.current, declarations), self.member_revisions)

    def on_member_started(self, fingerprint: int | None) -> None:
        """Stop dropping a removed field if a member has started with a build that needs it.

        A schema that is not in the history yet does not count: it will inherit the removals of its parent.
        """
        if self.member_revisions and fingerprint is not None and fingerprint in self.history.numbers:
            self.update(self.history, tuple(sorted({*self.member_revisions, self.history.numbers[fingerprint]})))

    def update(self, history: SchemaHistory, member_revisions: tuple[int, ...]) -> None:
        """Replace the history and the members' revisions, here and in the tables of values."""
        self.history, self.member_revisions = history, member_revisions
        for values in self.value_tables.values():
            values.history, values.member_revisions = history, member_revisions

    def adapter(self, history: SchemaHistory, type_id: TypeId, *, preferred: int | None = None) -> SchemaAdapter | None:
        """Return the adapter for the callers with these types, or None if `history` has no such revision.

        A caller that names only its number of migrations gets the revision with the fingerprint `preferred`, if that
        has this number. An entry must not depend on that choice, so leave it out for commands.
        """
        kind: Any
        if isinstance(type_id, ByFingerprint):
            kind = UntypedAdapter if type_id.is_untyped else SchemaAdapter
            number = history.numbers.get(type_id.fingerprint)
        else:
            kind = LegacyClientAdapter
            first_choice = self.current if preferred is None else history.numbers.get(preferred, self.current)
            candidates = first_choice, *reversed(range(len(history.revisions)))
            number = next((n for n in candidates if history.revisions[n].migration_count == type_id.number), None)
        if number is None:
            return None
        local_class_schema = None if self.local_declaration is None else self.target._schema()
        return _shared_adapter(kind, self.class_schema, history, number, local_class_schema)

    def why_writes_unreadable(self, history: SchemaHistory, fingerprint: int | None) -> str | None:
        """Return why this build, whose schema is the last of `history`, cannot read what another one may yet write."""
        if fingerprint is None or fingerprint not in self.history.numbers:  # it was refused, or is being checked too
            return None
        writer, local = self.history.numbers[fingerprint], schema_of(value_hint(self.target._schema()))
        reading = history.migrating((writer,), len(history.revisions) - 1, local)
        # A narrowing is a change that only some values survive. The stored values show whether it is safe, unless they
        # only pass through the object, as the jobs of a queue do.
        problems = reading.refusals + reading.narrowings if self.has_passing_values else reading.refusals
        return next(iter(problems), None)

    # Its keys and values

    @property
    def has_outdated_keys(self) -> bool:
        """Whether `keys` is of a build that was rolled back.

        The planner then registers this build's schema again, so that the next build is checked against the right keys.
        """
        local = self.local_declaration
        return local is not None and local.keys != self.keys and local.fingerprint == self.current_revision.fingerprint

    def key_problems(self) -> Iterator[str | None] | None:
        """Check that this build's enums or literals continue those in the nodes' keys. None if they are equal."""
        if self.local_declaration is None or self.local_declaration.keys == self.keys:
            return None
        local = parse_description(describe(schema_of(key_hint(self.target._schema()))))
        return key_problems(self.keys, local, self.stored_keys())

    def stored_keys(self) -> Iterator[Any]:
        """Return the present keys of a `Map` or `Set`. Later changes do not affect them."""
        target: Any = self.target
        if self.kind == "Set":
            return (key for keys, _ in target.elements._snapshot() for key in keys)
        if self.kind == "Map":
            return (key for _, (key, _) in target._items._under(""))
        return iter(())

    def stored_rows(self) -> Iterator[tuple[Any, Any]]:
        """Return the present rows that have values, each with its key in its table.

        Later changes do not affect them.
        """
        tables: list[Table[Any, Any]] = [getattr(self.target, name) for name in self.value_tables]
        return itertools.chain.from_iterable([table._under("") for table in tables])

    def describe_row(self, key: Any, row: Any) -> str:
        """Say in a message by what the application finds one of the `stored_rows`."""
        target: Any = self.target
        if self.kind == "Queue":
            return f"the job {safe_repr(target._id_of_job(key, target._record_of_job(key)))}"
        if self.kind == "List":  # the keys of its table do not begin at 0
            return f"at the position {key - target._first}"
        if self.kind == "Topic":
            return f"the message at the position {safe_repr(key)}"
        return f"under the key {safe_repr(row[0] if self.kind == 'Map' else key)}"
