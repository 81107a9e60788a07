"""`Lookup`: finds the method that an entry, a client or a call of this node names, or says why there is none.

For a registered object, the method depends on the caller's types: it runs through the adapter for that schema.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Container, Iterable
from typing import Final, Protocol

from ...._binding._codec._values import builtin
from ...._binding._errors import ConfigError
from ..._classes._bound_command import Method
from ..._classes._replicated import Replicated
from ..._classes._signature import Signature
from ..._ready_made_bases import ready_made_methods
from ..._wire._headers import command_header
from ..._wire._queries import OTHER_TYPES, Introduce
from ..._wire._registry import NEEDS_REGISTRY, Declaration
from ..._wire._type_ids import NO_MIGRATIONS, ByFingerprint, ByMigrations, TypeId, split_version, version_on_wire
from .._convert._schema_history import SchemaHistory
from .._convert._unmigrated_fields import unmigrated_fields
from .._custom_classes._methods import Methods
from .._custom_classes._types import local_types_of
from .._describe._encoding import load
from .._describe._key_types import why_keys_misread
from ._object_states import ObjectState
from ._registered_object import RegisteredObject
from ._registry import Registry
from ._schema_adapters import AdaptedSignature, SchemaAdapter
from ._schema_ancestry import path_to
from ._subclass_queries import check_caller, on_decoded_values

_CLIENT_SCHEMAS_MAX: Final = 256
"""A client whose schema is forgotten introduces it again."""


class ObjectGoneError(ValueError):
    """An entry names an object that was dropped, or got another class. It is the entry's result on every replica."""

    def __str__(self) -> str:
        return f"{self.args[0]!r} was dropped, or got another class, while this call was under way: nothing was changed"


def name_in(head: bytes) -> str:
    """Return the name of the object in the header of an entry."""
    return head[1:].decode(errors="replace").rsplit("/", 2)[0]


def unknown_method_error(target: Replicated, method: str) -> ConfigError:
    """Return the error for a call of a command or query that this node does not have."""
    if method in target._unlisted:  # only a registered object has it, so announcements do not list it
        return ConfigError(f"{method} of {target._name!r} {NEEDS_REGISTRY}")
    return ConfigError(
        f"the nodes do not know {method} of {target._name!r}, which is a {type(target).__name__} there, in the form "
        "that this client calls: use the same class, and upgrade nodes before their clients"
    )


class RunningNode(Protocol):
    """What only a running node knows, because it depends on the members. `CompatibilityCheck` implements it."""

    def running_fingerprints(self, name: str) -> Container[int]: ...
    def check_client(self, name: str, declaration: Declaration) -> None: ...
    def refusal_in_group(self, name: str, type_id: TypeId) -> str | None: ...


