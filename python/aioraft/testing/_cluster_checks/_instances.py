"""`Instance` drives a state outside a node, and `InstanceFactory` makes new ones for the experiments."""

from __future__ import annotations

import itertools
import pickle
import struct
import traceback
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final, NamedTuple

from ..._binding._errors import safe_repr
from ..._binding._state_machine import (
    LOCAL_ERRORS,
    StateMachine,
    call_upgrade,
    has_batch,
    is_claimed,
    restore_at_once,
)
from ..._binding._wire._entries import UPGRADE
from ..._binding._wire._version_reports import encode_upgrade
from ..._core import Entry
from ...objects._replica._objects import Objects
from .._application_code import innermost_application_line
from .._replicas import BYTES_TYPES, chunks_of, own_machine
from ._history import Question, freeze_outcome
from ._isolation import CheckSkipped, stop_if_abandoned
from ._states import State, classes_of, freeze_state, list_attributes, owners_by_label
from ._values import Freezer, Frozen

_VALUES_PER_LOG_MAX: Final = 100_000
"""Limits the work of all experiments on one log."""

_SNAPSHOT_BYTES_MAX: Final = 1 << 19

_MISTAKES: Final = (
    ArithmeticError,
    AttributeError,
    LookupError,
    NameError,
    TypeError,
    ValueError,
    pickle.PickleError,
    struct.error,
)
"""The exceptions that point to a mistake in `snapshot` or `restore`. Others point to the environment."""

_SIGNS_OF_A_LACK: Final = ("'NoneType' object", "closed", "local object")
"""Such an error comes from a helper that only the test's own instances got, from a resource that the test has closed,
or from pickling a class that is defined inside the test."""


class Snapshot(NamedTuple):
    """A snapshot that has been read completely."""

    data: bytes | tuple[bytes, ...]
    version: int
    is_read_later: bool
    """Whether a node would have applied more entries while it read the snapshot."""


class SnapshotFailure(Exception):
    """`snapshot` or `restore` has raised because of a mistake in its code. The message says where."""

    missing_attribute: str | None = None
    """The name in an AttributeError."""


