"""`Announcements`: what the members have announced about their builds, as far as this replica has applied the log.

At its start, each node writes an `Announcement` into the log: the commands, types and initial values of its objects.
All nodes apply it, so all know the same about each member. Snapshots contain all of this, because a node that is down
cannot repeat its announcement.
"""

from __future__ import annotations

import zlib
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any

from ..._binding._codec._values import encoder
from ..._binding._wire._digest_reports import decode_report
from .._classes._bound_command import Method
from .._wire._announcements import Announcement, Versions, decode_announcement, encode_announcement
from ._custom_classes._initial_fields import InitialFields
from ._custom_classes._types_by_node import MemberTypes
from ._registry._accepted_defaults import digest_of_defaults
from ._registry._registry import Registry


class Announcements:
    """Encodes this node's announcement, and records those of all members as their entries are applied."""

    def __init__(
        self, local_commands: Versions, initial_fields: InitialFields, types: MemberTypes, registry: Registry
    ) -> None:
        """`initial_fields`, `types` and `registry` each keep their part of the announcements."""
        self._local_commands = local_commands
        self.initial_fields = initial_fields
        self.types = types
        self.registry = registry
        self.commands: dict[int, Versions] = {}
        """The commands of each node that has announced its build."""
        self.agreed: dict[tuple[str, str], Method] = {}
        """Caches each command's newest version, by object and name, once every serving member knows it with the same
        types. Cleared whenever a member's build or the registry changes."""

    # Writing

    def encode(
        self, node: int, *, asks_for_repeats: bool = False, removed_members: Sequence[int] = (), **more: object
    ) -> bytes:
        """Return the announcement of this node. `more` has further attributes of an `Announcement`."""
        registry = self.registry
        optional = {
            "limits": registry.local_limits,
            "base_migrations": registry.skipped_migrations.announced,
            "queue_limits": registry.queue_limits.local,
        }
        return encode_announcement(
            node=node,
            commands=self._local_commands,
            initial_fields=self.initial_fields.fields,
            asks_for_repeats=asks_for_repeats,
            types=self.types.announced,
            former_members=removed_members,
            protects_used_features=True,  # tells this release from those without `UsedFeatures`
            **{name: value for name, value in optional.items() if value},
            defaults={name: digest_of_defaults(declaration) for name, declaration in registry.registrable.items()},
            fingerprints=registry.local_fingerprints,
            **more,
        )

    def encode_digest_report(self, node: int, report: bytes) -> bytes:
        """Return an announcement that carries the digests by which `StateComparison` compares the nodes' states.

        It lists the commands too, because every release expects them in each announcement.
        """
        return encode_announcement(
            node=node, commands=self._local_commands, initial_fields={}, asks_for_repeats=False, digest_report=report
        )

    # Applying

    def receive(self, data: bytes) -> Announcement:
        """Record what an entry announces. Raises `TypeChanged` if this build cannot read its initial values."""
        announcement = decode_announcement(data)
        node = announcement.node
        if decode_report(data) is not None:
            # Only a node without objects sends this form. If it counted as announced, the first registration would no
            # longer wait for it.
            self.commands.pop(node, None)
            self.agreed.clear()
        elif self.commands.get(node) != announcement.commands:
            self.commands[node] = announcement.commands
            self.agreed.clear()
        if announcement.digest_report is not None:  # it says nothing else about the build
            return announcement
        if self.types.receive(node, announcement.types, announcement.former_members):
            self.agreed.clear()
        self.initial_fields.receive(announcement.initial_fields, announcement.types)
        self.registry.queue_limits.receive(announcement, self.initial_fields.logged_values)
        if self.registry.receive(announcement):
            self.agreed.clear()
        return announcement

    # Queries

    def declares(self, node: int, name: str) -> bool:
        """Whether a node has announced a build that has this object."""
        return name in self.commands.get(node, ())

    def lacking(self, nodes: Iterable[int], method: Method) -> list[int]:
        """Return the nodes for which a command of an object outside of the registry has to wait.

        Those are the ones among `nodes` that do not know it. If all do, it may still wait for the announcement of this
        node's own types, or for an older build whose types conflict with these.
        """
        return [node for node in nodes if not self._knows(node, method)] or self.types.blocking(method)

    def _knows(self, node: int, method: Method) -> bool:
        """Whether a node has announced this version of a command."""
        argument_counts = self.commands.get(node, {}).get(method.target._name, {}).get(method.command, {})
        # Another number of arguments means that the command was changed without a new version.
        return argument_counts.get(method.version) == method.signature.count

    def digests(self, node: int) -> dict[str, str]:
        """Return a digest of the commands and types of each object of a member. Operators tell builds apart by it."""
        found = dict[str, str]()
        for name, commands in sorted(self.commands[node].items()):
            content = encoder()((sorted(commands.items()), self.types.encoding_on(node, name)))
            found[name] = f"{zlib.crc32(content):08x}"
        return found

    # Snapshots

    def forget_removed_members(self, members: Container[int]) -> None:
        """Forget the builds of removed nodes, before a snapshot is taken, so that it does not grow with each of them.

        Their types stay, because they decide how entries are decoded: only an entry may remove those, and
        `Announcement.former_members` does.
        """
        registry = self.registry
        self.commands = {node: commands for node, commands in self.commands.items() if node in members}
        registry.member_fingerprints = {
            node: fingerprints for node, fingerprints in registry.member_fingerprints.items() if node in members
        }
        registry.accepted_defaults.forget_removed_members(members)
        registry.queue_limits.forget_removed_members(members)

    def save(self) -> dict[str, Any]:
        """Return a part of a snapshot's head. Its keys are those that released versions read."""
        self.initial_fields.update_types()
        types = {"own": self.types.local, "nodes": self.types.save(), "new": self.initial_fields.logged_types}
        return {"nodes": dict(sorted(self.commands.items())), "new": self.initial_fields.logged_values, "types": types}

    def restore(self, head: dict[str, Any], changed: Mapping[str, Iterable[str]]) -> None:
        """Replace everything by what a snapshot contains. `changed` has the fields that it stores of each object."""
        self.commands = head["nodes"]
        self.registry.used_features.restore(head["catalog"]["uses"], self.registry.objects)
        self.agreed.clear()
        self.types.restore(head["types"]["nodes"])
        self.initial_fields.restore(head["new"], head["types"]["new"], changed)