class Lookup:
    """Resolves the names in entries and calls to objects and methods, and caches the results."""

    def __init__(
        self, registry: Registry, methods: Methods, wrap_query: Callable[[Replicated, str, Signature], Signature]
    ) -> None:
        """`methods` are those of this build's classes, which run for the objects outside of the registry."""
        self._registry = registry
        self._methods = methods
        self._wrap_query = wrap_query
        self._client_schemas: dict[tuple[str, int], Declaration] = {}
        """The new schemas of this node's clients, by object and fingerprint. One enters the log when its client
        writes."""
        self._commands: dict[bytes, Method] = {}
        self._queries: dict[tuple[str, str, TypeId], tuple[Replicated, Signature]] = {}
        self._local_queries: dict[tuple[str, str], Signature] = {}
        self.other_histories: Iterable[SchemaHistory] = ()
        """The schema histories of the objects in all groups of this node. The main log's lookup has none."""
        self._node: RunningNode | None = None

    def attach(self, node: RunningNode, other_histories: Iterable[SchemaHistory]) -> None:
        self._node, self.other_histories = node, other_histories

    def forget(self) -> None:
        """Empty the caches, because the registry has changed."""
        self._commands.clear()
        self._queries.clear()
        self._local_queries.clear()

    def target(self, name: str) -> Replicated:
        """Return the instance that has the state of the object `name`. Raises `ConfigError` if there is none."""
        targets = self._registry.targets
        if name not in targets:
            raise ConfigError(f"the nodes have no object {name!r}: they have {', '.join(map(repr, targets))}")
        return targets[name]

    def registered(self, name: str) -> RegisteredObject | None:
        return self._registry.objects.get(name)

    def state_of(self, name: str) -> ObjectState | None:
        return self._registry.states.of(name)

    # The callers' types

    def local_type_id(self, target: Replicated) -> TypeId:
        """Return how this node's own calls name their types."""
        registered = self._registry.objects.get(target._name)
        if registered is None or registered.local_declaration is None:
            return local_types_of(target._schema()).type_id
        return ByFingerprint(registered.local_declaration.fingerprint)

    def has_local_types(self, name: str, type_id: TypeId) -> bool:
        """Whether a client gets the same results as this node's own calls, even after the object is registered.

        Those of a custom class always are the same, since `check_type_id` admits only clients with its migrations.
        """
        if name in self._registry.registrable:
            return type_id == ByFingerprint(self._registry.registrable[name].fingerprint)
        return name not in self._registry.objects

    def declaration(self, name: str, fingerprint: int) -> Declaration | None:
        """Return the schema of a registered object with this fingerprint, if this build or a client has it."""
        local = self._registry.objects[name].local_declaration
        if local is not None and local.fingerprint == fingerprint:
            return local
        return self._client_schemas.get((name, fingerprint))

    def path_to(self, registered: RegisteredObject, declaration: Declaration) -> list[Declaration]:
        """Return a new schema, after the ancestors that must enter the object's history before it."""
        if self._node is None:
            return path_to(registered, declaration, self.other_histories, frozenset)
        running = functools.partial(self._node.running_fingerprints, registered.target._name)
        return path_to(registered, declaration, self.other_histories, running)

    def history_with(self, registered: RegisteredObject, declaration: Declaration) -> SchemaHistory:
        """Return an object's history as it will be once this schema has entered it."""
        return registered.history_with(self.path_to(registered, declaration))

    def check_type_id(self, name: str, type_id: TypeId) -> None:
        """Raise `ConfigError` for a client that would misread values, or has to introduce its types first."""
        registered = self._registry.objects.get(name)
        if registered is None:
            local_count = local_types_of(self.target(name)._schema()).migration_count
        else:
            local_count = registered.host_revision.migration_count

        if isinstance(type_id, ByMigrations):
            is_known = type_id.number == local_count
        elif registered is None:
            is_known = self.state_of(name) is ObjectState.AWAITED  # the call waits until the object is registered
        elif type_id.fingerprint == registered.host_revision.fingerprint:
            is_known = True
        else:  # an untyped caller may only borrow the host's schema
            has_schema = (
                type_id.fingerprint in registered.history.numbers or (name, type_id.fingerprint) in self._client_schemas
            )
            is_known = has_schema and not type_id.is_untyped
        if not is_known:
            theirs = type_id.number if isinstance(type_id, ByMigrations) else "an unknown number"
            raise ConfigError(
                f"the types of {name!r} have had {local_count} migrations on the node, and {theirs} in this client: "
                "run the same build in both",
                OTHER_TYPES,
                local_count,
            )

    def is_outdated(self, method: Method) -> bool:
        """Whether an untyped client calls in a schema that it borrowed before this node had its last migration.

        Such a call is not proposed: the client introduces itself again, and borrows the present schema.
        """
        signature = method.signature
        if not isinstance(signature, AdaptedSignature) or signature.adapter.is_typed:
            return False
        borrowed = signature.adapter.history.revisions[signature.adapter.number]
        return borrowed.migration_count != self._registry.objects[method.target._name].host_revision.migration_count

    def introduce(self, introduction: Introduce) -> TypeId:
        """Return how a client with this declaration is to name its types. Raises TypeError if it would misread values.

        A client whose type does not continue that of the nodes may not use its fingerprint. It is served like a client
        of an earlier release, and each of its values is checked.
        """
        name, declaration, is_untyped = introduction
        by_migrations = ByMigrations(declaration.migration_count)
        registered = self._registry.objects.get(name)
        if registered is None:
            may_enter_registry = name not in self._registry.targets or self.state_of(name) is ObjectState.AWAITED
            return (
                ByFingerprint.of(declaration.fingerprint, is_untyped=is_untyped)
                if may_enter_registry
                else by_migrations
            )
        if is_untyped and declaration.kind == registered.kind:
            return ByFingerprint.of(registered.host_revision.fingerprint, is_untyped=True)

        # A fingerprint leaves out the values of the defaults. So these are checked even if the history has the schema.
        if self._node is not None and registered.matches(declaration) and declaration != registered.local_declaration:
            self._node.check_client(name, declaration)
        if declaration.fingerprint in (*registered.history.numbers, registered.host_revision.fingerprint):
            return ByFingerprint(declaration.fingerprint)
        if not self._continues_current_schema(name, registered, declaration):
            return by_migrations
        if len(self._client_schemas) >= _CLIENT_SCHEMAS_MAX:
            del self._client_schemas[next(iter(self._client_schemas))]
        self._client_schemas[name, declaration.fingerprint] = declaration
        return ByFingerprint(declaration.fingerprint)

    def _continues_current_schema(self, name: str, registered: RegisteredObject, declaration: Declaration) -> bool:
        """Whether a client with this new schema and the nodes can each read what the other writes.

        Raises TypeError for the two changes that checking each value would not notice: a renumbered enum in the keys,
        and a field that may have been renamed.
        """
        history = self.history_with(registered, declaration)
        number = history.numbers.get(declaration.fingerprint)  # None if the history is full
        if number is None or not registered.matches(declaration):
            return False
        key_problem = why_keys_misread(registered.keys, load(builtin(declaration.keys), []))
        if key_problem is not None:
            raise TypeError(f"the nodes have other keys for {name!r}: {key_problem}; nothing was sent")
        reading = history.translation((registered.current,), number)
        writing = history.translation((number,), registered.current)
        if reading.has_possible_rename:
            raise TypeError(f"the nodes have another type for {name!r}: {reading.refusals[0]}; nothing was sent")
        # A client may have a migration that the nodes lack: its writes then wait for them.
        return not (reading.refusals or reading.lacks_migration or writing.refusals)

    def _adapter(
        self, name: str, registered: RegisteredObject, type_id: TypeId, preferred: int | None = None
    ) -> SchemaAdapter | None:
        """Return the adapter for a caller, even if its schema has yet to enter the log. None if the schema is unknown.

        `preferred` is the fingerprint whose schema a caller gets that names only its number of migrations.
        """
        fingerprint = type_id.fingerprint if isinstance(type_id, ByFingerprint) else preferred
        history = registered.history
        if fingerprint is not None and fingerprint not in history.numbers:
            declaration = self.declaration(name, fingerprint)
            if declaration is not None:
                history = self.history_with(registered, declaration)
        return registered.adapter(history, type_id, preferred=preferred)

    # Commands

    def command(self, head: bytes) -> Method | None:
        """Return the command with this header. Its schema may still have to enter the log."""
        method = self._commands.get(head)
        if method is not None:
            return method
        name = name_in(head)
        registered = self._registry.objects.get(name)
        if registered is None:
            method = self._methods.by_head.get(head)
            if method is not None:
                self._commands[head] = method
            return method

        command, _, digits = head[2 + len(name.encode()) :].decode(errors="replace").partition("/")
        type_id, version = split_version(int(digits) if digits.isdecimal() else 0)
        adapter = self._adapter(name, registered, type_id)
        signature = None if adapter is None or version == 0 else adapter.signature(command, version)
        if signature is None:  # it may be a command of this build's custom class, which waits for the object's release
            return self._methods.by_head.get(head)
        may_lose_fields = (
            registered.overwrites_values
            and isinstance(signature, AdaptedSignature)
            and signature.writes_values
            and command != "_rewrite"  # erasing fields is its purpose
            and bool(unmigrated_fields(signature.adapter.history, signature.adapter.number))
        )
        method = Method(
            registered.target, command, version, signature, type_id, is_registered=True, may_lose_fields=may_lose_fields
        )
        if method.head != head:  # its number is written in an unusual way, as with a leading zero
            return None
        return self._commands.setdefault(head, method)

    def logged_command(self, head: bytes) -> Method | None:
        """Return the command with this header, for an entry that is being applied.

        Raises `ObjectGoneError` if the object has changed its state since the proposal.
        """
        method, name = self.command(head), name_in(head)
        registered = self._registry.objects.get(name)
        if registered is not None:
            # Only the schemas in the log count here, and not those that this node alone knows.
            is_valid = (
                method is not None
                and method.is_registered
                and registered.adapter(registered.history, method.type_id) is not None
            )
        else:
            digits = head.rpartition(b"/")[2]
            was_registered = (
                method is None and digits.isdigit() and isinstance(split_version(int(digits))[0], ByFingerprint)
            )
            is_valid = not was_registered and not self._registry.states.was_dropped(name)
        if not is_valid:
            raise ObjectGoneError(name)
        return method

    def newest_first(self, target: Replicated, command: str) -> list[Method]:
        """Return all versions in which this node can call a command."""
        name, class_schema = target._name, target._schema()
        registered = self._registry.objects.get(name)
        local = None if registered is None else registered.local_declaration
        if registered is not None and local is not None and command in ready_made_methods(registered.target.__class__):
            type_id = ByFingerprint(local.fingerprint)
            versions = registered.class_schema.commands[command]
            methods = [
                self.command(command_header(name, command, version_on_wire(version, type_id))) for version in versions
            ]
            return [method for method in methods if method is not None]
        if command in class_schema.listed:
            return self._methods.newest_first(target, command)
        if self.state_of(name) is not ObjectState.AWAITED:
            raise unknown_method_error(target, command)
        # Only a registered object has this command. These methods are never proposed: the call waits with them.
        return [
            Method(target, command, version, signature, NO_MIGRATIONS)
            for version, signature in class_schema.commands[command].items()
        ]

    # Queries

    def local_query(self, target: Replicated, query: str) -> Signature | None:
        """Return a query for a call of this node. None while another instance has the object's state."""
        signature = self._local_queries.get((target._name, query))
        if signature is None and not self._registry.is_state_elsewhere(target):
            key = target._name, query, self.local_type_id(target)
            _, signature = self.query(*key)
            if key in self._queries:  # it may be cached
                self._local_queries[target._name, query] = signature
        return signature

    def query(self, name: str, query: str, type_id: TypeId) -> tuple[Replicated, Signature]:
        """Return the object, and the query for a caller with these types. Raises `ConfigError`."""
        found = self._queries.get((name, query, type_id))
        if found is not None:
            return found
        self.check_type_id(name, type_id)
        target, registered = self.target(name), self._registry.objects.get(name)
        signature = target._schema().queries.get(query)
        # Whatever is about to enter the registry is not cached, so that no caller keeps a provisional answer.
        may_be_cached = isinstance(type_id, ByMigrations)
        # A node does not stop for a further group that refuses its build. The calls to that group fail instead.
        refusal = None if self._node is None else self._node.refusal_in_group(name, type_id)
        if refusal is not None:
            raise ConfigError(refusal)
        if registered is not None and signature is not None:
            adapter = self._adapter(name, registered, type_id, registered.host_revision.fingerprint)
            signature = _adapted_query(registered, adapter, query, signature)
            may_be_cached = adapter is not None and len(adapter.history.revisions) == len(registered.history.revisions)
        if signature is None:
            raise unknown_method_error(target, query)
        signature = self._wrap_query(target, query, signature)
        if may_be_cached:
            self._queries[name, query, type_id] = target, signature
        return target, signature


def _adapted_query(
    registered: RegisteredObject, adapter: SchemaAdapter | None, name: str, declared: Signature
) -> Signature | None:
    """Return a query of a registered object for the callers of `adapter`, which is None if their schema is unknown.

    `declared` is the query as the object's class has it. Raises `ConfigError`.
    """
    is_ready_made = getattr(registered.target.__class__, name) is getattr(registered.class_schema.cls, name, None)
    if is_ready_made:
        return None if adapter is None else adapter.signature(name)
    # A subclass has added it, so nothing converts its arguments and its result: they have this node's types. A caller
    # with other migrations or renames would misread them, and is refused. One without an adapter has named only its
    # number of migrations, which `check_type_id` has compared.
    if adapter is not None:
        check_caller(registered, declared, adapter.history, adapter.number)
    return on_decoded_values(registered, declared)
