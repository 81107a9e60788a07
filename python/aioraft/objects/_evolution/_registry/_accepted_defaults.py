"""`AcceptedDefaults`: with which defaults each schema has run, which its fingerprint does not say (rule E13).

A build that has run before must always start again, so only new defaults are checked. A node announces its build before
it is checked. The build counts as accepted once the log also has its `Registration`. No entry's effect depends on this
record: format 6 does not keep it.
"""

from __future__ import annotations

import functools
import zlib
from collections.abc import Container
from typing import Any, Final

from ..._compat.old_announcement_format import ANY_DEFAULTS
from ..._wire._announcements import Announcement
from ..._wire._registry import Declaration
from .._describe._encoding import describe_loaded, parse_description

_VARIANTS_MAX: Final = 3
"""A schema that has run with so many sets of defaults may have others in every process. All are accepted then."""

_VARYING_KINDS: Final = frozenset(("datetime", "date", "time", "UUID"))
"""The kinds whose defaults do not tell one build from another: `datetime.now()` differs in every process."""


@functools.lru_cache(1024)
def digest_of_defaults(declaration: Declaration) -> int:
    """Return a digest of a schema together with its defaults, apart from those that have a time or a UUID."""
    root = parse_description(declaration.values)
    for record in root.walk():
        defaults = record.traits.get("defaults", {})
        for key in defaults:
            if any(member.kind in _VARYING_KINDS for member in record.parts[key].members):
                defaults[key] = None
    return zlib.crc32(describe_loaded(root))


class AcceptedDefaults:
    """Records which defaults each schema has run with. Each attribute is keyed by the name of an object first."""

    def __init__(self) -> None:
        self._digests: dict[str, dict[int, list[int]]] = {}
        """The digests of the accepted defaults, by the fingerprint."""
        self._running: dict[str, dict[int, int]] = {}
        """The fingerprint of each node's last accepted build."""
        self._pending: dict[str, dict[int, tuple[int, int]]] = {}
        """The fingerprint and the digest that a node has announced, until they are accepted."""

    def has_run(self, name: str, declaration: Declaration) -> bool:
        """Whether a build with these defaults may have run before."""
        return self._is_accepted(name, declaration.fingerprint, digest_of_defaults(declaration))

    def _is_accepted(self, name: str, fingerprint: int, digest: int) -> bool:
        """Whether a schema has been accepted with these defaults, or with so many or unknown ones that any will do."""
        digests = self._digests.get(name, {}).get(fingerprint, ())
        return digest in digests or ANY_DEFAULTS in digests or len(digests) >= _VARIANTS_MAX

    def with_known_defaults(self, name: str) -> list[int]:
        """Return the fingerprints that nodes have run since format 7, and not before."""
        by_fingerprint = self._digests.get(name, {})
        return [fingerprint for fingerprint, digests in by_fingerprint.items() if ANY_DEFAULTS not in digests]

    def last_on(self, name: str, node: int) -> int | None:
        """Return the fingerprint of a node's last accepted build."""
        return self._running.get(name, {}).get(node)

    def running_beside(self, name: str, node: int | None, members: Container[int]) -> list[int]:
        """Return the fingerprints that the defaults of a build on `node` are compared with. `node` is None for a
        client.

        They are those of the other members. A lone node is compared with its own previous build.
        """
        running = self._running.get(name, {})
        others = [fingerprint for other, fingerprint in running.items() if other != node and other in members]
        return others or [fingerprint for other, fingerprint in running.items() if other == node]

    # Entries

    def receive(self, announcement: Announcement) -> None:
        """Record the defaults that a node announces. They are pending until they are accepted."""
        for name, (fingerprint, _) in announcement.fingerprints.items():
            digest = announcement.defaults[name]
            self._pending.setdefault(name, {})[announcement.node] = fingerprint, digest
            if digest == ANY_DEFAULTS:  # format 6 starts with any defaults, and does not say which
                self._digests.setdefault(name, {})[fingerprint] = [ANY_DEFAULTS]
            self._promote_pending(name)

    def accept(self, name: str, declaration: Declaration) -> None:
        """Record that a node has checked its build of an object, and has registered it."""
        if not self.has_run(name, declaration):
            digests = self._digests.setdefault(name, {}).setdefault(declaration.fingerprint, [])
            digests.append(digest_of_defaults(declaration))
        self._promote_pending(name)

    def _promote_pending(self, name: str) -> None:
        """Record as running each node whose announced build of an object is accepted by now."""
        still_pending = dict[int, tuple[int, int]]()
        for node, (fingerprint, digest) in self._pending.pop(name, {}).items():
            if self._is_accepted(name, fingerprint, digest):
                self._running.setdefault(name, {})[node] = fingerprint
            else:
                still_pending[node] = fingerprint, digest
        if still_pending:  # an empty dict would only lengthen the snapshots
            self._pending[name] = still_pending

    # Snapshots

    def forget_removed_members(self, members: Container[int]) -> None:
        all_by_node: list[dict[int, Any]] = [*self._running.values(), *self._pending.values()]
        for by_node in all_by_node:
            for node in [node for node in by_node if node not in members]:
                del by_node[node]

    def save(self) -> Any:
        return self._digests, self._running, self._pending

    def restore(self, saved: Any) -> None:
        self._digests, self._running, self._pending = saved