class Instance:
    """A state machine or a set of replicated objects, driven as a node would drive it."""

    def __init__(self, machine: StateMachine[Any], freezer: Freezer, version: int = 1) -> None:
        self.machine = machine
        self._freezer = freezer
        self._version = version

    def state(self) -> State:
        """Return the frozen attributes."""
        return freeze_state(self.machine, self._freezer)

    def apply(self, entry: Entry) -> Frozen:
        """Apply an entry, after any upgrades that it needs. Return its frozen result or exception."""
        while self._version < entry.version:
            self._version += 1
            self._upgrade(entry)
        if has_batch(self.machine):
            return self._outcome(lambda: next(iter(self.machine.apply_batch([entry]))))
        return self._outcome(lambda: self.machine.apply(entry))

    def _upgrade(self, before: Entry) -> None:
        data = encode_upgrade(self._version)
        entry = Entry(
            before.index - 1, before.term, data, timestamp_ns=before.timestamp_ns, kind=UPGRADE, version=self._version
        )
        call_upgrade(own_machine(self.machine), entry)

    def apply_all(self, entries: Iterable[Entry]) -> dict[int, Frozen]:
        """Apply entries, and return their outcomes by index."""
        return {entry.index: self.apply(entry) for entry in entries}

    def ask(self, question: Question) -> Frozen:
        """Run a query, and return its frozen answer or exception."""
        if question.target is None or not isinstance(self.machine, Objects):
            return self._outcome(lambda: self.machine.query(question.data))
        target = self.machine._aioraft_declared[question.target]
        signature = target._schema().queries[question.method]
        return self._outcome(lambda: signature.function(target, *signature.decode(question.data)))

    def digest(self) -> Frozen:
        """Return the frozen `state_digest` of the application's state machine, or its exception."""
        return self._outcome(own_machine(self.machine).state_digest)

    def take_attributes(self, source: Instance, labels: Collection[str]) -> None:
        """Assign some attributes of another instance to this one. The other one must not be used afterward."""
        owners = owners_by_label(self.machine)
        for attribute in list_attributes(source.machine):
            if attribute.label in labels:
                object.__setattr__(owners[attribute.owner_label], attribute.name, attribute.value)

    def _outcome(self, call: Callable[[], object]) -> Frozen:
        stop_if_abandoned()
        try:
            result = call()
        except LOCAL_ERRORS as error:
            raise CheckSkipped(f"a command or query raised {safe_repr(error)} outside a node") from None
        except Exception as error:
            return self._freezer.freeze(error)
        return freeze_outcome(result, self._freezer)

    def snapshot(self, meanwhile: Iterable[Entry] = ()) -> Snapshot:
        """Take a snapshot. Apply the entries `meanwhile` at the first moment at which a node could apply more.

        Raises `SnapshotFailure` or `CheckSkipped`.
        """
        stop_if_abandoned()
        version = self._version
        try:
            taken: Any
            taken, is_live = self.machine._aioraft_take_snapshot()
            if is_live:  # a node applies nothing until it has read such a snapshot
                meanwhile = ()
            is_function = callable(taken) and not hasattr(taken, "__iter__")
            if is_function:
                self.apply_all(meanwhile)
                taken = taken()
            chunks = iter(chunks_of(taken))
            first = list(itertools.islice(chunks, 1))  # a node reads this one at once
            if isinstance(taken, BYTES_TYPES):
                return Snapshot(_read(first)[0], version, is_function)
            if not is_function:
                self.apply_all(meanwhile)
            return Snapshot(_read(itertools.chain(first, chunks)), version, True)
        except CheckSkipped:
            raise
        except Exception as error:
            raise _failure("snapshot", error) from None

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the state. Raises `SnapshotFailure` or `CheckSkipped`."""
        stop_if_abandoned()
        try:
            restore_at_once(self.machine, snapshot.data if isinstance(snapshot.data, bytes) else iter(snapshot.data))
        except Exception as error:
            raise _failure("restore", error) from None
        self._version = snapshot.version


def _read(chunks: Iterable[bytes]) -> tuple[bytes, ...]:
    read: list[bytes] = []
    size_bytes = 0
    for chunk in chunks:
        read.append(chunk)
        size_bytes += len(chunk) + 64  # so that endless empty chunks reach the limit too
        if size_bytes > _SNAPSHOT_BYTES_MAX:
            raise CheckSkipped("the snapshot is too large")
    return tuple(read)


def _failure(method: str, error: Exception) -> SnapshotFailure | CheckSkipped:
    """Return what to raise for an exception of `snapshot` or `restore`."""
    text = f"{method}() raised {safe_repr(error)}"
    stack = list(traceback.walk_tb(error.__traceback__))[::-1]
    place = innermost_application_line(stack)
    line = "" if place is None else f" at {place}"
    innermost, _ = stack[0]
    lacks_variable = innermost.f_globals.get("__name__") == "os"  # the test's `monkeypatch` may have been undone
    if not isinstance(error, _MISTAKES) or lacks_variable or any(sign in text for sign in _SIGNS_OF_A_LACK):
        return CheckSkipped(text + line)
    failure = SnapshotFailure(text + line)
    if isinstance(error, AttributeError):
        failure.missing_attribute = error.name
    return failure


class InstanceFactory:
    """Makes new instances with the test's factory."""

    def __init__(self, make: Callable[[], StateMachine[Any]], classes: tuple[type, ...]) -> None:
        """`classes` are those of the replicas that the instances stand for."""
        self._make = make
        self._classes = classes
        self._freezer = Freezer(_VALUES_PER_LOG_MAX)
        self._made: list[StateMachine[Any]] = []
        self._reader: Instance | None = None

    def adopt(self, machine: StateMachine[Any], version: int) -> Instance:
        """Return an instance for the state of a closed replica."""
        return Instance(machine, self._freezer, version)

    def new(self) -> Instance:
        """Return an instance in its initial state. Raises `CheckSkipped`."""
        stop_if_abandoned()
        try:
            machine = self._make()
        except Exception as error:
            raise CheckSkipped(f"the factory raised {safe_repr(error)} when it was called once more") from None
        if is_claimed(machine) or any(machine is earlier for earlier in self._made):
            raise CheckSkipped("the factory returned an instance that was used before")
        if classes_of(machine) != self._classes:
            raise CheckSkipped("the factory makes instances of different classes")
        self._made.append(machine)
        return Instance(machine, self._freezer)

    def replayed(self, entries: Iterable[Entry]) -> Instance:
        """Return a new instance that has applied these entries."""
        instance = self.new()
        instance.apply_all(entries)
        return instance

    def restored(self, snapshot: Snapshot) -> Instance:
        """Return a new instance that has restored this snapshot."""
        instance = self.new()
        instance.restore(snapshot)
        return instance

    def saved_state(self, snapshot: Snapshot) -> State:
        """Return the state in a snapshot, whose bytes may differ for equal states.

        One instance restores all snapshots, so attributes that come from the factory are always equal.
        """
        if self._reader is None:
            self._reader = self.new()
        self._reader.restore(snapshot)
        return self._reader.state()

    def unsteady_attributes(self, snapshot: Snapshot) -> set[str]:
        """Return the attributes that differ after each restore of the same snapshot, such as a count of restores."""
        first = self.saved_state(snapshot)
        second = self.saved_state(snapshot)
        return {label for label in first | second if first.get(label) != second.get(label)}
