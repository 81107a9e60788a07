"""`Steps`: the commands that an attempt wants to commit. `ObjectSteps`: those of one object.

A transaction sees its own writes, although no replica has applied them. So a read carries the steps on which its
result may depend, and the replica runs them on a *draft* of the object first: a dry run, which changes nothing.
"""

from __future__ import annotations

from typing import Any, Final, cast

from ..._binding._runtime import runtime
from .._classes._bound_command import Method
from .._classes._replicated import Replicated
from .._collections._dict import Dict
from .._collections._ready_made import Set
from .._ready_made_bases import ready_made_base, ready_made_methods
from .._topics._topic import Topic
from .._wire._transactions import KEY, NEW_DRAFT_BYTES, RANGE_SCOPES, Read, draft_after
from ._read_scopes import has_one_key

_SENT_STEPS_MAX: Final = 8
"""Once reads have carried this many steps, the replica is asked to keep its draft. It then runs each step only
once. Otherwise a function that reads after each write would take quadratic time."""


class Steps:
    """All steps of one attempt, in order, and grouped by their objects."""

    def __init__(self) -> None:
        self.encoded: list[bytes] = []
        """Each step as the commit carries it, in order."""
        self.methods: list[Method] = []
        """The command of each step."""
        self.size_bytes = 0
        self.by_object: dict[str, ObjectSteps] = {}
        self.may_keep_drafts = True
        """False once the replica has refused to keep a new draft, as one of an earlier release does."""

    def add(self, target: Replicated, method: Method, subject: Any, data: bytes) -> None:
        self.encoded.append(data)
        self.methods.append(method)
        self.size_bytes += len(data)
        if target._name not in self.by_object:
            self.by_object[target._name] = ObjectSteps(target)
        self.by_object[target._name].add(method.command, subject, data)

    def forget_drafts(self) -> None:
        """Let the next reads begin new drafts. Those of the replica are lost, or of another state or other steps."""
        for steps in self.by_object.values():
            steps.forget_draft()

    def may_change(self, read: Read, subject: Any) -> bool:
        """Guess whether the steps change a read, whose call had the first argument `subject`.

        The answer only decides whether the transaction joins a wait queue, so a wrong one costs only time.
        """
        steps = self.by_object.get(read.name)
        if steps is None:
            return False
        written = [*steps.subjects]
        for keys in steps.subjects:
            if type(keys) is list:  # of an `update`
                written += cast("list[object]", keys)
        if read.scope in RANGE_SCOPES:
            return any(type(key) is str and key.startswith(subject or "") for key in written)
        return read.scope != KEY or subject in written


class ObjectSteps:
    """The steps of one attempt on one object, indexed by key, and the state of the replica's draft for them."""

    def __init__(self, target: Replicated) -> None:
        self.target = target
        self._base = ready_made_base(target.__class__)
        self.commands: list[str] = []
        """The name of each step's command."""
        self.subjects: list[Any] = []
        """The first argument of each command: its key, if it has one. For `update`, a list of the keys."""
        self._encoded: list[bytes] = []
        self._has_independent_keys = self._base in (Dict, Set)
        """Whether a step about one key leaves the results about all other keys unchanged."""
        self._positions_by_key: dict[Any, list[int]] = {None: []}
        """The positions of the steps about each key. Those about several keys are under None."""
        self._sent_count = 0
        """How many steps the reads so far have depended on, together."""
        self._draft_name: bytes | None = None
        self._drafted_count = 0
        """How many steps the replica has run on that draft."""

    def add(self, command: str, subject: Any, data: bytes) -> None:
        if command == "pop" and self._base is Set:  # it picks its element itself
            self._has_independent_keys = False
        key = subject if has_one_key(command, subject) else None
        self._positions_by_key.setdefault(key, []).append(len(self._encoded))
        self._encoded.append(data)
        self.commands.append(command)
        is_bulk = command == "update" and hasattr(subject, "__len__")
        self.subjects.append([*subject] if is_bulk else subject)  # the caller may reuse its collection

    def why_unreadable(self, method: str) -> str | None:
        """Return why a call of this method could not see these steps, and so must be refused. None if it can."""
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
        if self._has_independent_keys and has_one_key(method, subject):
            return len(self._positions_by_key[None]) + len(self._positions_by_key.get(subject, ()))
        return len(self._encoded)

    def steps_to_send(
        self, count: int, subject: Any, own_step: bytes | None, *, may_keep_draft: bool
    ) -> tuple[bytes, ...]:
        """Return `Ask.earlier` for a call that depends on `count` steps.

        `own_step` is the call itself, if it is a command. A kept draft then includes it, so the caller must either
        `add` that step, or call `forget_draft`.
        """
        self._sent_count += count
        if may_keep_draft and self._sent_count > _SENT_STEPS_MAX:
            return self._continue_draft(own_step)
        if count == len(self._encoded):
            return tuple(self._encoded)
        positions = sorted(self._positions_by_key[None] + self._positions_by_key.get(subject, []))
        return tuple([self._encoded[position] for position in positions])

    def _continue_draft(self, own_step: bytes | None) -> tuple[bytes, ...]:
        """Return the name of the replica's draft, or of a new one, and the steps that this draft lacks."""
        name = self._draft_name or b"\0" + runtime.random.randbytes(NEW_DRAFT_BYTES - 1)
        missing = self._encoded[self._drafted_count :]
        run_on_draft = missing if own_step is None else [*missing, own_step]
        self._draft_name = draft_after(name, run_on_draft)
        self._drafted_count += len(run_on_draft)
        return name, *missing

    def forget_draft(self) -> None:
        self._draft_name = None
        self._drafted_count = 0
