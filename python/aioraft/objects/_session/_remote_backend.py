"""`RemoteBackend` lets objects use the replica of another node, the *host*, through a session.

A command takes one request: the host checks its arguments and version, and proposes it. If the host declines it, this
back end polls until the host admits it in some version, or says why not.

If the host runs in this process, a read sends only its barrier, and takes the answer from the host's replica directly.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import typing
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, Final, Literal, Never

from ..._binding._codec._type_hints import parameters
from ..._binding._codec._values import decoder_of, encoder
from ..._binding._compat.previous_release import from_node
from ..._binding._errors import (
    AppliedWithoutResultError,
    ApplyError,
    ConfigError,
    MemoryLimitError,
    NodeClosedError,
    NotCommittedError,
    ProposalTooLargeError,
    RaftError,
    RemoteError,
    UnreadableValueError,
    cause_or_self,
)
from ..._binding._log._log import Log
from ..._binding._log._object_request_hooks import HostResult
from ..._binding._log._route import before_sending
from ..._binding._runtime._deadline import Deadline
from ..._binding._session._session import Session, refusal_in
from ..._binding._wire._declared_errors import revive, revive_cause
from ..._binding._wire._entries import OBJECT
from ..._binding._wire._outcomes import await_query, encode_result
from ..._core import DriverHandle
from .._apply_progress import Progress
from .._classes._bound_command import Method
from .._classes._replicated import Replicated, check_object_name, check_objects, check_target
from .._classes._signature import PinnedArguments
from .._classes._stale_read_guard import hide_state
from .._evolution._rollout._session_type_ids import SessionTypeIds
from .._log._backend import (
    CHECKED_COMMAND,
    CHECKED_COMPOUND,
    UNCHECKED_COMMAND,
    UNCHECKED_COMPOUND,
    Backend,
    Call,
    Compound,
    ObjectProposal,
    ObjectRequest,
    ReplicaReader,
    back_off_for_admission,
)
from .._log._object_log import ObjectLog
from .._log._remote_wait import RemoteWait
from .._tables._large_results import Listing
from .._wire._headers import split_header
from .._wire._queries import (
    AdmitRecord,
    Browse,
    Convert,
    Converted,
    Exported,
    Introduce,
    ObjectQuery,
    Wait,
    WasApplied,
    encode_object_query,
    encode_query,
    encode_reads,
)
from .._wire._registry import Plan
from .._wire._row_pages import Page
from .._wire._transactions import Commit, Decision, Reading, ReadRequest, Receipt, entry_of, steps_of
from .._wire._type_ids import TypeId
from ._command_admission import Negotiation

_DECISION: Final[Any] = Decision | bool
_READING: Final[Any] = Reading | None
_RECEIPT: Final[Any] = Receipt | str

# `decoder_of` would hash these long types at each call.
_decision_decoder: Final = functools.cache(lambda: decoder_of(_DECISION))
_reading_decoder: Final[Callable[[], Callable[[bytes], Reading | None]]] = functools.cache(lambda: decoder_of(_READING))


class _SessionHome:
    """The `Home` of objects whose state is on the nodes."""

    _aioraft_is_frozen = False
    """Always false: `hide_state` refuses every use of a field."""
    _is_gate_open = True
    _aioraft_has_release_rules = True

    def __init__(self, backend: RemoteBackend, session: Session) -> None:
        self._backend = backend
        self._aioraft_route = session
        self._aioraft_log = ObjectLog.of(session.log)
        self._aioraft_open_log: ObjectLog | None = None
        self._aioraft_unfinished = backend.unfinished
        self._progress = Progress()

    def _aioraft_remote_wait(self, target: Replicated) -> RemoteWait:
        return self._backend.wait(target)

    def _draw_salt(self) -> str:
        """No command runs here."""
        return ""

    def _aioraft_move_alarm(self) -> None:
        """Do nothing: an object's `wake` runs only on nodes."""

    def _aioraft_refusal(self, what: str) -> RaftError:
        return NodeClosedError(f"{what}: the client of this object is not connected yet: start it with `async with`")


