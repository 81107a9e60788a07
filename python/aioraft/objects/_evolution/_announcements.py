"""`KnownCommands`: what the notes in a log say about the members' builds."""

from __future__ import annotations

import hashlib
import zlib
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any

from ..._binding._codec._values import encoder
from ..._core import Entry
from .._classes._methods import Method
from .._wire._announcements import Note, Versions, decode_note
from ._registry._accepted_defaults import digest_of_defaults
from ._registry._registry import Catalog
from ._own_classes._initial_fields import InitialFields
from .._replica._shared_watches import changes_of
from ._own_classes._member_types import LoggedTypes


class KnownCommands:
    """The commands that each node knows, and the initial fields of objects, from the notes in the log.

    Snapshots contain all of this, because a node that is down cannot repeat its note.
    """

    def __init__(self, own: Versions, initial_fields: InitialFields, types: LoggedTypes, catalog: Catalog) -> None:
        self.catalog = catalog
        self.nodes: dict[int, Versions] = {}
        self.initial_fields = initial_fields
        self.types = types
        self.agreed: dict[tuple[str, str], Method] = {}
        """Caches each command's newest version once every serving member knows it, with the same types. Cleared when a
        node's commands change."""
        self.has_mends = False
        """Whether the log has had the entry `BEGIN_MENDS`."""
        self.salt = b""
        self._draws = 0, 0
        """The index of the last entry that has drawn a salt, and how many."""
        self._own = own

    def begin_mends(self, salt: bytes) -> None:
        self.has_mends, self.salt = True, salt

    def draw_salt(self, entry: Entry) -> str:
        """Two restores of one backup differ only in their times."""
        self._draws = entry.index, 1 + (self._draws[1] if self._draws[0] == entry.index else 0)
        origin = encoder()((self.salt, *self._draws, entry.timestamp_ns, entry.wall_time))
        return hashlib.blake2b(origin, digest_size=8).hexdigest()

    def note(
        self, node: int, *, asks: bool, gone: Sequence[int] = (), more: Mapping[str, object] | None = None
    ) -> bytes:
        """Return the note that lists the commands of this node. With `asks` it asks the other nodes to repeat
        theirs. `gone` are former members, whose types no longer count.
        """
        note: dict[str, object] = {"node": node, "knows": self._own, "new": self.initial_fields.fields, "asks": asks}
        note |= {"types": self.types.announced, "gone": gone, "heeds_uses": True}
        if self.catalog.own_limits:
            note["limits"] = self.catalog.own_limits
        note["defaults"] = {name: digest_of_defaults(it) for name, it in self.catalog.plain.items()}
        return encoder()({**note, "stamps": self.catalog.own_stamps, **(more or {})})

    def encode_report(self, node: int, report: bytes) -> bytes:
        """Return a note that carries a report: the digests by which `StateComparison` compares the nodes' states. The
        note lists the commands too, because older builds expect them in every note.
        """
        return encoder()({"node": node, "knows": self._own, "new": {}, "asks": False, "state": report})

    def receive(self, data: bytes) -> Note:
        """Store a note's commands and types."""
        note = decode_note(data)
        if self.nodes.get(note.node) != note.knows:
            self.nodes[note.node] = note.knows
            self.agreed.clear()
        if note.state is None and self.types.receive(note.node, note.types, note.gone):
            self.agreed.clear()
        self.initial_fields.receive(note.new, note.types)
        if self.catalog.receive(note):
            self.agreed.clear()
        if note.watches is not None and (changes := changes_of(self.catalog.targets.get(note.watches))) is not None:
            changes.share()
        return note

    def lacking(self, nodes: Iterable[int], method: Method) -> list[int]:
        """Return those of `nodes` that do not know this version of a command, or have not written a note yet."""
        return [node for node in nodes if not self._knows(node, method)] or self.types.blocking(method)

    def _knows(self, node: int, method: Method) -> bool:
        versions = self.nodes.get(node, {}).get(method.target._name, {}).get(method.command, {})
        # A different number of arguments means that the command was changed without a new version.
        return versions.get(method.version) == method.signature.count

    def digests(self, node: int) -> dict[str, str]:
        """Return a digest of the commands and types of each object of a member."""
        return {
            name: f"{zlib.crc32(encoder()((sorted(commands.items()), self.types.form_on(node, name)))):08x}"
            for name, commands in sorted(self.nodes[node].items())
        }

    def forget_others(self, members: Container[int]) -> None:
        self.nodes = {node: known for node, known in self.nodes.items() if node in members}
        self.catalog.stamps = {node: it for node, it in self.catalog.stamps.items() if node in members}
        self.catalog.accepted.forget_others(members)

    def save(self) -> dict[str, Any]:
        self.initial_fields.update_types()
        types = {"own": self.types.own, "nodes": self.types.save(), "new": self.initial_fields.logged_types}
        return {"nodes": dict(sorted(self.nodes.items())), "new": self.initial_fields.logged_values, "types": types}

    def restore(self, saved: dict[str, Any], changed: Mapping[str, Iterable[str]]) -> None:
        """Replace everything by what a snapshot contains. `changed` has the fields that it stores of each object."""
        self.nodes, self._draws = saved["nodes"], (0, 0)
        self.catalog.uses.restore(saved["catalog"]["uses"], self.catalog.held)
        self.agreed.clear()
        self.types.restore(saved["types"]["nodes"])
        self.initial_fields.restore(saved["new"], saved["types"]["new"], changed)
