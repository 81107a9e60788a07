"""`Remote`: sends the calls of a client's objects to a node. Only nodes have the state.

A *question* is a read-only request to the node. It runs a query, or asks whether the node *admits* a command: whether
the arguments are valid, and every voter knows the command's version.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import typing
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Never, TypeAlias, TypeVar, cast

from .._codec._conversion import builtin
from .._codec._hints import parameters
from .._codec._values import decoder, encoder
from .._config import DEFAULT_TIMEOUT, Timeout, check_timeout, resolve_timeout
from .._core import Entry
from .._errors import (
    ApplyError,
    ConfigError,
    FatalError,
    NodeClosedError,
    NotCommittedError,
    Outcome,
    ProposalTooLargeError,
    RaftError,
    ReadTimeoutError,
    RemoteError,
)
from .._replica._caller import CHECK_AGAIN_S, describe_unknown_version, not_sent_error
from .._replica._gate import from_node
from .._replica._imported import Converted, Exported
from .._replica._lookup import OTHER_GENERATION
from .._runtime import runtime
from .._runtime._pacing import Deadline, paced_call, pause_after_failures
from .._wire._entries import OBJECT, wait_for_room
from .._wire._outcomes import DeclinedError, await_query
from ..objects._builds import why_not_held
from ..objects._methods import Method
from ..objects._raised import revive
from ..objects._replicated import check_object_name, check_objects, check_target, schema_of
from ..objects._stored_types import Described, types_of
from ._remote_wait import RemoteWait

if TYPE_CHECKING:
    from .._config import Config
    from .._core import Core
    from ..objects._replicated import Replicated, Sender, Signature
    from ._fences import LogId

__all__ = ["Admission", "Poll", "Remote", "hide_state"]

T = TypeVar("T")

_POLL_INTERVAL_MIN_S: Final = 0.01
"""The shortest time between two polls for the same condition, if entries are applied all the time."""

_QUESTION_BYTES_MAX: Final = 64 * 1024
"""The most bytes of arguments that are combined into one question, because the size of a question is limited."""

_TURNS: Final = 8
"""How many commands keep asking a node that has no memory for them yet. Each question repeats the arguments."""


class Remote:
    """Sends the calls of objects to the node that a client is connected to, and decodes the answers.

    A command takes one request: the node checks its arguments and version, and proposes it. If the node declines it,
    the client asks until the node admits it in some version, or says why not, and then proposes it.
    """

    entry = Entry(0, 0, b"")
    is_frozen = False
    """Whether changes outside a command are refused. Always false: `_FieldOnNodes` refuses every use of a field."""
    call_guarded: Callable[..., Coroutine[Any, Any, Any]]
    """Set by the `Session` when it connects."""

    def __init__(self, config: Config, objects: Mapping[str, Replicated], log: LogId) -> None:
        """Raises `ConfigError` for objects that cannot be replicated, or that already belong to a node."""
        self.targets: dict[str, Replicated] = {}
        self.has_ended = False
        """Whether the client is closed, or could not start. Then its objects can be given to another client."""
        self.unfinished: set[asyncio.Task[None]] = set()
        self.successor: Callable[[str], Replicated] | None = None
        """Once the node of this session has got a copy of its group: returns the object that takes new calls."""
        self.log = log
        self._config = config
        self._core: Core | None = None
        self._admission: AdmissionBatcher | None = None
        self._trial: AdmissionBatcher | None = None
        self._turns = asyncio.Semaphore(_TURNS)
        self._methods: dict[tuple[int, str], tuple[Method, list[Method]]] = {}
        """The results of `_look_up`, by `id(object)` and the name of the command."""
        self._given = frozenset(check_objects(objects))
        self._found: dict[tuple[str, Any], Replicated] = {}
        """The objects that `find` has made, by their names and classes."""
        self._generations: dict[str, int] = {}
        """The generations of the nodes' objects, for the objects of this client that take values of any type."""
        for name, target in objects.items():
            self._adopt(name, target)

    def attach(self, core: Core) -> None:
        self._core, self._admission, self._trial = core, AdmissionBatcher(core), AdmissionBatcher(core, "trial")

    def find(self, kind: type[Replicated], name: str) -> Replicated:
        """Return the object called `name`. If there is none with the type parameters of `kind`, create it."""
        cls: Any = typing.get_origin(kind) or kind
        first = self.targets.get(name)
        if first is not None:
            declared = parameters(getattr(first, "__orig_class__", None) or type(first))
            asked = parameters(kind).items()
            is_vague = name in self._given and all(hint is Any for _, hint in asked)
            if (
                cls not in type(first).__mro__
                or kind is cls
                or is_vague
                or all(declared.get(it) == to for it, to in asked)
            ):
                return first
        if (name, kind) not in self._found:
            try:
                target = kind()
            except TypeError as error:
                if first is not None:
                    return first
                raise ConfigError(
                    f"{kind.__name__} cannot be made without arguments: make one, and connect(objects={{{name!r}: it}})"
                ) from error
            self._adopt(name, target)
            self._found[name, kind] = target
        return self._found[name, kind]

    def inherit(self, former: Remote) -> None:
        """Take over all objects of a client that has ended, or has never started."""
        self.targets, self._given, self._found = former.targets, former._given, former._found
        for target in (*self.targets.values(), *self._found.values()):
            target._adopt_by(self, target._name)

    def _adopt(self, name: str, target: Replicated) -> None:
        former = getattr(target, "_home", None)
        if isinstance(former, Remote) and former.has_ended:
            check_object_name(name)
        else:
            check_target(name, target)
            hide_state(target)
        target._adopt_by(self, name)
        self.targets.setdefault(name, target)

    # The methods of `Home` and `Sender` in `_replicated`, which the objects call

    @property
    def remote(self) -> Remote:
        """This `Remote`: the objects send their calls through it, because their state is on the nodes."""
        return self

    @property
    def open_caller(self) -> Remote | None:
        """This object, or None before the client is connected."""
        return None if self._core is None else self

    def move_alarm(self) -> None:
        """Do nothing: an object's `wake` runs only on nodes."""

    def current(self, target: T) -> T:
        """A session that has ended with its node is replaced when that node joins anew."""
        has_ended = self.successor is not None and self._core is not None and self._core.stopped is not None
        if has_ended and (found := self._on_copy(cast("Replicated", target))):
            return cast(T, found[1])
        return target

    def refusal(self, what: str) -> RaftError:
        return NodeClosedError(f"{what}: the client of this object is not connected yet")

    def future(self) -> Never:
        """Raise `ConfigError`, since nothing wakes `Waiters` on a client."""
        raise ConfigError("Waiters work only on nodes: on a client, use wait_until or watch_query")

    async def command(
        self, target: Replicated, name: str, args: tuple[Any, ...], kwargs: dict[str, Any], timeout: Timeout
    ) -> Any:
        if self.successor is not None and (local := self._on_copy(target)) is not None:
            return await local[0].command(local[1], name, args, kwargs, timeout)
        try:
            core, admission = self._core, self._admission
            if core is None or admission is None:
                raise self.refusal("a call")
            began = runtime.monotonic()
            seconds = self._config.propose_timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)
            method, earlier = self._methods.get((id(target), name)) or self._look_up(target, name)
            arguments = method.signature.encode(args, kwargs)
            calls = {method: arguments}
            for other in earlier:
                with contextlib.suppress(TypeError):  # this version takes other arguments
                    calls[other] = other.signature.encode(args, kwargs)
            if len(arguments) > self._config.max_entry_bytes:
                self._check_size(calls)
            data = method.head + arguments
            is_unchecked = True
            while True:
                left = await wait_for_room(core, seconds) if core.full else seconds
                try:
                    index, encoded = await core.propose_in_task(data, left, OBJECT, None, is_unchecked)
                    break
                except ApplyError as error:
                    error.__cause__ = error.__cause__ and revive(error.__cause__, method.signature.raises)
                    raise
                except DeclinedError:
                    is_unchecked = False
                deadline = Deadline(None if seconds is None else max(0.0, seconds - (runtime.monotonic() - began)))
                try:
                    if not await admission.admits(data, deadline.seconds()):
                        await self.wait_until_held(calls.items(), deadline)
                        method = await self._wait_for_admission(calls, deadline)
                except ReadTimeoutError as error:
                    raise not_sent_error(method.signature.what, str(error)) from error
                except ConfigError as error:
                    self.follow_generation(target, method.generation, error)
                    return await self.command(target, name, args, kwargs, deadline.seconds())
                data, seconds = method.head + calls[method], deadline.seconds()
            try:
                return method.signature.read(encoded)
            except ValueError as error:
                raise ApplyError(f"{_result_type_message(method.signature)}, and was applied", index) from error
        except Exception:
            await pause_after_failures()  # `paced_call` does this too, but adds a coroutine to each call
            raise

    def _on_copy(self, target: Replicated) -> tuple[Sender, Replicated] | None:
        """Return the node's own copy of a group's state with its sender, if that takes the calls of `target`."""
        if self.successor is None or target._name not in self._given or self.targets[target._name] is not target:
            return None
        local = self.successor(target._name)
        sender = local._home.open_caller
        return None if sender is None or local is target else (sender, local)

    async def check_command(self, target: Replicated, name: str, kwargs: dict[str, Any]) -> None:
        """Raise what `command` would raise before it proposes, and propose nothing."""
        await self.negotiate_version(target, name, (), kwargs, Deadline(self._config.propose_timeout))

    async def negotiate_version(
        self, target: Replicated, name: str, args: tuple[Any, ...], kwargs: dict[str, Any], deadline: Deadline
    ) -> Method:
        """Return the newest version in which the node would admit this call."""
        method, earlier = self._look_up(target, name)
        calls = {method: method.signature.encode(args, kwargs)}
        for other in earlier:
            with contextlib.suppress(TypeError):  # this version takes other arguments
                calls[other] = other.signature.encode(args, kwargs)
        self._check_size({it: it.head + arguments for it, arguments in calls.items()})
        try:
            if self._trial is not None and await self._trial.admits(method.head + calls[method], deadline.seconds()):
                return method
            await self.wait_until_held(calls.items(), deadline)
            return await self._wait_for_admission(calls, deadline)
        except ReadTimeoutError as error:
            raise not_sent_error(method.signature.what, str(error)) from error
        except ConfigError as error:
            self.follow_generation(target, method.generation, error)
            return await self.negotiate_version(target, name, args, kwargs, deadline)

    async def wait_until_held(self, calls: Iterable[tuple[Method, bytes]], deadline: Deadline) -> None:
        """Wait until every serving member can hold the arguments of these calls (rule E5). Raises TypeError if all of
        them would drop a field. The node cannot judge that: it does not know the defaults of this client's types.
        """
        known: dict[Method, list[tuple[Described, list[int]]]] = {}
        for method, arguments in calls:
            poll, reason, what = Poll(self, CHECK_AGAIN_S), None, method.signature.what
            while method not in known or (reason := why_not_held(method, arguments, known[method])) is not None:
                try:
                    _, answer = await poll.next(encoder()(("builds", method.head)), deadline)
                except ConfigError:  # the node runs a former release
                    return
                except TimeoutError as error:
                    raise not_sent_error(what, reason or str(error)) from error
                except (FatalError, NodeClosedError) as error:  # the command has not been proposed yet
                    error.outcome = Outcome.NOT_COMMITTED
                    raise
                known[method] = builtin(answer)

    async def convert_exported(self, target: Replicated, exported: Exported) -> Converted:
        """Have the node convert values to its types."""
        question = encoder()(("convert", target._name, exported))
        _, answer = await await_query(self.core.query(question, OBJECT, True, self._config.read_timeout))
        return Converted(*builtin(answer))

    def generation(self, target: Replicated) -> int:
        types = types_of(target._schema())
        return self._generations.get(target._name, 0) if types.is_untyped else types.generation

    def follow_generation(self, target: Replicated, sent: int, error: ConfigError) -> None:
        """Take the node's generation from its refusal, if the object has no types that could differ from the node's.
        Otherwise raise `error`.
        """
        is_untyped = types_of(target._schema()).is_untyped
        if error.args[1:2] != (OTHER_GENERATION,) or error.args[2] == sent or not is_untyped:
            raise error
        self._generations[target._name] = error.args[2]
        self._methods.clear()

    async def ask(
        self, target: Replicated, name: str, arguments: bytes, send: Callable[[bytes], Awaitable[tuple[int, bytes]]]
    ) -> tuple[int, Any]:
        """Run a query by `send`. Return the index of the last entry that the node had applied, and the result."""
        signature = target._schema().queries[name]
        while True:
            generation = self.generation(target)
            try:
                index, encoded = await send(encode_query_question(target._name, name, arguments, generation))
            except RemoteError as error:
                raise revive(error, signature.raises) from None
            except ConfigError as error:
                self.follow_generation(target, generation, error)
            else:
                return index, _read(signature, encoded)

    def _look_up(self, target: Replicated, name: str) -> tuple[Method, list[Method]]:
        """Return the newest version of a command, and the earlier ones."""
        versions = target._schema().commands[name].items()
        generation = self.generation(target)
        newest, *earlier = (Method(target, name, version, signature, generation) for version, signature in versions)
        return self._methods.setdefault((id(target), name), (newest, earlier))

    def _check_size(self, calls: dict[Method, bytes]) -> None:
        """Raise `ProposalTooLargeError` if the arguments are too long in every version of the command."""
        smallest, limit = min(map(len, calls.values())), self._config.max_entry_bytes
        if smallest > limit:
            raise ProposalTooLargeError(
                f"the arguments of {next(iter(calls)).signature.what} take {smallest} bytes, more than "
                f"Config.max_entry_bytes = {limit}: split them, or raise the limit on every node and here"
            )

    async def _wait_for_admission(
        self, calls: dict[Method, bytes], deadline: Deadline, *, has_turn: bool = False
    ) -> Method:
        """Wait until every voter knows one of these versions of a command, and return that version. `calls` maps each
        version to its encoded arguments, newest first.
        """
        newest, by_version = next(iter(calls)), {method.version: method for method in calls}
        candidates = [(method.version, arguments) for method, arguments in calls.items()]
        parts = (
            [candidates] if sum(map(len, calls.values())) <= _QUESTION_BYTES_MAX else [[call] for call in candidates]
        )
        # Poll on a timer, too, because the answer can change without a new log entry. In a group of `Node.groups`, a
        # voter that has never reported which commands it knows stops counting once it is disconnected.
        polls = [
            (Poll(self, CHECK_AGAIN_S), encode_admission_question(newest.target._name, newest.command, part))
            for part in parts
        ]
        lacking: list[int] = []
        while True:
            refused: list[ConfigError] = []
            missing: list[list[int]] = []
            for poll, question in polls:
                try:
                    _, encoded = await poll.next(question, deadline)
                except ConfigError as error:  # the nodes may know an earlier version
                    refused.append(error)
                    continue
                except NotCommittedError as error:
                    raise from_node(error) from None
                except ReadTimeoutError as error:
                    # In a busy cluster the question is repeated all the time, so one is often open at the deadline.
                    reason = self._explain_wait(newest.version, lacking) if lacking else str(error)
                    raise not_sent_error(newest.signature.what, reason) from error
                except TimeoutError as error:
                    raise not_sent_error(newest.signature.what, self._explain_wait(newest.version, lacking)) from error
                except (FatalError, NodeClosedError) as error:  # the command has not been proposed yet
                    error.outcome = Outcome.NOT_COMMITTED
                    raise
                version, nodes = read_admission()(encoded)
                if version:
                    return by_version[version]
                missing.append(nodes)
            if not missing:
                raise refused[0]
            lacking = missing[0]
            if not lacking and not has_turn:
                return await self._wait_in_turn(calls, deadline)

    async def _wait_in_turn(self, calls: dict[Method, bytes], deadline: Deadline) -> Method:
        try:
            async with asyncio.timeout(deadline.seconds()):
                await self._turns.acquire()
        except TimeoutError as error:
            raise not_sent_error(next(iter(calls)).signature.what, self._explain_wait(0, [])) from error
        try:
            return await self._wait_for_admission(calls, deadline, has_turn=True)
        finally:
            self._turns.release()

    def _explain_wait(self, version: int, lacking: list[int]) -> str:
        if self.core.leadership[2] is None:
            return "there was no leader: is a majority of the members running, and can they reach each other?"
        return (
            describe_unknown_version(version, lacking)
            if lacking
            else "the node that this client uses was still starting, or earlier commands took its memory: try again"
        )

    @paced_call
    async def query(
        self,
        target: Replicated,
        name: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: Timeout,
        *,
        stale: bool,
    ) -> Any:
        if self.successor is not None and (local := self._on_copy(target)) is not None:
            return await local[0].query(local[1], name, args, kwargs, timeout, stale=stale)
        seconds = resolve_timeout(timeout, self._config.read_timeout)
        arguments = target._schema().queries[name].encode(args, kwargs)
        _, result = await self.ask(
            target, name, arguments, lambda question: await_query(self.core.query(question, OBJECT, stale, seconds))
        )
        return result

    def wait(self, target: Replicated) -> RemoteWait:
        return RemoteWait(lambda: self.core, functools.partial(self.ask, target), lambda: Poll(self).next)

    @property
    def core(self) -> Core:
        if self._core is None:
            raise self.refusal("a call")
        return self._core


