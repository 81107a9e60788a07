"""`Objects`: the state machine that a node's replicated objects form together, and the digests of their state."""

from __future__ import annotations

import asyncio
import logging
import types
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from .._core import Entry
from .._entries import OBJECT, TIME
from .._errors import ConfigError, NodeClosedError, RaftError, ReentrantCallError, safe_repr
from .._snapshots import SnapshotData
from .._state_machine import (
    LOCAL_ERRORS,
    Digests,
    StateComparison,
    StateMachine,
    _overrides,
    check_state_machine,
    has_batch,
    has_snapshot,
    value_digest,
)
from ._answers import Answers
from ._caller import Caller, KnownCommands, Method, Methods
from ._fields import Fields, InitialFields, read_fields, write_fields
from ._replicated import Replicated, check_objects, check_target
from ._snapshot_codec import SnapshotCodec
from ._values import form, split_header

if TYPE_CHECKING:
    from .._core import Core
    from .._groups import Group
    from .._node import Node
    from .._state_machine import StateMachine
    from ._remote import Remote

__all__ = [
    "Objects",
    "ObjectsMismatch",
]


_ALARM_MAX_S: Final = 9e9
"""The latest time at which an object's `wake` can be due, some 285 years: the core counts nanoseconds in 64 bits."""

_log = logging.getLogger("aioraft.objects")


class ObjectsMismatch(BaseException):
    """The log contains a command that this node's objects do not have. The node must not skip the command, so it stops.

    This exception is the cause of the node's `FatalError`. It is a BaseException, because an Exception that `apply`
    raises is the result of the entry, and does not stop the node.
    """


