"""`Objects`: the state machine that a node's replicated objects form together, with its snapshots (`SnapshotCodec`) and
digests. `Answers` handles the read-only requests of clients about the objects, which `_remote` calls *questions*.

A client has no copy of the objects, and may run another build of the application. So its node checks a command before
the client proposes it: an entry that some node could not apply would stop that node.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import types
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast
from zlib import crc32

from .._core import Entry
from .._entries import OBJECT, TIME
from .._errors import ConfigError, NodeClosedError, RaftError, ReentrantCallError, describe_type, safe_repr
from .._snapshots import _CHUNK, SnapshotData, _as_bytes, _as_iterator, _is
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
from ._caller import Caller, KnownCommands, Method, Methods
from ._remote import Admission
from ._replicated import Replicated, check_objects, check_target
from ._values import command_header, decoder, encoder, form, split_header, writer

if TYPE_CHECKING:
    from .._core import Core
    from .._groups import Group
    from .._node import Node
    from .._state_machine import StateMachine
    from ._remote import Remote

__all__ = [
    "Answers",
    "InitialFields",
    "Objects",
    "ObjectsMismatch",
]


class Answers:
    """Answers a client's read-only requests: runs its queries, and checks its commands before they are proposed."""

    def __init__(self, targets: Mapping[str, Replicated], methods: Methods) -> None:
        self._targets = targets
        self._methods = methods
        self._read = decoder(Any)

    def answer(self, question: bytes, caller: Caller | None) -> Any:
        """Return the answer. Exceptions are sent to the client. `caller` is None before the node has started."""
        match self._read(question):
            case ["command", target, command, calls]:
                return self._admit(self._target(target), command, calls, caller)
            case ["entries", entries]:
                return caller is not None and self._admits_all(entries, caller)
            case ["query", target, query, arguments]:
                return self._query(self._target(target), query, arguments)
            case other:
                raise ConfigError(
                    f"the client asks for {safe_repr(other)}, which needs a newer aioraft: upgrade the nodes"
                )

    def _target(self, name: str) -> Replicated:
        if name not in self._targets:
            raise ConfigError(f"the nodes have no object {name!r}: they have {', '.join(map(repr, self._targets))}")
        return self._targets[name]

    def _admits_all(self, entries: list[bytes], caller: Caller) -> bool:
        """Return whether every voter can apply all these commands, which a client's `AdmissionBatcher` has sent."""
        methods = set[Method]()
        for data in entries:
            beginning, arguments = split_header(data)
            method = self._methods.by_head.get(beginning)
            if method is None:
                return False
            try:
                method.signature.decode(arguments)
            except ValueError:
                return False
            methods.add(method)
        return not any(caller.lacking(method) for method in methods)

    def _admit(
        self, target: Replicated, command: str, calls: list[tuple[int, bytes]], caller: Caller | None
    ) -> Admission:
        known = [
            (method, arguments)
            for version, arguments in calls
            if (method := self._methods.by_head.get(command_header(target._name, command, version))) is not None
        ]
        if not known:
            raise _unknown_method_error(target, command)
        if caller is None:
            return 0, []
        lacking = [caller.lacking(method) for method, _ in known]
        for (method, arguments), nodes in zip(known, lacking, strict=True):
            if not nodes:
                method.signature.read_arguments(arguments)
                return method.version, []
        return 0, lacking[0]

    def _query(self, target: Replicated, query: str, arguments: bytes) -> Any:
        signature = target._schema().queries.get(query)
        if signature is None:
            raise _unknown_method_error(target, query)
        result = signature.function(target, *signature.read_arguments(arguments))
        return result if type(result) in signature.plain else signature.copy(result)


def _unknown_method_error(target: Replicated, method: str) -> ConfigError:
    return ConfigError(
        f"the nodes do not know {method} of {target._name!r}, which is a {type(target).__name__} there, in the form "
        "that this client calls: use the same class, and upgrade nodes before their clients"
    )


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


_SNAPSHOT_MAGIC: Final = b"aioraft.objects 1\n"
"""The beginning of snapshots with objects. A snapshot without it was taken before the application had objects, and
contains only the state machine's state."""