class Poll:
    """Repeats a question each time the node has applied an entry, which may have changed the answer."""

    def __init__(self, remote: Remote, pause_max_s: float | None = None) -> None:
        """After `pause_max_s`, repeat the question even without a new entry. With None, always wait for one."""
        self._remote = remote
        self._pause_max_s = pause_max_s
        self._seen_index: int | None = None
        self._asked_at = 0.0

    @paced_call
    async def next(self, question: bytes, deadline: Deadline | None = None) -> tuple[int, bytes]:
        """Ask an encoded question. Return the index of the last entry that the node had applied, and the encoded
        answer.

        Raises TimeoutError if the node applied no new entry in time, and `ReadTimeoutError` if no node has answered.
        """
        core, deadline, loop = self._remote.core, deadline or Deadline(None), asyncio.get_running_loop()
        if self._seen_index is not None:
            async with asyncio.timeout(deadline.seconds()):
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._pause_max_s):
                        await core.wait_applied(self._seen_index)
                await asyncio.sleep(self._asked_at + _POLL_INTERVAL_MIN_S - loop.time())
        self._asked_at = loop.time()
        try:
            index, encoded = await await_query(core.query(question, OBJECT, True, deadline.seconds()))
        except ConfigError:
            self._seen_index = None  # the next question is another one, and need not wait for an entry
            raise
        self._seen_index = index
        return index, encoded