class Objects(StateMachine[Any]):
    """Named replicated objects as one state machine. `Node(objects=...)` creates it by itself.

    The clusters and simulations of `aioraft.testing` need it, since they take a function that returns a state machine:

    ```python
    async with Cluster(3, lambda: Objects({"hits": Counter()})) as cluster:
        await Counter.on(cluster.nodes[1], "hits").add(5)
    ```

    A `state_machine` beside the objects applies the commands of `Node.propose`, one entry at a time.
    """

    def __init__(self, objects: Mapping[str, Replicated], state_machine: StateMachine[Any] | None = None) -> None:
        """Raises `ConfigError` if an object cannot be replicated, or belongs to a node already."""
        for name, target in check_objects(objects).items():
            check_target(name, target)
        self.targets = dict(sorted(objects.items()))
        if state_machine is not None:
            _check_state_machine(state_machine)
        self.own = state_machine
        self.entry = Entry(0, 0, b"")
        self.caller: Caller | None = None
        self.open_caller: Caller | None = None
        self.unfinished: set[asyncio.Task[None]] = set()
        self.is_frozen = False
        """Whether changes of the state are refused. True from the node's start on, except while the node applies
        entries or restores a snapshot."""
        self.remote: Remote | None = None
        self._core: Core | None = None
        self._is_applying = False
        self._alarm: float | None = None
        self._too_long: set[str] = set()  # fields that are too long to be compared
        self._due = 0.0
        """When an object's `wake` or the comparison of the state is next due, whichever is earlier. This is replicated
        time: `_run_due` runs before the first entry whose timestamp has reached it."""
        for name, target in self.targets.items():
            target._home, target._name = self, name
            object.__setattr__(target, "_checked", target._schema().checked)  # `__new__` lacked the type parameters
            for table, hint in target._schema().tables.items():
                getattr(target, table)._attach(self, hint)
        self._methods = Methods(self.targets)
        self._dispatch_info = {head: _dispatch_info(method) for head, method in self._methods.by_head.items()}
        self._known_commands = KnownCommands(self._methods.versions(), InitialFields(self.targets))
        self.copies = StateComparison(self._known_commands.encode_report, self._find_key)
        self._answers = Answers(self.targets, self._methods)
        self._snapshot_codec = SnapshotCodec(self.targets, self._known_commands, state_machine)
        self._load({name: read_fields(target, write_fields(target)) for name, target in self.targets.items()})

    def attach(self, node: Node[Any] | Group[Any], core: Core) -> None:
        self._core = core
        self.caller = self.open_caller = Caller(node, core, self._methods, self._known_commands)
        self.is_frozen = True
        self.move_alarm()

    @property
    def parts(self) -> list[object]:
        """The objects, and the application's state machine if there is one."""
        return [*self.targets.values(), *([] if self.own is None else [self.own])]

    # What the core calls

    def apply(self, entry: Entry) -> Any:
        """Apply a command of an object, or of the application's state machine."""
        [result] = self.apply_batch([entry])
        if isinstance(result, Exception):
            raise result
        return result

    def apply_batch(self, entries: Sequence[Entry]) -> list[Any]:
        """Apply several entries in one call from the core, which is faster. An exception takes the place of a
        result.
        """
        results: list[Any] = []
        steps = self._dispatch_info
        self.open_caller, self._is_applying, self.is_frozen = None, True, False
        try:
            for entry in entries:
                self.entry = entry
                try:
                    if self._due <= entry.timestamp:
                        self._run_due(entry)
                    if entry.kind != OBJECT:
                        results.append(self._apply_other(entry))
                        continue
                    data = entry.data
                    try:
                        end = data[0] + 1
                        call, decode, plain, copy = steps[data[:end]]
                        arguments = decode(data[end:])
                    except (IndexError, KeyError, ValueError) as error:
                        raise self._mismatch_error(data, error) from None
                    result = call(*arguments)
                    results.append(result if type(result) in plain else copy(result))
                except Exception as error:  # the core decides which exceptions are results
                    results.append(error)
        finally:
            self.open_caller, self._is_applying, self.is_frozen = self.caller, False, self.caller is not None
        if self.caller is not None:
            self.caller.gate.applied(entries)
        return results

    def query(self, question: bytes) -> Any:
        """Pass a query to the application's state machine."""
        if self.own is None:
            raise ConfigError("these nodes have no state_machine that could answer: ask one of their objects")
        return self.own.query(question)

    def query_object(self, question: bytes) -> Any:
        return self._answers.answer(question, self.caller)

    def snapshot(self) -> SnapshotData:
        """Return the state of all objects, and of the application's state machine."""
        if self.caller is not None:
            self._known_commands.forget_others(self.caller.members())
        return self._snapshot_codec.take(self.entry)

    def restore(self, data: Any) -> None:
        """Replace the state of all objects, and of the application's state machine, by that in a snapshot."""
        self.is_frozen = False
        try:
            entry, saved = self._snapshot_codec.restore(data, is_new=self.entry.index == 0)
            self.entry = entry or self.entry
            self.copies.restart()
            self._load(saved)
            if self.caller is not None:
                self.caller.gate.applied(())
        finally:
            self.is_frozen = self.caller is not None

    # Internal methods

    def _load(self, saved: Mapping[str, Any]) -> None:
        """Call `load` of all objects. New objects need it too, so that they equal restored ones."""
        for name, target in self.targets.items():
            target.load(saved[name])
        self.move_alarm()

    def _mismatch_error(self, data: bytes, error: Exception) -> ObjectsMismatch:
        head, _ = split_header(data)
        method = self._methods.by_head.get(head)
        if method is None:
            return ObjectsMismatch(
                f"this node does not know {head[1:].decode(errors='replace')!r} (object/command/version), which others "
                "have used: start it with the same objects, in a build that is not older"
            )
        return ObjectsMismatch(
            f"{method.signature.what} takes other arguments on this node than on the caller, both in version "
            f"{method.version}: give a changed command the next version ({error}). Run the newest build on this node"
        )

    def _apply_other(self, entry: Entry) -> Any:
        if entry.kind == TIME:
            return self._receive(entry.data)
        if self.own is None:
            raise ConfigError("these nodes have no state_machine that could apply it: call one of their objects")
        if not has_batch(self.own):
            return self.own.apply(entry)
        [result] = self.own.apply_batch([entry])
        if isinstance(result, Exception):
            raise result
        return result

    def _receive(self, note: bytes) -> None:
        if note:
            node, asks, report = self._known_commands.receive(note)
            if asks and self.caller is not None:
                self.caller.answer(node)
            if report is not None:
                self.copies.receive(node, report)

    def _run_due(self, entry: Entry) -> None:
        if entry.kind != TIME and self.copies.due_ns <= entry.timestamp_ns:
            logged = self._known_commands.initial_fields.logged_values
            self.copies.compare(entry, lambda: digests_of(self.targets, logged, self.own, self._too_long))
            self._update_due()
        if self._alarm is not None and self._alarm <= entry.timestamp:
            self._wake(entry)

    def _find_key(self, part: str, row: int) -> str | int | None:
        name, _, table = part.rpartition(".")
        key: str | int | None = getattr(self.targets[name], table)._key_of(row)
        return key

    def _update_due(self) -> None:
        compare_at = self.copies.due_ns / 1e9
        self._due = compare_at if self._alarm is None else min(self._alarm, compare_at)

    def _wake(self, entry: Entry) -> None:
        """Call `wake` of the objects whose time has come, in the same order on every node."""
        for name, target in self.targets.items():
            if target._alarm is not None and target._alarm <= entry.timestamp:
                target._alarm = None
                try:
                    target.wake()
                except LOCAL_ERRORS:
                    raise
                except Exception:
                    _log.exception("%s.wake failed for %r, on every node", type(target).__name__, name)
        self.move_alarm()

    def refusal(self, what: str) -> RaftError:
        """Return the error for a call of `what` that cannot be sent."""
        if self._is_applying:
            return ReentrantCallError(
                f"{what} was called inside a command, which cannot wait for it: move shared code to a plain method"
            )
        return NodeClosedError(f"{what}: the node of this object is not started yet")

    def move_alarm(self) -> None:
        """Set the core's alarm to the earliest `wake_at` time of all objects. Called when such a time has changed."""
        self._alarm = min(
            (target._alarm for target in self.targets.values() if target._alarm is not None), default=None
        )
        self._update_due()
        if self._core is not None:
            # A microsecond later: `entry.timestamp` is a rounded float, and could be before the alarm otherwise.
            self._core.set_alarm(
                None if self._alarm is None else int(max(0.0, min(_ALARM_MAX_S, self._alarm)) * 1e9) + 1000
            )


