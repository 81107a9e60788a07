"""`Instance` drives a state outside a node, and `InstanceFactory` makes new ones for the experiments."""

from __future__ import annotations

import contextlib
import functools
import itertools
import pathlib
import pickle
import random
import struct
import tempfile
import traceback
from collections.abc import Callable, Collection, Generator, Iterable
from typing import Any, Final, NamedTuple, TypeAlias

from ..._binding._errors import safe_repr
from ..._binding._replica._snapshots import _as_bytes, _as_iterator
from ..._binding._state_machine import (
    LOCAL_ERRORS,
    StateMachine,
    call_upgrade,
    has_batch,
    has_folder,
    is_claimed,
    is_durable,
    restore_at_once,
)
from ..._binding._wire._entries import UPGRADE
from ..._binding._wire._version_reports import encode_upgrade
from ..._core import Entry
from ...objects._replica._objects import Objects
from ...objects._tables._large_results import Listing
from .._application_code import innermost_application_line
from .._clocks import Clock, Clocks
from ._calls import Question, freeze_outcome
from ._isolation import CheckSkipped, stop_if_abandoned
from ._states import (
    State,
    classes_of,
    freeze_attribute,
    list_attributes,
    list_ready_made_attributes,
    own_machine,
    owners_by_label,
)
from ._values import Freezer, Frozen

BYTES_TYPES: Final = (bytes, bytearray, memoryview)

_SNAPSHOT_BYTES_MAX: Final = 1 << 26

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


SnapshotData: TypeAlias = bytes | tuple[bytes, ...]
"""One value or chunks, whichever `restore` expects."""


class Snapshot(NamedTuple):
    """A snapshot that has been read completely."""

    data: SnapshotData
    version: int
    is_read_later: bool
    """Whether a node would have applied more entries while it read the snapshot."""


class SavedState(NamedTuple):
    """A whole state, in the form by which its class is compared: see `saved_differences`."""

    data: SnapshotData
    is_comparable: bool = False
    """Whether `data` is from `comparable_state`, rather than from `snapshot`."""

    @classmethod
    def of(cls, machine: StateMachine[Any]) -> SavedState:
        """Raises what the application raises."""
        comparable = machine.comparable_state()
        return cls(take_snapshot(machine)) if comparable is None else cls(comparable, is_comparable=True)

    def to_bytes(self) -> bytes:
        return b"".join(self.data) if isinstance(self.data, tuple) else self.data


def take_snapshot(machine: StateMachine[Any]) -> SnapshotData:
    """Take a snapshot, and read it at once. Raises what the application raises."""
    snapshot = machine.snapshot()
    if callable(snapshot):
        snapshot = snapshot()
    return _as_bytes(snapshot) if isinstance(snapshot, BYTES_TYPES) else tuple(_chunks_of(snapshot))


def _chunks_of(snapshot: object) -> Iterable[bytes]:
    return (_as_bytes(snapshot),) if isinstance(snapshot, BYTES_TYPES) else map(_as_bytes, _as_iterator(snapshot))


class SnapshotFailure(Exception):
    """`snapshot` or `restore` has raised. The message says where, and `__cause__` is the exception."""

    def __init__(self, method: str, error: Exception) -> None:
        text = f"{method}() raised {safe_repr(error)}"
        stack = list(traceback.walk_tb(error.__traceback__))[::-1]
        place = innermost_application_line(stack)
        super().__init__(text if place is None else f"{text} at {place}")
        innermost, _ = stack[0]
        lacks_variable = innermost.f_globals.get("__name__") == "os"  # the test's `monkeypatch` may have been undone
        lacks_something = lacks_variable or any(sign in text for sign in _SIGNS_OF_A_LACK)
        self.points_to_code = isinstance(error, _MISTAKES) and not lacks_something
        """Whether a mistake in the method is likelier than that the instance lacks what the test's own had."""
        self.missing_attribute = error.name if isinstance(error, AttributeError) else None