def _read(signature: Signature, encoded: bytes) -> Any:
    try:
        return signature.read(encoded)
    except ValueError as error:
        raise TypeError(f"{_result_type_message(signature)}: {error}") from None


def _result_type_message(signature: Signature) -> str:
    return f"{signature.what} returned a type that this client's class does not declare"


class _FieldOnNodes:
    """Replaces a field of the state on a client, and raises an error when it is used."""

    def __init__(self, what: str) -> None:
        self._what = what

    def __get__(self, target: object, kind: type) -> Never:
        raise AttributeError(f"{self._what} is on the nodes, and this process has no copy of it: read it by a query")

    def __set__(self, target: object, value: object) -> Never:
        raise AttributeError(f"{self._what} is on the nodes: change it by a command")


def hide_state(target: Replicated) -> None:
    """Make the fields of an object without a copy raise an error when used: their values would be outdated."""
    kind: Any = type(target)
    object.__setattr__(target, "__class__", _without_state(kind))


@functools.cache  # one subclass per class, not per object, because `schema_of` never frees a class
def _without_state(kind: Any) -> type:
    schema = schema_of(kind)
    fields = {name: _FieldOnNodes(f"{kind.__name__}.{name}") for name in [*schema.fields, *schema.tables]}
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "__doc__": kind.__doc__}
    return type(kind.__name__, (kind,), {**names, **fields})