def _dispatch_info(method: Method) -> tuple[Any, ...]:
    """Return what `apply_batch` needs of a method, looked up once instead of for each entry."""
    signature = method.signature
    return types.MethodType(signature.function, method.target), signature.decode, signature.plain, signature.copy


def _check_state_machine(machine: StateMachine[Any]) -> None:
    check_state_machine(machine)
    if isinstance(machine, Objects):
        raise ConfigError("state_machine is an Objects itself: pass all objects to one Objects")
    if not has_snapshot(machine):
        raise ConfigError(
            f"state_machine = {safe_repr(machine)} has no snapshot(), which it needs when used with objects"
        )
    if _overrides(machine, "durable_applied"):
        raise ConfigError(
            f"state_machine = {safe_repr(machine)} is durable by itself, and objects are not: what it has applied "
            "would not be applied to them after a restart"
        )


# Longer fields are not compared: a digest encodes the whole field, and no entry can be applied meanwhile.
_FIELD_BYTES_MAX: Final = 1 << 16


def digests_of(
    targets: Mapping[str, Replicated], logged: Mapping[str, Fields], own: StateMachine[Any] | None, too_long: set[str]
) -> Digests:
    """Return a digest of each field and table, by the names of the object and the attribute, and the digest of the
    state machine `own`, if it has one.

    Only the fields in `logged` are compared: their initial values are in the log (`InitialFields`), while others may
    still differ between nodes. Fields in `too_long` are left out. So is what `Replicated.save` returns, since it may
    contain sets, whose order differs between processes.
    """
    digests: dict[str, tuple[int, ...]] = {}
    for name, target in targets.items():
        schema, fields = target._schema(), logged.get(name, {})
        for field in fields.keys() & schema.writers.keys():
            if f"{name}.{field}" in too_long:
                continue
            try:
                data = schema.writers[field](getattr(target, field))
            except (TypeError, ValueError, OverflowError):  # then a snapshot fails as well, with an error
                continue
            if len(data) > _FIELD_BYTES_MAX:
                too_long.add(f"{name}.{field}")
            digests[f"{name}.{field}"] = form(schema.hints[field]), crc32(data)
        for table in schema.tables if fields else ():
            digests[f"{name}.{table}"] = (form(schema.hints[table]), *getattr(target, table)._digest())
    digest = None if own is None else value_digest(own.state_digest())
    return digests if digest is None else {**digests, "state_digest()": (0, digest)}