class SnapshotCodec:
    """Takes snapshots and restores them, in chunks.

    Fields with their initial value are left out. So a build that lacks a field or an object can restore the snapshots
    of a build that has it, as long as no command has changed it.
    """

    def __init__(
        self, targets: Mapping[str, Replicated], known_commands: KnownCommands, own: StateMachine[Any] | None
    ) -> None:
        """`own` is the application's state machine, if it has one."""
        self._targets = targets
        self._known_commands = known_commands
        self._own = own

    def take(self, entry: Entry) -> SnapshotData:
        """Return the state after `entry`, in chunks that later commands do not change."""
        position = {"index": entry.index, "term": entry.term, "timestamp_ns": entry.timestamp_ns}
        parts: list[Iterable[bytes]] = [[_SNAPSHOT_MAGIC + encoder()({**position, **self._known_commands.save()})]]
        for name, target in self._targets.items():
            initial = self._known_commands.initial_fields.fields[name]
            fields = {field: data for field, data in write_fields(target).items() if data != initial[field]}
            if fields or target._alarm is not None:
                check_fields(target, fields)
                parts.append([encoder()(("object", name, target._alarm, fields))])
            parts += [_table_chunks(name, table, getattr(target, table)) for table in target._schema().tables]
        objects = chain.from_iterable(parts)
        if self._own is None:
            return objects
        snapshot: Any = self._own.snapshot()
        if callable(snapshot) and not _is(snapshot, Iterable):
            return lambda: chain(objects, _machine_chunks(snapshot()))
        machine = _machine_chunks(snapshot)
        # A generator copies the state before its first `yield`, so that part must run now, before the next entry. The
        # first of these two chunks is only the marker from `_machine_chunks`.
        first_chunks = list(islice(machine, 2))
        return chain(objects, first_chunks, machine)

    def restore(self, data: Any, *, is_new: bool) -> tuple[Entry | None, dict[str, Any]]:
        """Replace the state of everything. Return the entry after which the snapshot was taken, and the arguments for
        `load`.

        The entry is None if the snapshot is from a node without objects. `is_new` says that no entry was applied yet.
        """
        machine: Iterator[bytes] | None
        fields: dict[int, Fields] = {}  # by `id(object)`, since an object can have several names
        for target in self._targets.values():
            target._alarm = None
            for table in target._schema().tables:
                getattr(target, table).clear()
        if _is(data, *_CHUNK):
            entry, machine, is_single_value = None, iter([bytes(data)]), True
        else:
            entry, machine, is_single_value = self._read(data, fields)
        initial = self._known_commands.initial_fields.fields
        saved = {
            name: read_fields(target, initial[name] | fields.get(id(target), {}))
            for name, target in self._targets.items()
        }
        if self._own is not None and machine is not None:
            self._own.restore(next(machine) if is_single_value else machine)
        elif self._own is not None and not is_new:  # a new state machine just keeps its initial state
            raise ConfigError(
                "the snapshot is from a node without the state_machine that this node has beside its objects: start "
                "all nodes with it before you send it commands"
            )
        elif machine is not None:
            raise ConfigError(
                "the snapshot holds the state of a state_machine, which this node was not given: give it one that "
                "can restore that state, even if it gets no more commands"
            )
        return entry, saved

    def _read(
        self, chunks: Iterator[bytes], fields: dict[int, Fields]
    ) -> tuple[Entry | None, Iterator[bytes] | None, bool]:
        """Restore the objects. Return the entry, the chunks of the state machine, and whether these are a single
        value.
        """
        beginning = next(chunks, b"")
        if not beginning.startswith(_SNAPSHOT_MAGIC):
            return None, chain([beginning], chunks), False
        decode = decoder(Any)
        head = decode(beginning[len(_SNAPSHOT_MAGIC) :])
        self._known_commands.restore(head)
        entry = Entry(head["index"], head["term"], b"", timestamp_ns=head["timestamp_ns"])
        for chunk in chunks:
            match decode(chunk):
                case ["object", name, alarm, changed]:
                    target = self._target(name)
                    target._alarm = alarm
                    _fill_tables(target, changed)
                    _check_known(name, changed, self._known_commands.initial_fields.fields[name])
                    fields[id(target)] = changed
                case ["rows", name, table, keys, values]:
                    target = self._target(name)
                    _check_known(name, [table], target._schema().tables)
                    getattr(target, table)._restore(keys, values)
                case ["machine", is_single_value]:
                    return entry, chunks, is_single_value
                case other:
                    raise ConfigError(
                        f"the snapshot holds {safe_repr(other)}, which a newer aioraft has written: upgrade"
                    )
        return entry, None, False

    def _target(self, name: str) -> Replicated:
        if name not in self._targets:
            raise ConfigError(
                f"the snapshot holds the object {safe_repr(name)}, which this node was not given: see objects="
            )
        return self._targets[name]


def _fill_tables(target: Replicated, changed: Fields) -> None:
    """Move the rows of fields that were dictionaries in an earlier build, and are tables now."""
    for name in changed.keys() & target._schema().tables.keys():
        rows = decoder(Any)(changed[name])
        if isinstance(rows, dict):
            del changed[name]
            found = cast("dict[Any, object]", rows)
            getattr(target, name)._restore(list(found), list(map(encoder(), found.values())))


def _check_known(name: str, found: Iterable[str], known: Mapping[str, Any]) -> None:
    for field in found:
        if field not in known:
            raise ConfigError(
                f"the snapshot holds {name}.{field}, which this build of the program does not know: upgrade this node, "
                "or keep the field as it was"
            )


