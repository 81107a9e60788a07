"""`UndeclaredErrors`: the exceptions of a simulation's commands and queries that no `raises=` declares.

An exception is the result of its entry, and every replica raises the same one. So no comparison finds a typo.
"""

from __future__ import annotations

import binascii
import dataclasses
import json
import pickle
import struct
import traceback
from typing import Any, Final

import msgspec

from .._binding._errors import safe_repr
from .._binding._state_machine import StateMachine, declared_classes, is_refusal
from .._binding._wire._entries import OBJECT, TIME
from .._core import Entry
from ..objects._classes._signature import Signature
from ..objects._replica._objects import Objects
from ..objects._wire._headers import split_header
from ._application_code import Line, innermost_application_line
from ._findings import Finding

_INPUTS_MAX: Final = 100_000
"""How many distinct commands are remembered, so that a long run needs no more memory than a short one."""

_DECODING_ERRORS: Final = (
    json.JSONDecodeError,
    UnicodeDecodeError,
    binascii.Error,
    msgspec.DecodeError,
    pickle.UnpicklingError,
    struct.error,
)


@dataclasses.dataclass
class _Origin:
    """The exceptions of one class from one line. It keeps none of them, because they would keep replicas alive."""

    kind: type[BaseException]
    place: str
    """Such as " at shop.py:12". An exception that `apply_batch` returns may have none."""
    first_text: str
    needs_event_loop: bool
    """Whether the code has asked for the running event loop, which a node has, but a simulation has not."""
    count: int = 0
    inputs: set[int] = dataclasses.field(default_factory=set[int])
    """The hashes of the commands or queries that have raised here."""


class UndeclaredErrors:
    """Counts the outcomes of commands, or those of queries, and groups their undeclared exceptions by line."""

    def __init__(self, calls: str) -> None:
        """`calls` is "commands" or "queries", for the reports."""
        self._calls = calls
        self._count = 0
        self._origins: dict[tuple[str, Line | None], _Origin] = {}
        self._accepted_inputs: set[int] = set()

    def record_entry(self, machine: StateMachine[Any], entry: Entry, error: BaseException | None) -> None:
        """Record the outcome of an entry. Call this once, for the replica that applies it first."""
        if entry.kind != TIME:
            self.record(entry.data, None if error is None or is_declared(machine, entry, error) else error)

    def record(self, data: bytes, undeclared: BaseException | None) -> None:
        """Record a command or query, with its exception if that is undeclared."""
        self._count += 1
        if undeclared is None:
            _remember(self._accepted_inputs, data)
            return
        line = innermost_application_line(reversed(list(traceback.walk_tb(undeclared.__traceback__))))
        key = type(undeclared).__qualname__, line
        if key not in self._origins:
            place = "" if line is None else f" at {line}"
            text = f"{_describe(undeclared)}{place}, first for {safe_repr(data)}"
            needs_event_loop = type(undeclared) is RuntimeError and undeclared.args == ("no running event loop",)
            self._origins[key] = _Origin(type(undeclared), place, text, needs_event_loop)
        self._origins[key].count += 1
        _remember(self._origins[key].inputs, data)

    def total_failure_text(self) -> str | None:
        """Return a warning if every call has raised an undeclared exception."""
        origins = [origin for origin in self._origins.values() if not origin.needs_event_loop]
        if not origins or sum(origin.count for origin in origins) < self._count:
            return None
        most_frequent = max(origins, key=lambda origin: origin.count)
        return (
            f"all {self._count} {self._calls} of the simulation raised an undeclared exception, so it has checked "
            f"almost nothing: {most_frequent.first_text}. Fix that code, or the {self._calls} of the test"
        )

    def findings(self) -> list[Finding]:
        """Return a finding for each line that has raised. It is only a note if the code may well be correct."""
        findings: list[Finding] = []
        for origin in self._origins.values():
            # A note has nothing that depends on the seed, so the summary lists it once for all seeds.
            note = f"Some {self._calls} raised {origin.kind.__name__}{origin.place}"
            if origin.needs_event_loop:
                findings.append(Finding(f"{note}, because a simulation has no event loop.", is_note=True))
            elif self._is_malformed_input(origin):
                findings.append(Finding(f"{note}. They seem malformed, and so checked nothing.", is_note=True))
            else:
                text = (
                    f"{origin.count} of {self._count} {self._calls} raised an undeclared exception: "
                    f"{origin.first_text}.\nFix the code, or declare the exception with raises= if it is a rejection."
                )
                findings.append(Finding(text))
        return findings

    def _is_malformed_input(self, origin: _Origin) -> bool:
        """Whether the input is at fault rather than the code. A test may send garbage on purpose."""
        if not origin.inputs.isdisjoint(self._accepted_inputs):
            return False  # the same input has succeeded in another state
        if issubclass(origin.kind, _DECODING_ERRORS):
            return True
        # `int(b"x")` raises a ValueError, but so does `max([])`. Only repeated input shows that no state is involved.
        return origin.kind is ValueError and origin.count >= 2 * len(origin.inputs)


def _remember(inputs: set[int], data: bytes) -> None:
    if len(inputs) < _INPUTS_MAX:
        inputs.add(hash(data))


def is_declared(machine: StateMachine[Any], entry: Entry, error: BaseException) -> bool:
    """Whether the code that has applied `entry` declares this exception."""
    if not isinstance(machine, Objects):
        return is_refusal(machine, error) or _is_declared_fault(machine, error)
    if entry.kind != OBJECT:
        return machine._aioraft_own is not None and is_declared(machine._aioraft_own, entry, error)
    method = machine._dispatcher.methods.get(split_header(entry.data)[0])
    return method is not None and is_expected_of(method.signature, error)


def _is_declared_fault(machine: StateMachine[Any], error: BaseException) -> bool:
    return isinstance(error, tuple(declared_classes(type(machine), "_aioraft_faults")))


def is_expected_of(signature: Signature, error: BaseException) -> bool:
    """Whether an object's method declares this exception. Those of ready-made objects are documented instead."""
    return isinstance(error, signature.raises) or signature.function.__module__.startswith("aioraft.")


def _describe(error: BaseException) -> str:
    """Return an exception's class and message. Unlike `repr`, this survives a faulty `__str__`."""
    return traceback.format_exception_only(error)[0].strip()[:300]