class Instance:
    """A state machine or a set of replicated objects, driven as a node would drive it."""

    def __init__(self, machine: StateMachine[Any], factory: InstanceFactory, version: int = 1) -> None:
        self.machine = machine
        self.shows_whole_state = bool(classes_of(machine))
        """False if `state` may have missed data: in a file, in an opaque object, or in aioraft's own bookkeeping."""
        self._factory = factory
        self._version = version

    def state(self) -> State:
        """Return the frozen attributes."""
        stop_if_abandoned()
        state: State = {}
        for attribute in [*list_attributes(self.machine), *list_ready_made_attributes(self.machine)]:
            # It is slow to find out that an attribute is too large, so only the first instance tries.
            freezer = Freezer(0) if attribute.label in self._factory.too_large else Freezer.for_large_values()
            state[attribute.label] = freezer.or_placeholder(functools.partial(freeze_attribute, attribute.value))
            self.shows_whole_state &= freezer.has_seen_all
            if freezer.budget < 0:
                self._factory.too_large.add(attribute.label)
        return state

    def apply(self, entry: Entry) -> Frozen:
        """Apply an entry, after any upgrades that it needs. Return its frozen result or exception."""
        return freeze_large(self._apply(entry))

    def replay(self, entries: Iterable[Entry]) -> None:
        """Apply entries, and ignore their outcomes."""
        for entry in entries:
            self._apply(entry)

    def _apply(self, entry: Entry) -> object:
        while self._version < entry.version:
            self._version += 1
            self._upgrade(entry)
        if has_batch(self.machine):
            return _outcome_of(lambda: next(iter(self.machine.apply_batch([entry]))))
        return _outcome_of(lambda: self.machine.apply(entry))

    def _upgrade(self, before: Entry) -> None:
        data = encode_upgrade(self._version)
        entry = Entry(
            before.index - 1, before.term, data, timestamp_ns=before.timestamp_ns, kind=UPGRADE, version=self._version
        )
        call_upgrade(own_machine(self.machine), entry)

    def ask(self, question: Question) -> Frozen:
        """Run a query, and return its frozen answer or exception."""
        # Unlike a command, a query may use the local clock and random numbers. So every instance gets the same ones.
        random.seed(0)
        with self._factory.at_fixed_time():
            return freeze_large(_outcome_of(lambda: run_query(self.machine, question)))

    def digest(self) -> Frozen:
        """Return the frozen `state_digest` of the application's state machine, or its exception."""
        with self._factory.at_fixed_time():
            return freeze_large(_outcome_of(own_machine(self.machine).state_digest))

    def saved(self) -> SavedState:
        """Return the state for a comparison. Raises `SnapshotFailure` or `CheckSkipped`."""
        with self._factory.at_fixed_time():
            comparable = self.machine.comparable_state()
        return SavedState(self.snapshot().data) if comparable is None else SavedState(comparable, is_comparable=True)

    def take_attributes(self, source: Instance, labels: Collection[str]) -> None:
        """Assign some attributes of another instance to this one. The other one must not be used afterward."""
        owners = owners_by_label(self.machine)
        for attribute in list_attributes(source.machine):
            if attribute.label in labels:
                object.__setattr__(owners[attribute.owner_label], attribute.name, attribute.value)

    def snapshot(self, meanwhile: Iterable[Entry] = ()) -> Snapshot:
        """Take a snapshot. Apply the entries `meanwhile` at the first moment at which a node could apply more.

        Raises `SnapshotFailure` or `CheckSkipped`.
        """
        stop_if_abandoned()
        with _calling("snapshot"), self._factory.at_fixed_time():
            version = self._version
            taken: Any
            taken, is_live = self.machine._aioraft_take_snapshot()
            if is_live:  # a node applies nothing until it has read such a snapshot
                meanwhile = ()
            is_function = callable(taken) and not hasattr(taken, "__iter__")
            if is_function:
                self.replay(meanwhile)
                taken = taken()
            chunks = iter(_chunks_of(taken))
            first = list(itertools.islice(chunks, 1))  # a node reads this one at once
            if isinstance(taken, BYTES_TYPES):
                return Snapshot(_read(first)[0], version, is_function and not is_live)
            if not is_function:
                self.replay(meanwhile)
            return Snapshot(_read(itertools.chain(first, chunks)), version, not is_live)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the state. Raises `SnapshotFailure` or `CheckSkipped`."""
        self.restore_data(snapshot.data)
        self._version = snapshot.version

    def restore_data(self, data: SnapshotData) -> None:
        """Like `restore`, for an instance that applies no further entries."""
        stop_if_abandoned()
        with _calling("restore"):
            restore_at_once(self.machine, iter(data) if isinstance(data, tuple) else data)


def run_query(machine: StateMachine[Any], question: Question) -> object:
    """Return the answer to a query. Raises what the query raises."""
    if question.target is None or not isinstance(machine, Objects):
        return machine.query(question.data)
    target = machine._aioraft_declared[question.target]
    signature = target._schema().queries[question.method]
    answer = signature.function(target, *signature.decode(question.data))
    return answer.written_by(signature.write).decoded(signature.read) if type(answer) is Listing else answer


def freeze_large(outcome: object) -> Frozen:
    """Return a frozen result or exception, of almost any size."""
    return Freezer.for_large_values().or_placeholder(functools.partial(freeze_outcome, outcome))


def _outcome_of(call: Callable[[], object]) -> object:
    stop_if_abandoned()
    try:
        return call()
    except LOCAL_ERRORS as error:
        raise CheckSkipped(f"a command or query raised {safe_repr(error)} outside a node") from None
    except Exception as error:
        return error


@contextlib.contextmanager
def _calling(method: str) -> Generator[None, None, None]:
    try:
        yield
    except CheckSkipped:
        raise
    except Exception as error:
        raise SnapshotFailure(method, error) from error


def _read(chunks: Iterable[bytes]) -> tuple[bytes, ...]:
    read: list[bytes] = []
    size_bytes = 0
    for chunk in chunks:
        read.append(chunk)
        size_bytes += len(chunk) + 64  # so that endless empty chunks reach the limit too
        if size_bytes > _SNAPSHOT_BYTES_MAX:
            raise CheckSkipped("the snapshot is too large")
    return tuple(read)


@contextlib.contextmanager
def with_folders(make: Callable[[], StateMachine[Any]]) -> Generator[Callable[[], StateMachine[Any]], None, None]:
    """Yield a factory that gives each state machine with `folder=True` a temporary directory."""
    with contextlib.ExitStack() as stack:

        def make_with_folder() -> StateMachine[Any]:
            machine = make()
            if has_folder(machine):
                machine.open_folder(pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="aioraft-"))))
                stack.callback(machine.close_folder)
            return machine

        yield make_with_folder


class InstanceFactory:
    """Makes new instances with the test's factory."""

    def __init__(
        self, make: Callable[[], StateMachine[Any]], like: StateMachine[Any], clocks: Clocks, now_s: float
    ) -> None:
        """The instances stand for replicas such as `like`. `clocks` must be installed while they are used."""
        self.classes = classes_of(like)
        self.is_durable = is_durable(like)
        self.clocks = clocks
        self.now_s = now_s
        self.too_large: set[str] = set()
        """The labels of the attributes that cannot be compared."""
        self._make = make
        self._last_made: StateMachine[Any] | None = None

    def at_fixed_time(self) -> contextlib.AbstractContextManager[None]:
        """Let the application read the same time as in every other such block."""
        return self.clocks.at(Clock(self.now_s))

    def adopt(self, machine: StateMachine[Any], version: int = 1) -> Instance:
        """Return an instance for the state of a replica."""
        return Instance(machine, self, version)

    def new(self) -> Instance:
        """Return an instance in its initial state. Raises `CheckSkipped`."""
        stop_if_abandoned()
        try:
            with self.at_fixed_time():
                machine = self._make()
        except Exception as error:
            raise CheckSkipped(f"the factory raised {safe_repr(error)} when it was called once more") from None
        if is_claimed(machine) or machine is self._last_made:
            raise CheckSkipped("the factory returned an instance that was used before")
        if classes_of(machine) != self.classes:
            raise CheckSkipped("the factory makes instances of different classes")
        self._last_made = machine
        return Instance(machine, self)

    def replayed(self, entries: Iterable[Entry]) -> Instance:
        """Return a new instance that has applied these entries."""
        instance = self.new()
        instance.replay(entries)
        return instance

    def restored(self, snapshot: Snapshot) -> Instance:
        """Return a new instance that has restored this snapshot."""
        instance = self.new()
        instance.restore(snapshot)
        return instance