class RemoteBackend(Backend):
    """The `Backend` of a session. It owns the client's objects, whose state is on the nodes."""

    def __init__(self, session: Session, objects: Mapping[str, Replicated]) -> None:
        """Raises `ConfigError` for objects that cannot be replicated, or that belong to a node."""
        super().__init__(session)
        self._session = session
        self.config = session.config
        self.unfinished: set[asyncio.Task[None]] = set()
        self._methods: dict[tuple[int, str], tuple[Method, list[Method]]] = {}
        """The results of `_look_up`, by `id(object)` and the name of the command."""
        self._type_ids = SessionTypeIds(self._introduce, self._forget_methods)
        self._agreed: dict[tuple[int, str], Method] = {}
        """The commands whose newest version was admitted before, by `id(object)` and their names."""
        self._given = frozenset(check_objects(objects))
        self._found: dict[tuple[str, Any], Replicated] = {}
        """The objects that `find` has made, by their names and classes."""
        self._home_of_given, self._home_of_found = _SessionHome(self, session), _SessionHome(self, session)
        for name, target in objects.items():
            self._adopt(name, target, self._home_of_given)

    # The life of the session

    def use(self, driver: DriverHandle) -> None:
        self._time = asyncio.get_running_loop().time
        self._negotiation = Negotiation(driver)

    def attach(self) -> None:
        self._home_of_given._aioraft_open_log = self._home_of_found._aioraft_open_log = ObjectLog.of(self._session.log)

    def serve(self, log: Log) -> None:
        """Let the given objects call `log`. The others stay with this session: a replica would not have their types."""
        self._home_of_given._aioraft_log = self._home_of_given._aioraft_open_log = ObjectLog.of(log)

    # Its objects

    def find(self, kind: type[Replicated], name: str) -> Replicated:
        """Return the object called `name`. If there is none with the type parameters of `kind`, create it."""
        cls: Any = typing.get_origin(kind) or kind
        first = self.objects.get(name)
        if first is not None:
            declared = parameters(getattr(first, "__orig_class__", None) or type(first))
            asked = parameters(kind).items()
            is_vague = name in self._given and all(hint is Any for _, hint in asked)
            if (
                cls not in type(first).__mro__
                or kind is cls
                or is_vague
                or all(declared.get(parameter) == hint_asked for parameter, hint_asked in asked)
            ):
                return first
        if (name, kind) not in self._found:
            try:
                target = kind()
            except TypeError as error:
                if first is not None:
                    return first
                raise ConfigError(
                    f"{kind.__name__} cannot be created without arguments: create an instance, and "
                    f"connect(objects={{{name!r}: it}})"
                ) from error
            self._adopt(name, target, self._home_of_found)
            self._found[name, kind] = target
        return self._found[name, kind]

    def inherit(self, previous: RemoteBackend) -> None:
        """Take over all objects of a client that has ended, or has never started."""
        self.objects, self._given, self._found = previous.objects, previous._given, previous._found
        for target in (*self.objects.values(), *self._found.values()):
            target._adopt_by(self._home_of_given, target._name)

    def _adopt(self, name: str, target: Replicated, home: _SessionHome) -> None:
        previous = getattr(target, "_home", None)
        if isinstance(previous, _SessionHome) and previous._aioraft_route.has_ended:
            check_object_name(name)
        else:
            check_target(name, target)
            hide_state(target)
        target._adopt_by(home, name)
        self.objects.setdefault(name, target)

    # The steps of `Log.send`

    def encode(self, request: ObjectRequest) -> ObjectProposal | None:
        if type(request) is Compound:
            return ObjectProposal(request, entry_of(request.content), UNCHECKED_COMPOUND)
        target, name, args, kwargs = request
        method, _ = self._methods.get((id(target), name)) or self._look_up(self.own(target), name)
        arguments = method.signature.encode(args, kwargs)
        if len(arguments) > self.config.max_entry_bytes:
            self._check_size(self._in_all_versions((method.target, name, args, kwargs), arguments))
        if self._type_ids.must_wait(method.target):
            return None
        return ObjectProposal(request, method.head + arguments, UNCHECKED_COMMAND, method)

    async def negotiate(self, request: ObjectRequest, declined: bytes | None, deadline: Deadline) -> ObjectProposal:
        if isinstance(request, Compound):
            return ObjectProposal(request, await self._admit_record(request, deadline), CHECKED_COMPOUND)
        given, name, args, kwargs = request
        arguments = None if declined is None else split_header(declined)[1]
        target = self.own(given)
        if declined is None and self._type_ids.command_order.is_holding:
            method, _ = self._look_up(target, name)
            arguments = method.signature.encode(args, kwargs)
            await self._wait_for_introductions(method.signature.what, deadline)
            method, _ = self._look_up(target, name)  # the introduction may have changed its header
            return ObjectProposal(request, method.head + arguments, UNCHECKED_COMMAND, method)
        if arguments is not None and type(args) is not PinnedArguments:  # the caller may have changed them by now
            args = PinnedArguments.of(args, self._look_up(target, name)[0].signature, arguments)
        method, arguments = await self._choose((target, name, args, kwargs), arguments, deadline, is_trial=False)
        return ObjectProposal(request, method.head + arguments, CHECKED_COMMAND, method)

    async def _wait_for_introductions(self, what: str, deadline: Deadline) -> None:
        """Wait until the host has answered the `Introduce` requests that hold commands back."""
        describe_failure = self._session.log_id.home.describe_node_failure
        with before_sending(what, lambda: f"no node responded in time{describe_failure()}"):
            async with asyncio.timeout(deadline.seconds()):
                await self._type_ids.command_order.wait()

    async def _choose(
        self, call: Call, arguments: bytes | None, deadline: Deadline, *, is_trial: bool
    ) -> tuple[Method, bytes]:
        """Return the version of a command that the host admits, and the arguments encoded for it."""
        while True:
            calls = self._in_all_versions(call, arguments)
            self._check_size({version: version.head + data for version, data in calls.items()})
            newest = next(iter(calls))
            arguments = None
            with before_sending(newest.signature.what):
                try:
                    method = await self._negotiation.choose(calls, deadline, is_trial=is_trial)
                    return method, calls[method]
                except ConfigError as error:
                    await self.follow_type_id(call[0], newest.type_id, error, deadline)

    def _in_all_versions(self, call: Call, arguments: bytes | None) -> dict[Method, bytes]:
        """Return the arguments for each version, newest first. Those of the newest may be encoded already."""
        target, name, args, kwargs = call
        method, earlier = self._look_up(target, name)
        calls = {method: arguments or method.signature.encode(args, kwargs)}
        for other in earlier:
            with contextlib.suppress(TypeError):  # this version takes other arguments
                calls[other] = other.signature.encode(args, kwargs)
        return calls

    def _look_up(self, target: Replicated, name: str) -> tuple[Method, list[Method]]:
        """Return the newest version of a command, and the earlier ones."""
        if (known := self._methods.get((id(target), name))) is not None:
            return known
        versions = target._schema().commands[name].items()
        type_id = self.type_id(target)
        newest, *earlier = (Method(target, name, version, signature, type_id) for version, signature in versions)
        return self._methods.setdefault((id(target), name), (newest, earlier))

    def _check_size(self, calls: dict[Method, bytes]) -> None:
        """Raise `ProposalTooLargeError` if the arguments are too long in every version of the command."""
        smallest, limit = min(map(len, calls.values())), self.config.max_entry_bytes
        if smallest > limit:
            raise ProposalTooLargeError(
                f"the arguments of {next(iter(calls)).signature.what} take {smallest} bytes, more than "
                f"Config.max_entry_bytes = {limit}: split them, or raise the limit on every node and on this client"
            )

    async def _admit_record(self, record: Compound, deadline: Deadline) -> bytes:
        """The host has declined a transaction or a guarded command. Poll until it admits it, and return its entry."""
        self._agreed.clear()  # a member may have gone back to a build that lacks one of these versions
        arguments = [split_header(step)[1] for step in steps_of(record.content)]
        await self._negotiation.wait_until_held(zip(record.methods, arguments, strict=True), deadline)
        request = AdmitRecord(entry_of(record.content))
        backoff_s = 0.0
        with before_sending(record.what):
            while (reason := await self._ask(request, str | None, deadline.seconds(), stale=False)) is not None:
                backoff_s = await back_off_for_admission(record.what, reason, backoff_s, deadline)
        return request.entry

    def decode(self, proposal: ObjectProposal, result: HostResult) -> Any:
        index, encoded = result
        if (method := proposal.method) is not None:
            try:
                return method.signature.read(encoded)
            except ValueError as error:
                message = f"{method.signature.what} returned a type that this client's class does not declare"
                raise ApplyError(f"{message}, and was applied", index) from error
        is_transaction = type(proposal.request) is Compound and isinstance(proposal.request.content, Commit)
        return (_decision_decoder() if is_transaction else decoder_of(_RECEIPT))(encoded)

    def complete_error(self, proposal: ObjectProposal, error: ApplyError) -> None:
        super().complete_error(proposal, error)
        if proposal.method is not None:
            revive_cause(error, proposal.method.signature.raises)

    # Queries

    def _ask(self, request: ObjectQuery, hint: Any, seconds: float | None, *, stale: bool) -> Coroutine[Any, Any, Any]:
        return self._session.ask_encoded(encode_object_query(request), hint, seconds, stale=stale)

    def own(self, target: Replicated) -> Replicated:
        return target if target._home._backend is self else self.objects[target._name]

    async def query(self, call: Call, stale: bool, seconds: float | None) -> Any:
        target, name, args, kwargs = call
        signature = target._schema().queries[name]
        driver = self.route.started_driver()
        arguments = signature.encode(args, kwargs)
        began = self._time()
        left = seconds
        if self._session.log_here is not None and not stale:
            replica = self._local_host_replica(driver, await driver.read_barrier_in_task(seconds))
            try:
                if replica is not None:
                    result = replica.run_query(target._name, name, arguments, self._type_ids.of(target).number)
                    if type(result) is Listing:
                        return result.decoded(signature.read_answer)
                    return signature.read(encode_result(result))
            except Exception:  # noqa: S110 - sent to the host below, so all workers get the same error
                pass
            left = Deadline(seconds, began).seconds()
        while True:
            type_id = self._type_ids.of(target)
            if self._type_ids.with_unchecked_defaults:
                await self._type_ids.introduce_defaults(target, left)
                type_id = self._type_ids.of(target)
                left = Deadline(seconds, began).seconds()
            request = encode_query(target._name, name, arguments, type_id.number)
            try:
                _, encoded = await driver.query_in_task(request, OBJECT, stale, left)
            except ApplyError as error:
                if not isinstance(cause := cause_or_self(error), ConfigError):
                    raise revive(cause, signature.raises) from cause.__cause__
                await self.follow_type_id(target, type_id, cause, Deadline(seconds, began))
                left = Deadline(seconds, began).seconds()
            else:
                break
        try:
            return signature.read_answer(encoded)
        except MemoryLimitError as error:
            del encoded  # the caller may keep the error, and with it these frames
            raise error.with_traceback(None) from None

    def _local_host_replica(self, driver: DriverHandle, index: int) -> ReplicaReader | None:
        """Return the host's replica, if it is in this process and has applied the entry `index`.

        No other replica will do: after a read of another one, a stale read at the host could go back in time.
        """
        log = self._session.log_here
        if log is None or log.route.backend is None or not driver.has_local_host:
            return None
        here: Any = log.route.backend
        replica: ReplicaReader | None = here.answers_at(index)
        if replica is not None:
            self._session.seen_here = log.route.started_driver().applied
        return replica

    async def run_query(
        self, target: Replicated, name: str, arguments: bytes, send: Callable[[bytes], Awaitable[tuple[int, bytes]]]
    ) -> tuple[int, Any]:
        """Run a query through `send`, without a deadline.

        Return the index that the node had applied, and the result.
        """
        signature = target._schema().queries[name]
        while True:
            type_id = self.type_id(target)
            await self._type_ids.introduce_defaults(target, None)
            try:
                index, encoded = await send(encode_query(target._name, name, arguments, type_id.number))
            except RemoteError as error:
                raise revive(error, signature.raises) from error.__cause__
            except NotCommittedError as error:
                raise from_node(error) from None
            except ConfigError as error:
                await self.follow_type_id(target, type_id, error, Deadline(None))
            else:
                return index, signature.read_answer(encoded)

    async def browse(self, asked: Browse) -> Page:
        page: Page = await self._ask(asked, Any, self.config.read_timeout, stale=True)
        return page

    def wait(self, target: Replicated) -> RemoteWait:
        return RemoteWait(self.route.started_driver, functools.partial(self.run_query, target))

    async def next_result(self, target: Replicated, query: str, arguments: bytes, seen: bytes | None) -> bytes:
        wait = self.wait(target)
        try:  # noqa: SIM105 - `contextlib.suppress` would replace an exception group of the query with a plain one
            await wait.ask("result", seen, query, arguments)
        except UnreadableValueError:
            pass  # the caller decodes it again
        return wait.answer

    async def order(self, kind: Literal["drop", "switch"], name: str) -> list[str]:
        driver = self.route.running_driver()
        _, answer = await await_query(self._session.wait_at_host(encoder()(Wait(kind, None, encoder()((name,))))))
        plan: Plan = decoder_of(Plan)(answer)
        for entry in plan.entries:
            with contextlib.suppress(AppliedWithoutResultError):
                await driver.propose(entry, self.config.propose_timeout, OBJECT)
        return plan.names

    def future(self) -> Never:
        """Raise `ConfigError`, since nothing wakes `Waiters` on a client."""
        raise ConfigError("Waiters work only on nodes: on a client, use wait_until or watch_query")

    # Transactions, and commands with an idempotency key

    def check_transactions(self) -> None:
        self.route.started_driver()

    def type_id(self, target: Replicated) -> TypeId:
        return self._type_ids.of(target)

    async def follow_type_id(self, target: Replicated, sent: TypeId, error: ConfigError, deadline: Deadline) -> None:
        await self._type_ids.follow(target, sent, error, deadline)

    def _introduce(self, request: Introduce, seconds: float | None) -> Coroutine[Any, Any, int]:
        return self._ask(request, int, seconds, stale=True)

    def _forget_methods(self) -> None:
        self._methods.clear()
        self._agreed.clear()

    def agreed(self, target: Replicated, command: str) -> Method | None:
        return self._agreed.get((id(self.own(target)), command))

    async def agree(self, call: Call, deadline: Deadline) -> Method:
        """Return the version of a command to use as a step of a `Compound`.

        The host only checks the command. Later calls reuse its answer if that is the newest version.
        """
        target = self.own(call[0])
        command = call[1]
        newest, _ = self._look_up(target, command)
        if self._type_ids.must_wait(target):
            await self._wait_for_introductions(newest.signature.what, deadline)
        method, _ = await self._choose((target, *call[1:]), None, deadline, is_trial=True)
        if method.declared_version == max(target._schema().commands[command]):
            self._agreed[id(target), command] = method
        return method

    async def read(
        self, request: ReadRequest, deadline: Deadline, targets: Sequence[Replicated] = ()
    ) -> Reading | None:
        driver = self.route.started_driver()
        if self._session.log_here is not None:  # the host runs in this process, so its replica can be read directly
            self.route.running_driver()
            least_index = request.read_index
            if least_index is None:
                least_index = await driver.read_barrier_in_task(deadline.seconds())
            if (replica := self._local_host_replica(driver, least_index)) is not None:
                return replica.read_for_client(request)
        if self._type_ids.with_unchecked_defaults:
            for target in targets:
                await self._type_ids.introduce_defaults(target, deadline.seconds())
        # Only an attempt's first read needs a barrier. The later ones name the state that they must show.
        is_stale = request.read_index is not None
        try:
            _, answer = await driver.query_in_task(encode_reads(request), OBJECT, is_stale, deadline.seconds())
        except ApplyError as error:
            raise refusal_in(error) from None
        return _reading_decoder()(answer)

    async def was_applied(self, number: int, after: int, deadline: Deadline) -> bool | None:
        verdict: bool | None = await self._ask(WasApplied(number, after), bool | None, deadline.seconds(), stale=False)
        return verdict

    # For `aioraft import`

    async def check_command(self, target: Replicated, name: str, kwargs: dict[str, Any]) -> None:
        """Raise what a command would raise before it is proposed, and propose nothing."""
        await self.agree((target, name, (), kwargs), Deadline(self.config.propose_timeout))

    async def convert_exported(self, target: Replicated, exported: Exported) -> Converted:
        """Have the node convert values to its types."""
        converted: Converted = await self._ask(
            Convert(target._name, exported), Converted, self.config.read_timeout, stale=True
        )
        return converted
