"""`Uses`: keeps a new build from taking an object out of the catalog while it needs the catalog (rule E15).

No entry depends on this. Format 6 leaves it out of its snapshots, so the rows of an object count as a use too.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any, Final

from ..._classes._replicated import Replicated
from ..._former.announcements import digest_of_commands
from ..._wire._announcements import Note
from ._registered_object import Held

_SHOWN_BY_ROWS: Final = {"_job_numbers": "submit", "_end_dates": "a date as ttl", "_by_subject": "publish"}


def _uses_of(held: Held | None) -> list[str]:
    target = None if held is None else held.target
    by_rows = (use for table, use in _SHOWN_BY_ROWS.items() if getattr(target, table, None))
    return sorted({*getattr(target, "_catalog_uses", ()), *by_rows})


class Uses:
    def __init__(self) -> None:
        self._accepted: set[tuple[str, int]] = set()
        """The classes of the application that have run: each object's name, and a digest of its commands."""
        self._former: set[tuple[str, int]] = set()
        """The same from former releases, to which a class with only a query was one of the application too."""

    def receive(self, note: Note, held: Mapping[str, Held], plain_before: Container[str] | None) -> None:
        """`plain_before` is from the same node's previous note, if there is one."""
        for name, commands in note.knows.items():
            found = name, digest_of_commands(commands)
            if not note.heeds_uses:
                if name not in note.stamps:
                    self._former.add(found)
            elif name not in note.stamps:
                if found in self._former or not _uses_of(held.get(name)):
                    self._accepted.add(found)
            elif plain_before is not None and name not in plain_before:
                self._former.discard(found)  # it would admit a class with a new field, which has the same commands

    def why_refused(self, name: str, held: Held, heir: Replicated) -> str | None:
        if (name, digest_of_commands(heir._schema().listed)) in self._accepted | self._former or not (
            uses := _uses_of(held)
        ):
            return None
        return (
            f"{name!r} would lose what the application uses: {', '.join(uses)}. A {held.kind} with commands or fields "
            "of its own, or with a second name, lacks that. Keep it as it was, and write the command as a transaction; "
            "or give the new object another name. Queries of your own are no obstacle, unless another object has this "
            "one as an attribute"
        )

    def save(self, held: Mapping[str, Held]) -> dict[str, Any]:
        used = {name: found for name, it in sorted(held.items()) if (found := _uses_of(it))}
        return {"accepted": sorted(self._accepted), "former": sorted(self._former), "used": used}

    def restore(self, saved: Mapping[str, Any], held: Mapping[str, Held]) -> None:
        self._accepted = {(name, digest) for name, digest in saved["accepted"]}
        self._former = {(name, digest) for name, digest in saved["former"]}
        for name, it in held.items():
            it.target._catalog_uses = tuple(saved["used"].get(name, ()))