def _table_chunks(name: str, table: str, rows: Any) -> Iterator[bytes]:
    """Return chunks with the present rows of a table."""
    parts = rows._snapshot()
    return (encoder()(("rows", name, table, keys, values)) for keys, values in parts)


def _machine_chunks(snapshot: Any) -> Iterator[bytes]:
    """Return the result of `StateMachine.snapshot` as chunks, after a chunk that marks their beginning."""
    is_single_value = _is(snapshot, *_CHUNK)
    yield encoder()(("machine", is_single_value))
    for chunk in [snapshot] if is_single_value else _as_iterator(snapshot):
        yield _as_bytes(chunk)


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


Fields: TypeAlias = dict[str, bytes]

_SAVED_KEY: Final = ""
"""The key in `Fields` under which the result of `Replicated.save` is stored."""


def write_fields(target: Replicated) -> Fields:
    """Return the encoded fields of an object; raises TypeError if one cannot be encoded."""
    encoded: Fields = {}
    for name, write_field in target._schema().writers.items():
        try:
            encoded[name] = write_field(getattr(target, name))
        except (TypeError, ValueError, OverflowError) as error:
            raise _unreadable_field_error(target, name, error) from None
    encoded[_SAVED_KEY] = _saved_writer()(target.save())
    return encoded


@functools.cache
def _saved_writer() -> Callable[[object], bytes]:
    return writer(Any)


def check_fields(target: Replicated, names: Iterable[str]) -> None:
    """Raise TypeError if a field can be encoded, but not decoded again as its declared type."""
    known = target._schema().fields
    for name in known.keys() & set(names):
        try:
            known[name](encoder()(getattr(target, name)))
        except ValueError as error:
            raise _unreadable_field_error(target, name, error) from None


def read_fields(target: Replicated, fields: Fields) -> Any:
    """Set the fields of an object from encoded ones; return the argument for its `load`."""
    for name, decode in target._schema().fields.items():
        try:
            setattr(target, name, decode(fields[name]))
        except ValueError as error:
            raise ConfigError(
                f"an earlier build of the program has stored {type(target).__name__}.{name} with another type "
                f"({error}): give the field a name never used before"
            ) from error
    return decoder(Any)(fields[_SAVED_KEY])


def _unreadable_field_error(target: Replicated, name: str, error: Exception) -> TypeError:
    value = describe_type(getattr(target, name))
    return TypeError(
        f"{type(target).__name__}.{name} is {value}, which cannot be decoded as its declared type: {error}"
    )


class InitialFields:
    """The initial values of the fields of new objects. Each node writes its own values into the log, and all nodes use
    the values that come first there.

    So a default, or an argument of `__init__`, may differ between nodes, or change in a later build.
    """

    def __init__(self, targets: Mapping[str, Replicated]) -> None:
        self._targets = targets
        of_object = {id(target): write_fields(target) for target in targets.values()}
        self.fields = {name: of_object[id(target)] for name, target in targets.items()}
        self._adopted: set[tuple[int, str]] = set()
        """The fields whose values are from the log, as (`id(object)`, field): an object can have several names."""
        self.logged_values: dict[str, Fields] = {}
        """All initial values from the log, including those of objects and fields that this build does not have."""

    def receive(self, logged: Mapping[str, Fields]) -> None:
        """Take the initial values from a node's note, for the fields that no earlier note had.

        A note is the entry in which a node lists the commands that its build knows (see `_caller`).

        No command has used these fields yet: a command waits for the notes of the voters, and a note that lists a
        command also has the fields that the command uses.
        """
        for name, fields in logged.items():
            before = self.logged_values.setdefault(name, {})
            fresh = {field: data for field, data in fields.items() if field not in before}
            before |= fresh
            if name in self._targets:
                self._adopt(name, fresh)

    def _adopt(self, name: str, fresh: Fields) -> None:
        initial, target = self.fields[name], self._targets[name]
        changed = {field: data for field, data in self._mark_adopted(name, fresh).items() if initial[field] != data}
        if changed:
            initial |= changed
            target.load(read_fields(target, write_fields(target) | changed))

    def restore(self, logged: dict[str, Fields]) -> None:
        """Replace the values from the log by those in a snapshot."""
        self.logged_values = logged
        self._adopted.clear()
        for name, fields in logged.items():
            if name in self._targets:
                self.fields[name] |= self._mark_adopted(name, fields)

    def _mark_adopted(self, name: str, fields: Fields) -> Fields:
        """Return the object's fields in `fields` that have no value from the log yet, and add them to `_adopted`."""
        key, known = id(self._targets[name]), self.fields[name]
        found = {field: data for field, data in fields.items() if field in known and (key, field) not in self._adopted}
        self._adopted.update((key, field) for field in found)
        return found
