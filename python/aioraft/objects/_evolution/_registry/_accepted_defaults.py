"""`AcceptedBuilds`: with which defaults each shape has run, which its stamp does not say (rule E13).

A build writes its note before it is judged. So it counts as accepted only once the log also has its declaration. No
entry's effect depends on this record: format 6 does not keep it.
"""

from __future__ import annotations

import functools
import zlib
from collections.abc import Container
from typing import Any, Final

from .._rollout._defaults import without_moments
from ..._former.announcements import ANY_DEFAULTS
from ..._wire._registry import Declaration
from ..._wire._announcements import Note

_VARIANTS_MAX: Final = 3
"""A shape that has run with so many sets of defaults may have others in every process. All are accepted then."""


@functools.lru_cache(1024)
def digest_of_defaults(declaration: Declaration) -> int:
    return zlib.crc32(without_moments(declaration.values))


class AcceptedBuilds:
    def __init__(self) -> None:
        self._digests: dict[str, dict[int, list[int]]] = {}
        """By the object and the stamp."""
        self._running: dict[str, dict[int, int]] = {}
        """The stamp of each node's last accepted build."""
        self._claims: dict[str, dict[int, tuple[int, int]]] = {}
        """The stamp and the digest in a node's note, until they are accepted."""

    def has_run(self, name: str, declaration: Declaration) -> bool:
        """Whether a build with these defaults may have run before."""
        return self._accepts(name, declaration.stamp, digest_of_defaults(declaration))

    def _accepts(self, name: str, stamp: int, digest: int) -> bool:
        known = self._digests.get(name, {}).get(stamp, ())
        return digest in known or ANY_DEFAULTS in known or len(known) >= _VARIANTS_MAX

    def judged(self, name: str) -> list[int]:
        """Return the stamps that nodes have run since format 7, and not before."""
        return [stamp for stamp, digests in self._digests.get(name, {}).items() if ANY_DEFAULTS not in digests]

    def last_of(self, name: str, node: int) -> int | None:
        """Return the stamp of a node's last accepted build."""
        return self._running.get(name, {}).get(node)

    def beside(self, name: str, node: int | None, members: Container[int]) -> list[int]:
        """Return the stamps of the other members; if there are none, the one that this node has had."""
        running = self._running.get(name, {})
        others = [stamp for it, stamp in running.items() if it != node and it in members]
        return others or [stamp for it, stamp in running.items() if it == node]

    def receive(self, note: Note) -> None:
        for name, (stamp, _) in note.stamps.items():
            digest = note.defaults[name]
            self._claims.setdefault(name, {})[note.node] = stamp, digest
            if digest == ANY_DEFAULTS:
                self._digests.setdefault(name, {})[stamp] = [ANY_DEFAULTS]
            self._settle(name)

    def accept(self, name: str, declaration: Declaration) -> None:
        if not self.has_run(name, declaration):
            self._digests.setdefault(name, {}).setdefault(declaration.stamp, []).append(digest_of_defaults(declaration))
        self._settle(name)

    def _settle(self, name: str) -> None:
        claims = self._claims.pop(name, {})
        for node in [node for node, it in claims.items() if self._accepts(name, *it)]:
            self._running.setdefault(name, {})[node] = claims.pop(node)[0]
        if claims:
            self._claims[name] = claims

    def forget_others(self, members: Container[int]) -> None:
        by_nodes: list[dict[int, Any]] = [*self._running.values(), *self._claims.values()]
        for nodes in by_nodes:
            for node in [it for it in nodes if it not in members]:
                del nodes[node]

    def save(self) -> Any:
        return self._digests, self._running, self._claims

    def restore(self, saved: Any) -> None:
        self._digests, self._running, self._claims = saved