Admission: TypeAlias = tuple[int, list[int]]
"""The version in which a client may send a command; or 0, and the voters that do not know the command yet."""


@functools.cache
def read_admission() -> Callable[[bytes], Admission]:
    """Return the function that decodes the answer to `encode_admission_question`."""
    return decoder(Admission)


def encode_admission_question(target: str, command: str, calls: Sequence[tuple[int, bytes]]) -> bytes:
    """Encode a question: which version of this command may the client send? `calls` has each version with its
    arguments, newest first.
    """
    return encoder()(("command", target, command, calls))


def encode_query_question(target: str, query: str, arguments: bytes, generation: int = 0) -> bytes:
    """Encode the question for the result of a query. The first release knows no generation but 0."""
    return encoder()(
        ("query", target, query, arguments, generation) if generation else ("query", target, query, arguments)
    )


class _Batch:
    """An unsent batch of `AdmissionBatcher`: its commands, and the futures of their callers."""

    def __init__(self, seconds: float | None) -> None:
        self.seconds = seconds
        self.entries: list[bytes] = []
        self.callers: list[asyncio.Future[bool]] = []
        self.bytes = 0

    def has_timeout(self, seconds: float | None) -> bool:
        """Whether the batch ends about when a command with these seconds left does."""
        if seconds is None or self.seconds is None:
            return seconds is self.seconds
        return math.isclose(seconds, self.seconds, rel_tol=0.01)


