"""`OwnSteps`: a transaction's commands for one object, and which of them a read must take along."""

from __future__ import annotations

from typing import Any, Final

from ..._binding._runtime import runtime
from .._classes._replicated import Replicated
from .._collections._dict import Dict
from .._collections._ready_made import Set
from .._ready_made_bases import ready_made_base, ready_made_methods
from .._topics._topic import Topic
from .._wire._transactions import NEW_DRAFT_BYTES, draft_after
from ._scopes import has_one_key

_REPEATS_MAX: Final = 8
"""Once reads have taken this many steps along, the node is asked to keep a draft. It then runs each step only once."""


class OwnSteps:
    def __init__(self, target: Replicated) -> None:
        self.target = target
        self.commands: list[str] = []
        self._base = ready_made_base(target.__class__)
        self.subjects: list[Any] = []
        """The first argument of each command: its key, if it has one. For `update`, a list of the keys."""
        self._steps: list[bytes] = []
        self._is_by_keys = self._base in (Dict, Set)
        self._by_key: dict[Any, list[int]] = {None: []}
        """The positions of the steps. Those with several keys are under None."""
        self._repeats = 0
        self._draft: bytes | None = None
        self._drafted = 0
        """How many steps the node has run on that draft."""

    def add(self, command: str, subject: Any, data: bytes) -> None:
        if command == "pop" and self._base is Set:
            self._is_by_keys = False
        self._by_key.setdefault(subject if has_one_key(command, subject) else None, []).append(len(self._steps))
        self._steps.append(data)
        self.commands.append(command)
        is_bulk = command == "update" and hasattr(subject, "__len__")
        self.subjects.append([*subject] if is_bulk else subject)  # the caller may reuse its collection

    def why_unreadable(self, method: str) -> str | None:
        """A call sees the transaction's own writes, or is refused."""
        if method not in ready_made_methods(self.target.__class__):
            return (
                "is a query of your own, which cannot see this transaction's writes to its object: call it before them"
            )
        if self._base is Topic and "publish" in self.commands:
            return (
                "cannot see this transaction's messages, which get their positions at the commit: call it, and read "
                "the state that belongs to it, before the writes"
            )
        return None

    def count_for(self, method: str, subject: Any) -> int:
        """Return on how many steps the result of a call may depend."""
        if self._is_by_keys and has_one_key(method, subject):
            return len(self._by_key[None]) + len(self._by_key.get(subject, ()))
        return len(self._steps)

    def earlier(self, count: int, subject: Any, step: bytes | None, *, may_draft: bool) -> tuple[bytes, ...]:
        """Return `Ask.earlier`, for a call that depends on `count` steps.

        `step` is the call, if it is a command: then call either `add` or `forget_draft`.
        """
        self._repeats += count
        if may_draft and self._repeats > _REPEATS_MAX:
            name = self._draft or b"\0" + runtime.random.randbytes(NEW_DRAFT_BYTES - 1)
            new = self._steps[self._drafted :]
            run = new if step is None else [*new, step]
            self._draft, self._drafted = draft_after(name, run), self._drafted + len(run)
            return name, *new
        if count == len(self._steps):
            return tuple(self._steps)
        return tuple([self._steps[at] for at in sorted(self._by_key[None] + self._by_key.get(subject, []))])

    def forget_draft(self) -> None:
        self._draft, self._drafted = None, 0
