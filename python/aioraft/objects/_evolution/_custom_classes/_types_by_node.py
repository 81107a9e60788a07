"""`MemberTypes`: which types each member runs for each custom class, according to the announcements in the log.

An entry names the number of its sender's migrations, but not its build. A node proposes a command only after its own
announcement, so one of the announced builds with that number has written it. The *oldest* of them is the one that came
first. A node neither applies nor proposes an object's commands while the oldest build has a type that is not compatible
with its own. So a wrong deployment stops the nodes that got it, and the others continue.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any, TypeAlias

from ...._binding._codec._schemas import Schema
from ...._binding._codec._values import builtin
from ...._binding._errors import name_nodes
from ..._classes._bound_command import Method
from ..._classes._replicated import Replicated
from ..._wire._type_ids import NO_MIGRATIONS
from .._describe._migrations import TypeChanged
from ._argument_losses import describe_loss, losses_of_call
from ._cross_build_decoding import BuildReader, missed_deployment_error, reader_for
from ._registry_eligibility import keeps_unknown_fields
from ._types import EncodedTypes, can_follow, local_types_of, parse_types

Builds: TypeAlias = dict[EncodedTypes, list[int]]
"""The nodes that run each build of an object, oldest build first. The last build with each number of migrations stays
without nodes, because an entry that was in flight may still need its schemas."""


def later_builds(builds: Builds, node: int, local: EncodedTypes) -> list[EncodedTypes]:
    """Return the builds that were deployed while `node` ran the build `local`.

    They wait before they write what this node cannot hold, unless it is an absent learner. If it meets such a value
    all the same, it must stop: its replica would lack a field, also after its upgrade (rule E5).
    """
    if node not in builds.get(local, ()):
        return []
    in_order = [*builds]
    later = in_order[in_order.index(local) + 1 :]
    return [types for types in later if not parse_types(types).is_before_format_6]  # those releases do not wait


class MemberTypes:
    """Records the members' builds of each object, and derives when a command may be proposed and how it is decoded."""

    def __init__(self, targets: Mapping[str, Replicated], on_change: Callable[[], None]) -> None:
        """`on_change` is called when `decoder` may return other functions than before."""
        self.local = {name: local_types_of(target._schema()).encoded for name, target in targets.items()}
        self.announced: dict[str, EncodedTypes] = dict(self.local)
        """The types that this node's announcements carry."""
        self.node: int | None = None
        """The id of this node, once it runs."""
        self._on_change = on_change
        self._builds: dict[str, Builds] = {}
        self._has_other_builds = False

    # Announcements

    def receive(self, node: int, announced: Mapping[str, EncodedTypes], removed_members: Iterable[int]) -> bool:
        """Take the types of a node's objects, and forget the `removed_members`. Return whether anything has changed."""
        before, self._builds = self._builds, {}
        outdated = {node, *removed_members}
        for name in sorted(before.keys() | announced.keys()):
            builds = {
                types: [member for member in nodes if member not in outdated]
                for types, nodes in before.get(name, {}).items()
            }
            if name in announced:
                builds[announced[name]] = sorted([*builds.get(announced[name], ()), node])
            running = {parse_types(types).type_id for types, nodes in builds.items() if nodes}
            self._builds[name] = {
                types: nodes for types, nodes in builds.items() if nodes or parse_types(types).type_id not in running
            }
        if self._builds == before:
            return False
        self._notify()
        return True

    def shorten_announcement(self) -> bool:
        """Announce only the types that have migrations, because the entry is too long. Return whether that is new."""
        before = self.announced
        self.announced = {
            name: None if parse_types(types).type_id == NO_MIGRATIONS else types for name, types in self.local.items()
        }
        return self.announced != before

    def removed_members(self, members: Callable[[], Container[int]]) -> list[int]:
        """Return the nodes that ran another build than this one, and are no members any more."""
        with_other_builds = {
            node
            for name, builds in self._builds.items()
            for types, nodes in builds.items()
            if types != self.announced.get(name)
            for node in nodes
        }
        return sorted(node for node in with_other_builds if node not in members())

    def is_unannounced(self, name: str) -> bool:
        """Whether the log does not say yet that this node runs this build of an object."""
        return self.node is not None and self.node not in self._builds.get(name, {}).get(self.announced.get(name), ())

    def needs_announcement(self, members: Callable[[], Container[int]]) -> bool:
        """Whether commands may wait for another announcement of this node.

        A snapshot from a release without types erases what it has announced. And only an announcement removes the types
        of removed members.
        """
        return any(map(self.is_unannounced, self.local)) or bool(self.removed_members(members))

    def encoding_on(self, node: int, name: str) -> bytes:
        """Return the `BuildTypes.encoding` of an object on a member."""
        builds = self._builds.get(name, {})
        return parse_types(next((types for types, nodes in builds.items() if node in nodes), None)).encoding

    # Proposing

    def blocking(self, method: Method) -> list[int]:
        """Return the nodes whose next announcement a call of `method` must wait for."""
        if self.node is not None and self.is_unannounced(method.target._name):
            return [self.node]
        if self.conflict(method) is None:
            return []
        oldest = self._possible_writers(method)[0]
        # Even if no node is known to run that build, the list must not be empty, or the call would go ahead.
        return self._builds[method.target._name][oldest] or [self.node or 0]

    def conflict(self, method: Method) -> str | None:
        """Return why this node would refuse its own call of `method`, if it would."""
        writers = self._possible_writers(method)
        if not writers:
            return None
        reader = reader_for(writers[0], method.target._schema())
        if reader.is_same:
            return None
        refusals = reader.arguments(method.command, method.declared_version, is_writer_certain=True).refusals
        reason = reader.refusal or next(iter(refusals), None)
        if reason is None:
            return None
        nodes = name_nodes(self._builds[method.target._name][writers[0]])
        return f"the types differ from those of {nodes or 'the log'}: {reason}"

    def receivers(self, name: str, members: Container[int]) -> Builds:
        """Return the builds of an object that these members run, except those that were deployed by mistake."""
        running = {types: nodes for types, nodes in self._builds.get(name, {}).items() if nodes}
        oldest = next(iter(running), None)
        found: Builds = {}
        for types, nodes in running.items():
            among_members = [node for node in nodes if node in members]
            if among_members and can_follow(oldest, types):
                found[types] = among_members
        return found

    def takes_other_values(self, method: Method, members: Container[int]) -> bool:
        """Whether a member declares the arguments of `method` otherwise, so that each call needs `loss`."""
        class_schema = method.target._schema()
        return self._has_other_builds and any(
            reader_for(types, class_schema).takes_other_values(method.key)
            for types in self.receivers(method.target._name, members)
        )

    def loss(self, method: Method, arguments: bytes, members: Container[int]) -> tuple[list[int], str] | None:
        """Return some of `members` that cannot hold these arguments, and why. None if all can (rule E5)."""
        if not self.takes_other_values(method, members):
            return None
        receivers, local = self.receivers(method.target._name, members), self.local[method.target._name]
        is_older = True
        for receiver, nodes in receivers.items():  # oldest first
            if receiver == local:
                is_older = False
            # The arguments may be a client's, with a field of any of these builds.
            for sender in dict.fromkeys([local, *receivers]):
                for loss in losses_of_call(method, arguments, receiver, sender=sender, is_older=is_older):
                    # A call waits if a member would drop a field that some build declares, or could not decode it at
                    # all. This build has decoded the arguments, so only its own schema says what is unreadable.
                    is_unreadable = not loss.is_silent and sender == local and receiver != local
                    if loss.kind == "dropped" or is_unreadable:
                        return nodes, describe_loss(nodes, loss)
        return None

    # Applying

    def decoder(self, method: Method, node: int, *, has_registry: bool) -> Callable[[bytes], Sequence[Any]]:
        """Return the decoder for the arguments in the next entries of `method`. It may raise `TypeChanged`."""
        name, class_schema, decode = method.target._name, method.target._schema(), method.signature.decode
        writers = self._possible_writers(method)
        if method.needs_migration:  # the migrations must run exactly once, and so by the schemas of one build
            writers = writers[:1] or [None]  # None stands for a release that has announced no types
        readers = [reader_for(types, class_schema) for types in writers]
        refusal = readers[0].refusal if readers else None
        # An entry does not name its sender's build. It is read as the oldest one's, and the conversions from the others
        # add only what is right for any sender.
        conversions = [
            reader.arguments(method.command, method.declared_version, is_writer_certain=reader is readers[0])
            for reader in readers
            if not reader.is_same
        ]
        conversions = [conversion for conversion in conversions if conversion.is_needed]
        local = self.local[name]
        later = later_builds(self._builds.get(name, {}), node, local)
        later = [types for types in later if reader_for(types, class_schema).takes_other_values(method.key)]
        richer = (
            _richer_rows(readers, class_schema.tables)
            if keeps_unknown_fields(class_schema, has_registry=has_registry)
            else {}
        )
        if refusal is None and not conversions and not later and not richer:
            return decode

        def convert_and_decode(data: bytes) -> Sequence[Any]:
            if refusal is not None:
                raise TypeChanged(f"the log holds commands of {name!r} with other types: {refusal}")
            for sender in later:
                for loss in losses_of_call(method, data, local, sender=sender):
                    if loss.kind == "dropped":
                        raise missed_deployment_error(loss.problem)
            for table_name, schema in richer.items():
                table = getattr(method.target, table_name)
                table._with_originals().offer(method.target.entry, builtin(data), schema, table._reencode)
            for conversion in conversions:
                data = conversion.convert(data)
            return decode(data)

        return convert_and_decode

    def _possible_writers(self, method: Method) -> list[EncodedTypes]:
        """Return the builds that may write an entry of `method`, oldest first.

        The entry's header names its number of migrations, and its arguments have the schemas of a build with exactly
        that number. Converting them from any other build would skip a migration, or run one twice.
        """
        builds = self._builds.get(method.target._name, ())
        return [types for types in builds if parse_types(types).type_id == method.type_id]

    # Snapshots

    def save(self) -> dict[str, Any]:
        return {name: list(builds.items()) for name, builds in self._builds.items()}

    def restore(self, saved: Mapping[str, Any]) -> None:
        self._builds = {name: dict(builds) for name, builds in saved.items()}
        self._notify()

    def _notify(self) -> None:
        """Call `on_change` after `_builds` has changed, unless all nodes have run this build before and after.

        The decoders are the same then, and a node may have thousands of groups that would each find theirs again.
        """
        had_other_builds = self._has_other_builds
        self._has_other_builds = any(
            types != local for name, local in self.local.items() for types in self._builds.get(name, ())
        )
        if had_other_builds or self._has_other_builds:
            self._on_change()


def _richer_rows(readers: Sequence[BuildReader], tables: Iterable[str]) -> dict[str, Schema]:
    """Return for each table the schema of the oldest writer whose rows have fields that this build lacks, if any."""
    found = dict[str, Schema]()
    for reader in reversed(readers):  # so that the oldest comes last, and wins
        for table in tables:
            schema = reader.richer_rows(table)
            if schema is not None:
                found[table] = schema
    return found