class AdmissionBatcher:
    """Batches the commands of one iteration of the event loop, and asks the client's node whether it admits them.

    The node (`Answers` in `_objects`) only says whether it admits all of them. If not, each caller asks again by
    itself, to learn the reason or to choose an earlier version. The callers also do so if the node runs an older
    aioraft that does not support batches.
    """

    def __init__(self, core: Core, kind: str = "entries") -> None:
        """With the `kind` "trial", the node reserves no memory for the commands."""
        self._core, self._kind = core, kind
        self._loop = asyncio.get_running_loop()
        self._open_batch: _Batch | None = None
        """The newest batch, until it is sent. Commands are added only to this one, so that they keep their order."""

    def admits(self, entry: bytes, seconds: float | None) -> asyncio.Future[bool]:
        """Return a future that says whether an entry with this data may be proposed. It can fail only with
        `ReadTimeoutError`, after `seconds`.
        """
        loop = asyncio.get_running_loop()
        caller: asyncio.Future[bool] = loop.create_future()
        if loop is not self._loop:  # the caller then sends its own question, which raises `WrongLoopError`
            caller.set_result(False)
            return caller
        batch = self._open_batch
        if batch is None or not batch.has_timeout(seconds) or batch.bytes + len(entry) > _QUESTION_BYTES_MAX:
            batch = self._open_batch = _Batch(seconds)
            loop.call_soon(self._send, batch)
        batch.entries.append(entry)
        batch.callers.append(caller)
        batch.bytes += len(entry)
        return caller

    def _send(self, batch: _Batch) -> None:
        if self._open_batch is batch:
            self._open_batch = None
        try:
            answer = self._core.query(encoder()((self._kind, batch.entries)), OBJECT, True, batch.seconds)
        except RaftError as error:
            answer = self._loop.create_future()
            answer.set_exception(error)
        answer.add_done_callback(functools.partial(_resolve_callers, batch.callers))


def _resolve_callers(callers: list[asyncio.Future[bool]], answer: asyncio.Future[Any]) -> None:
    error = None if answer.cancelled() else answer.exception()
    admits_all = not answer.cancelled() and error is None and answer.result()[1] == encoder()(True)
    for caller in callers:
        if caller.cancelled():
            continue
        if isinstance(error, ReadTimeoutError):
            caller.set_exception(ReadTimeoutError(str(error)))
        else:
            caller.set_result(admits_all)
