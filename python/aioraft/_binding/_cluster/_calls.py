"""`Calls`: the methods of nodes, groups and clients. `ReplicaCalls` has those that only nodes and groups have."""

from __future__ import annotations

import abc
import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from types import TracebackType
from typing import Any, Final, Generic, Literal, Self, TypedDict, TypeVar, TypeVarTuple, Unpack, cast, overload

from ..._core import DriverHandle
from .. import _objects_layer
from .._background._supervisor import Handler
from .._config import DEFAULT_TIMEOUT, Config, Duration, Timeout, check_id, check_timeout, is_whole, resolve_timeout
from .._coordination._calls import CoordinationCalls
from .._errors import (
    ConfigError,
    FatalError,
    LockLostError,
    NodeClosedError,
    ProposalTimeoutError,
    RaftError,
    ReadTimeoutError,
    RemovedError,
    SnapshotError,
    WrongLoopError,
    describe_type,
    safe_repr,
)
from .._input_copies import copy_data
from .._log._backpressure import as_items
from .._log._claims import Claims, next_leadership_change
from .._log._commits import Commits
from .._log._fences import Holding
from .._log._leadership import Leadership, LeadershipChanges, Leading, Term, lead, wait_until_leader_known
from .._log._query_watch import AnswerWatch
from .._log._route import Route, before_sending
from .._log._typed_results import read_or_error, result_reader
from .._replica._replica import Replica
from .._runtime import runtime
from .._runtime._accept_sync_nodes import HasReadinessChecks
from .._runtime._cross_loop_calls import on_loop
from .._runtime._failure_backoff import (
    back_off_after_failures,
    has_own_backoff,
    iterator_with_failure_backoff,
    methods_with_failure_backoff,
)
from .._runtime._tracing import tracing
from .._runtime._transaction_context import TRANSACTIONS
from .._state_machine import StateMachine, check_version
from .._wire._entries import Data
from .._wire._keys import KeyedRequest
from .._wire._metrics import LockMetrics, Metrics
from .._wire._metrics import from_driver as metrics_from_driver
from .._wire._status import Status, from_driver, why_no_leader

Args = TypeVarTuple("Args")
V = TypeVar("V")
R = TypeVar("R")

_OUTAGE_ELECTIONS: Final = 4
"""An election begins within two election timeouts, and a split vote may need a second one."""


class BatchOptions(TypedDict, total=False):
    timeout: Timeout
    holding: Holding | None
    needs: int | None


class ProposeOptions(BatchOptions, total=False):
    key: str | None
    fingerprint: str | bytes | None


class QueryOptions(TypedDict, total=False):
    stale: bool
    timeout: Timeout
    needs: int | None


def _to_bytes(call: str, data: object) -> bytes:
    """Return the bytes of a command or query, whose owner may reuse its buffer while the call waits."""
    if not isinstance(data, (bytes, bytearray, memoryview)):
        raise TypeError(
            f"{call}({describe_type(data)}): it must be bytes, a bytearray or a memoryview: encode it first"
        )
    return bytes(cast("bytes", data))


@methods_with_failure_backoff
class Calls(CoordinationCalls, HasReadinessChecks, abc.ABC, Generic[R]):
    """The API shared by cluster members (`Node`) and clients (`Client`).

    Use it as the type of arguments that can be either: `async def sell(cluster: aioraft.Calls[int]) -> None`. `R` is
    the return type of `propose`. For a client, "this node" means the node that it is connected to.

    Every call returns a result or raises a `RaftError`, whose `outcome` indicates whether the proposal was applied.
    Cancelling a call stops the wait, but not the proposal. A node or client can be used only from the event loop in
    which it was started; calls from other loops raise `WrongLoopError`. After a node stops on a fatal error, such as a
    disk failure, every call raises `FatalError`. After it is closed, every call raises `NodeClosedError`.
    """

    _cluster: str
    _address: str | None = None
    _has_left_groups = False
    """Whether `aclose` has begun to end the sessions in groups."""
    _is_process_ending = False
    """Whether this node or client closes because its process ends. The work under its locks then ends, too."""

    _event_loop: asyncio.AbstractEventLoop | None = None
    """The event loop of a node or worker, from its start on."""

    def __init__(self, config: Config | None) -> None:
        """Raises `ConfigError`."""
        if config is None:
            config = Config()
        elif not isinstance(config, Config):
            raise ConfigError(f"config = {safe_repr(config)}: it must be an aioraft.Config")
        self._config = config

    # Start and end

    @abc.abstractmethod
    async def start(self) -> None:
        """Start the node or client. `async with` does this."""

    @abc.abstractmethod
    async def aclose(self) -> None:
        """Close the node or client. `async with` does this."""

    def _renew(self) -> None:
        """Let a closed node or client start again, for an application that is started twice in one process."""
        self._address = None
        self._has_left_groups = False

    async def _wait_for_kind(self, kind: str) -> None:
        """Wait until the node in this process has declared this kind of groups. Only a `Worker` has to wait."""

    async def _on_own_loop(self, call: Callable[[], Awaitable[V]]) -> V:
        """Await `call` on this node's event loop, from any loop. The node of a worker may run on another thread."""

        async def run() -> V:
            return await call()

        return await on_loop(self._event_loop, run())

    @property
    def _is_started(self) -> bool:
        """Whether `start` has been called, and would refuse a second call; False again once it is closed."""
        return self._running is not None and not self._closing

    @property
    def _aioraft_data_dir(self) -> str | None:
        """The data directory of this node, or of a worker's node. A client has none."""
        return None

    def _node_or_self(self) -> Calls[Any]:
        """Return the node that a `Worker` runs in this process; otherwise this object."""
        return self

    def _serve(self) -> None:
        """Record that a web application uses this object. A `Worker` then becomes a preferred host for the node."""

    def _why_down(self) -> str | None:
        """Return why this process cannot serve until something restarts it or its node. Any thread may call this."""
        rejoining = self._loops.rejoining
        # A removed node may rejoin as a new member. Its driver is stopped meanwhile, but it is down only if that fails.
        if rejoining.failure is not None:
            return f"{self._display_name} was removed, and cannot rejoin: see its log"
        driver = self._running
        if driver is None or driver.status()["role"] != "stopped" or rejoining.is_in_progress:
            return None
        if isinstance(driver.stopped, RemovedError):
            return f"{self._display_name} was removed from its cluster: stop this process"
        # The error's own text may quote a command, and a probe needs no authentication.
        return f"{self._display_name} is stopped permanently: see its log, and restart the process"

    async def _probe_readiness(self, seconds: float) -> tuple[str | None, bool]:
        """Return the answer of this host's node to a readiness probe (`Quarantine.answer_probe`). A client has none."""
        return None, False

    async def _aioraft_stays_ready(self, seconds: float) -> bool | None:
        """After a failed readiness probe: return whether a pause of `apply` excuses that (`PauseGrace`); None if the
        probe should ask again. A client asks its host, within `seconds`.
        """
        return False

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.aclose()
        except LockLostError:
            if kind is None:  # an exception that the body raised takes precedence
                raise

    async def ready(self, *, timeout: Duration | None = None) -> None:
        """Wait until there is a leader and this node has applied everything committed before this call.

        `timeout` is in seconds; None waits indefinitely. Raises `ReadTimeoutError`.
        """
        await self._log.barrier(check_timeout(timeout))

    async def wait_stopped(self) -> None:
        """Wait until the node is closed, and return; raise `FatalError` if it stops on a fatal error.

        Use this in a service that must not continue without its node:

        ```python
        async with asyncio.TaskGroup() as tasks, aioraft.Node(...) as node:
            tasks.create_task(node.wait_stopped())
        ```

        Enter the task group first: otherwise it would wait for the node to close, and the node would close only after
        the group. Cancellation only stops the wait. Raises `NodeClosedError` if the node is not started.
        """
        # This raises if the node is not started. Only a later `NodeClosedError` means a normal end.
        self._log.driver()
        with contextlib.suppress(NodeClosedError):
            await self._log.wait(self._wait_for_end_of_core)

    async def _wait_for_end_of_core(self) -> None:
        """Wait until the driver has ended, and raise why. A wait for a change of leadership fails at that point."""
        driver = self._log.driver()
        try:
            while True:
                await next_leadership_change(driver)
        except NodeClosedError:
            await driver.close(self._config.close_timeout)  # it is closing: wait until it is closed
            raise

    def _routes(self) -> list[Route]:
        """Return the routes that close with this node or client: its own, and those of its groups."""
        return [self._log.nearest]

    def _all_claims(self) -> list[Claims]:
        """Return the `Claims` of each route through which this node or client has requested a lock."""
        return [route.held for route in self._routes() if route.held is not None]

    def _release_own_locks(self) -> list[str]:
        """Release the locks of the current task, because that task closes this node or client; return their names."""
        return [name for claims in self._all_claims() for name in claims.release_own()]

    async def _release_all_locks(self) -> float:
        """Release all locks, in half of `Config.close_timeout` at most; return how much of that timeout is left."""
        began = runtime.monotonic()
        # The background loops were stopped first, and have used `closing_s` of the timeout.
        seconds = (self._config.close_timeout - self._loops.closing_s) / 2
        if closing := [claims.close(seconds) for claims in self._all_claims()]:
            # `gather` yields to the loop, which could run new calls.
            await (asyncio.gather(*closing) if closing[1:] else closing[0])
        return max(0.0, self._config.close_timeout - (runtime.monotonic() - began))

    async def _close_with_groups(
        self, close_groups: Callable[[], Awaitable[list[str]]], starting: asyncio.Task[object] | None = None
    ) -> None:
        """Close a node or client. `close_groups` ends its sessions in groups, and returns the locks lost by that."""
        own_locks = self._release_own_locks()
        began = runtime.monotonic()
        try:
            await self._loops.close()
            self._has_left_groups = True
            own_locks += await close_groups()
        except BaseException:  # it closes even if this call is cancelled
            self._close_core(self._config.close_timeout)
            raise
        await self._close_log(own_locks, runtime.monotonic() - began, starting)

    async def _close_log(
        self, own_locks: list[str], spent_s: float, starting: asyncio.Task[object] | None = None
    ) -> None:
        """Release locks, close the driver, and cancel `starting`. Raises `LockLostError` if there are `own_locks`.

        `spent_s` is subtracted from `Config.close_timeout`: the caller has used these seconds, or needs them itself.
        """
        remaining_s = max(0.0, self._config.close_timeout - spent_s)
        try:
            if self._running is not None:
                # From here on, a call fails at once if it cannot succeed because the other nodes have closed too.
                self._running.prepare_to_close()
            remaining_s = max(0.0, await self._release_all_locks() - spent_s)
            if unfinished := self._background_calls():
                began = runtime.monotonic()
                await asyncio.wait(unfinished, timeout=remaining_s)
                remaining_s = max(0.0, remaining_s - (runtime.monotonic() - began))
        finally:
            closed = self._close_core(remaining_s)
        if starting is not None:
            starting.cancel()
            await asyncio.wait([starting])
        if closed is not None:
            await closed
        if own_locks:
            raise LockLostError(
                f"{' and '.join(own_locks)} is lost: the task that holds it has closed {self._display_name}"
            )

    def _background_calls(self) -> set[asyncio.Task[None]]:
        """Return the calls that continue although their callers were cancelled."""
        backends = [route.backend for route in self._routes() if route.backend is not None]
        return {call for backend in backends for call in backend.unfinished_calls()}

    def _close_core(self, seconds: float) -> asyncio.Future[None] | None:
        """Refuse new calls, and give pending ones `seconds` to end. Return the future of the close, if started."""
        if (held := self._log.nearest.held) is not None and not self._is_process_ending:
            # Closing a client's session would free its locks, although work under them may still be running.
            held.keep_until_expiry()
        closed = None if self._running is None else self._running.close(seconds)
        self._closing = True  # last, because the calls above raise in the wrong loop, and must then change nothing
        return closed

    # Writing and reading

    @overload
    async def propose(self, data: Data, *, result: None = ..., **options: Unpack[ProposeOptions]) -> R: ...
    @overload
    async def propose(self, data: Data, *, result: type[V], **options: Unpack[ProposeOptions]) -> V: ...
    @overload
    async def propose(self, data: Data, *, result: object, **options: Unpack[ProposeOptions]) -> Any: ...
    @has_own_backoff
    async def propose(
        self,
        data: Data,
        *,
        key: str | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
        holding: Holding | None = None,
        result: object = None,
        needs: int | None = None,
        fingerprint: str | bytes | None = None,
    ) -> Any:
        """Propose `data`, which every node applies once, and return what `apply` returned on this node.

        Any node can propose: it forwards the proposal to the leader, and retries if that fails. The proposal is still
        applied exactly once, as long as this process is running. Proposals that are awaited sequentially are applied in
        that order; concurrent proposals are applied in any order. When `Config.max_pending_proposals` or
        `max_pending_bytes` is reached, `propose` waits for capacity (backpressure).

        `result`: the type of the result, such as a dataclass, a pydantic model or `list[Receipt]`. Without it, a plain
        `Node` keeps the original classes, but `from_env`, a client, and a group without a local replica return builtin
        types: a dataclass as a dict. With it, all return the same value, in which timezone-aware times are in UTC.

        Builtin containers, dataclasses and models in the result are copied right after this command, or after its batch
        if the state machine overrides `apply_batch`. A plain `Node` returns objects of other classes as they are.

        `key`: an idempotency key. Of all proposals with the same key, on any node, only the first is applied. This
        makes it safe to retry a command after a crash, or when an HTTP request is retried. For `Config.key_lifetime`, a
        retry gets the first outcome: with `keeps_results=True` its result or its `ApplyError`, and otherwise
        `AppliedWithoutResultError`, whose `accepted` says whether `apply` returned or raised. A proposal with the same
        key and other `data` raises `KeyReusedError`. See docs/reference/retries.md.

        `fingerprint`: what identifies the request instead of `data`, such as the body of the HTTP request. Pass it if a
        retry has other data than its first attempt, such as a new ID or time.

        In the body of a lock, election, tick or term, the proposal takes effect only if that is still valid at the
        proposal's log position, so it is never applied after a write by the next holder or leader (fencing). See
        `unfenced`. `holding` does the same anywhere: it takes a grant, tick or term of this node, client or group.

        `needs`: the state machine version that introduced this command. The call waits until that version is in effect.
        It triggers the version upgrade as soon as all voters are connected, and they and the connected learners support
        the version. After the upgrade, you cannot roll back to an older build. On timeout, the error names the members
        that the call was waiting for.

        If the state machine was just added to a running cluster, its first command waits in the same way while a
        connected member runs a build without it (docs/advanced/changing-code.md).

        `timeout`: in seconds, by default `Config.propose_timeout`; None waits indefinitely.

        Raises:
        - TypeError: `data` is not bytes, or `key` is not a string. `ConfigError`: another argument is invalid.
        - `NotCommittedError` (`ProposalTimeoutError`, `ProposalTooLargeError`, `UpgradeError`): never applied, safe to
          retry.
        - `OutcomeUnknownError` (also a TimeoutError): the deadline passed after the proposal was sent, or the client's
          session has expired. It may be applied.
        - `ApplyError`: `apply` raised the exception in `__cause__`. The proposal counts as applied.
        - `UnreadableValueError`: applied, but its result does not match `result`. `values[None]` holds the unconverted
          result.
        - `UnreadableResultError` (a subclass of both): applied, but its result cannot be serialized for a worker or
          client.
        - `AppliedWithoutResultError`: applied, but this node learned of it from a snapshot; or this is a retry, and its
          first result is not kept.
        - `KeyReusedError`: not applied, because `key` belongs to another request.
        - `LockLostError`: not applied, because its lock or term had ended.
        - `NodeClosedError`, `FatalError`: see their `outcome`.

        Cancellation stops the wait, but not the proposal.
        """
        try:
            if self._log.has_transactions and (transactions := TRANSACTIONS.get()) is not None:
                await transactions.check_write(self._log.id, "propose")
            keyed = None
            if key is not None:
                data = copy_data(data)
                # The driver rejects anything but bytes, with advice.
                keyed = KeyedRequest.of(key, data if isinstance(data, bytes) else b"", fingerprint)
            # Fast path: there is no result to convert, no version to wait for, and no span to record.
            if result is None and needs is None and not tracing.is_on:
                return await self._log.propose(data, timeout, keyed, holding)
            read = result_reader(result, is_applied=True)
            with tracing.tracer.call("propose"):
                if needs is not None:
                    data = _to_bytes("propose", data)
                    timeout = await self._wait_to_propose(needs, resolve_timeout(timeout, self._config.propose_timeout))
                return read(await self._log.propose(data, timeout, keyed, holding, result is not None))
        except Exception:
            # This pauses only after repeated failures, so that a caller's retry loop cannot block the event loop.
            await back_off_after_failures()
            raise

    async def _wait_to_propose(self, needs: int, seconds: float | None) -> float | None:
        """Wait until the state machine has the version `needs`, and return the seconds that are left.

        Its errors say that the proposal was not sent.
        """
        with before_sending("the proposal"):
            return await self._log.wait_for_version(needs, seconds)

    @overload
    async def propose_many(
        self,
        items: Iterable[Data],
        *,
        result: None = ...,
        return_exceptions: Literal[False] = ...,
        **options: Unpack[BatchOptions],
    ) -> list[R]: ...
    @overload
    async def propose_many(
        self,
        items: Iterable[Data],
        *,
        result: None = ...,
        return_exceptions: Literal[True],
        **options: Unpack[BatchOptions],
    ) -> list[R | RaftError]: ...
    @overload
    async def propose_many(
        self, items: Iterable[Data], *, result: None = ..., return_exceptions: bool, **options: Unpack[BatchOptions]
    ) -> list[R] | list[R | RaftError]: ...
    @overload
    async def propose_many(
        self,
        items: Iterable[Data],
        *,
        result: type[V],
        return_exceptions: Literal[False] = ...,
        **options: Unpack[BatchOptions],
    ) -> list[V]: ...
    @overload
    async def propose_many(
        self,
        items: Iterable[Data],
        *,
        result: type[V],
        return_exceptions: Literal[True],
        **options: Unpack[BatchOptions],
    ) -> list[V | RaftError]: ...
    @overload
    async def propose_many(
        self, items: Iterable[Data], *, result: type[V], return_exceptions: bool, **options: Unpack[BatchOptions]
    ) -> list[V] | list[V | RaftError]: ...
    @overload
    async def propose_many(
        self, items: Iterable[Data], *, result: object, return_exceptions: bool = ..., **options: Unpack[BatchOptions]
    ) -> list[Any]: ...
    async def propose_many(
        self,
        items: Iterable[Data],
        *,
        timeout: Timeout = DEFAULT_TIMEOUT,
        return_exceptions: bool = False,
        holding: Holding | None = None,
        result: object = None,
        needs: int | None = None,
    ) -> list[Any]:
        """Propose each of `items`, and return the results in the same order. Faster than one `propose` per item.

        Each item is a separate proposal: the items are applied in any order, and each may fail independently. With
        `return_exceptions` the list holds the exceptions of failed items. Otherwise the exception of the first failed
        item is raised when all items have finished; the others may have been applied. An error that affects the whole
        call (an item that is too long or not bytes, a timeout while waiting for capacity, a closed node, a lock
        that is known to have ended) is raised immediately, with nothing proposed.

        Each item is fenced: if its lock or term ends during the call, the items after that point in the log fail
        with `LockLostError`. `result` is the type of each item's result.

        `timeout` applies to all items together; `needs`, errors and cancellation are as with `propose`.
        """
        if (transactions := TRANSACTIONS.get()) is not None:
            await transactions.check_write(self._log.id, "propose_many")
        seconds = resolve_timeout(timeout, self._config.propose_timeout)
        read = result_reader(result, is_applied=True)
        with tracing.tracer.call("propose_many"):
            commands: list[Data] = as_items(items)
            if needs is not None and commands:
                commands[:] = map(bytes, commands)  # with `needs`, a memoryview's items need not be bytes
                seconds = await self._wait_to_propose(needs, seconds)
            results = await self._log.propose_many(commands, seconds, holding, result is not None)
        if result is not None:
            results = [read_or_error(read, outcome) for outcome in results]
        if not return_exceptions and any(issubclass(kind, RaftError) for kind in set(map(type, results))):
            failed = [outcome for outcome in results if isinstance(outcome, RaftError)]
            failed[0].add_note(f"{len(failed)} of {len(results)} items failed; return_exceptions=True shows each")
            raise failed[0]
        return results

    @has_own_backoff
    async def transact(
        self,
        function: Callable[[_objects_layer.Transaction, *Args], Awaitable[V]],
        /,
        *args: *Args,
        key: str | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
        holding: Holding | None = None,
        fingerprint: str | bytes | None = None,
        name: str | None = None,
    ) -> V:
        """Run `function(transaction, *args)`, apply all its writes or none, and return its result.

        ```python
        async def pay(t: aioraft.Transaction, payer: str, amount: int) -> None:
            await t.on(balances).put(payer, (await t.on(balances).get(payer) or 0) - amount)
            await t.on(receipts).put(f"{payer} has paid {amount}")


        await node.transact(pay, "ada", 5)
        ```

        The transaction takes effect as if it had run alone at a single point during this call. The function runs in the
        calling task, and is retried if the data that it read has changed in the meantime. It is never replayed from the
        log. If it raises, nothing is written and the exception propagates. Its calls on the objects of this log are
        part of the transaction even without `t.on`, also in helpers and tasks: see `outside_transaction`. Each attempt
        gets all items of a generator in `args`. See docs/reference/transactions.md for the limits.

        `key`: an idempotency key. Once a transaction with this key has written, later ones return its result without
        running, for `Config.key_lifetime`. The result must take at most 64 KiB, and have the function's declared type.
        A retry must have the same function and equal data: its arguments, those of a `partial`, and the variables that
        it captures. The function is identified by its `__qualname__`: after a rename, pass the previous name as `name`.

        `fingerprint`: as for `propose`, it is compared instead of the data. See docs/reference/retries.md.

        `timeout`: the total for all attempts, in seconds, by default `Config.propose_timeout`; None retries
        indefinitely. It does not interrupt the function. `holding`: as for `propose`.

        Raises:
        - `NotCommittedError` (`ProposalTimeoutError`, `ProposalTooLargeError`, `MemoryLimitError`): nothing is written.
          If a command failed, as `put` does on a full queue, its exception is the `__cause__`.
        - `LockLostError`: nothing is written, because its lock or term had ended.
        - `OutcomeUnknownError`: all of it may be applied, or none. Retry it only with the same `key`.
        - `AppliedWithoutResultError`: `key` was used before, and that result was not kept.
        - `KeyReusedError`: nothing is written, because `key` belongs to another request.
        - `ReentrantCallError`: the function keeps changing data that it has read, from outside the transaction.
        - `ConfigError`: an argument is invalid, such as a `key` that was evidently meant for the function. Or the
          function made a call that cannot be part of a transaction, such as `propose` or another `transact`.
        - `NodeClosedError`, `FatalError`: see their `outcome`.

        If it is cancelled after the function has returned, it may still be applied.
        """
        try:
            # Transactions work on replicated objects, and a node with only a state machine has no back end for those.
            if self._log.route.backend is None:
                # If the node is not running, that error takes precedence.
                self._log.running_driver()
                raise self._log.route.no_backend_error()
            result: V = await _objects_layer.begin_transaction(
                self._log, function, args, timeout, key=key, holding=holding, fingerprint=fingerprint, name=name
            )
        except Exception:
            await back_off_after_failures()
            raise
        return result

    async def drop_object(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> bool:
        """Delete a ready-made object with all its data, on every node; return whether it existed.

        Nodes keep an object that their build no longer declares, so that it is still available after a rollback. Drop
        it once no member declares it. `timeout`: in seconds, by default `Config.propose_timeout`. Raises `ConfigError`
        while a member declares it, and the errors of `propose`. After `OutcomeUnknownError` or a cancellation the
        object may or may not have been dropped: retry the call.
        """
        if self._log.route.backend is None:
            raise self._log.route.no_backend_error()
        if (transactions := TRANSACTIONS.get()) is not None:
            await transactions.check_write(self._log.id, "drop_object")
        return await _objects_layer.drop_object(self._log, name, timeout)

    @overload
    async def query(self, question: Data, *, result: None = ..., **options: Unpack[QueryOptions]) -> Any: ...
    @overload
    async def query(self, question: Data, *, result: type[V], **options: Unpack[QueryOptions]) -> V: ...
    @overload
    async def query(self, question: Data, *, result: object, **options: Unpack[QueryOptions]) -> Any: ...
    @has_own_backoff
    async def query(
        self,
        question: Data,
        *,
        stale: bool = False,
        timeout: Timeout = DEFAULT_TIMEOUT,
        result: object = None,
        needs: int | None = None,
    ) -> Any:
        """Call `query` of the state machine, and return its result; see `StateMachine.query`.

        `question` is the argument of that method, encoded by the caller. `result` and `needs`: as for `propose`.

        The read is linearizable: the result reflects everything committed before this call. With `stale`, this node
        serves a stale read from its local state, without contacting other nodes.

        `timeout`: in seconds, by default `Config.read_timeout`; None waits indefinitely.

        Raises any exception from `query`, and:
        - TypeError: `question` is not bytes. `ConfigError`: another argument is invalid.
        - `UpgradeError`: the upgrade to `needs` failed.
        - `UnreadableValueError`: the result does not match `result`.
        - `ReadTimeoutError` (also a TimeoutError): the deadline passed.
        - `NodeClosedError`, `FatalError`.
        """
        log = self._log
        if log.has_transactions and not stale and (transactions := TRANSACTIONS.get()) is not None:
            transactions.check_read(log.id, "a query of the state machine", "call it first, or pass stale=True")
        data = question if type(question) is bytes else _to_bytes("query", question)
        if result is None and needs is None and not (tracing.is_on or log.can_move):
            # No step of `Log.query` applies, and together they would cost a quarter of such a query.
            try:
                seconds = self._config.read_timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)
                return await log.route.query_machine(data, stale, seconds)
            except Exception:
                await back_off_after_failures()
                raise
        return await log.query(data, stale, timeout, result, needs)

    @overload
    def watch(self, question: Data, *, result: None = ..., needs: int | None = ...) -> AsyncIterator[Any]: ...
    @overload
    def watch(self, question: Data, *, result: type[V], needs: int | None = ...) -> AsyncIterator[V]: ...
    @overload
    def watch(self, question: Data, *, result: object, needs: int | None = ...) -> AsyncIterator[Any]: ...
    @iterator_with_failure_backoff
    def watch(self, question: Data, *, result: object = None, needs: int | None = None) -> AsyncIterator[Any]:
        """Iterate over the results of `query` for `question`: first the current result, then each changed result.

        ```python
        async for left in node.watch(b"bolt", result=int):
            await websocket.send_json(left)
        ```

        The first result reflects everything committed before the iteration began. A slow consumer receives only the
        latest result. Results never go back in time, even after a failover. All watchers of the same `question` share
        one run of `query` per batch of entries, and each receives a separate copy. `result`: as for `propose`.

        `needs`: as for `propose`. The first result waits for that version. If the upgrade fails, the iteration raises
        `UpgradeError`, and its next step retries.

        Results are compared in encoded form, so msgspec must be able to encode them. A wait has no deadline, and may be
        cancelled. The iteration propagates exceptions from `query`, and can be resumed afterwards. It ends when the
        node is closed.

        Raises TypeError if `question` is not bytes, `ConfigError` for an invalid `result` or `needs`, and
        `NodeClosedError` or `FatalError` immediately if the node is not running.
        """
        return AnswerWatch[Any](self._running_log(), _to_bytes("watch", question), result, needs)

    async def upgrade_to(self, version: int, *, timeout: Timeout = DEFAULT_TIMEOUT) -> None:
        """Wait until the state machine is at `version` or later, upgrading it once all members support that version.

        This has the same effect as `needs=`, without proposing a command. Call it at the end of a deployment if the new
        build changes an existing command (docs/guide/growing.md). An older build no longer starts afterwards. The call
        is idempotent.

        `timeout`: in seconds, by default `Config.propose_timeout`; None waits indefinitely.

        Raises:
        - `ConfigError`: `version` is not a version, or this node's build does not support it.
        - `UpgradeError`: `upgrade` raised the exception in `__cause__`.
        - `ProposalTimeoutError`: the message names the members that the call was waiting for.
        - `NodeClosedError`, `FatalError`.

        Neither a timeout nor a cancellation stops an upgrade that is in progress.
        """
        version = check_version("version", version)
        seconds = resolve_timeout(timeout, self._config.propose_timeout)
        try:
            await self._running_log().wait_for_version(version, seconds)
        except ReadTimeoutError as error:
            raise ProposalTimeoutError(f"upgrade_to({version}) timed out; {error}") from error

    async def read_barrier(self, *, timeout: Timeout = DEFAULT_TIMEOUT) -> int:
        """Wait until this node has applied everything committed before this call; return the read index.

        A read of the state machine right after it, without another await in between, is linearizable. Concurrent
        barriers share one round trip to a quorum (ReadIndex). While there is no leader, the node retries.

        `timeout`: in seconds, by default `Config.read_timeout`; None waits indefinitely. Raises `ReadTimeoutError`.
        """
        seconds = resolve_timeout(timeout, self._config.read_timeout)
        if (route := self._log.nearest).is_quarantined:
            await route.wait_until_serving(seconds)
        if tracing.is_on:
            with tracing.tracer.call("read_barrier"):
                return await self._log.barrier(seconds)
        return await self._log.barrier(seconds)

    @iterator_with_failure_backoff
    def commits(self, after: int | None = None) -> Commits:
        """Iterate over the entries that this node applies, in order: `async for entry in node.commits()`.

        `after`: start after this index. Pass 0 for the beginning of the log, or the `Commits.position` of an earlier
        iteration to resume it. None starts from now: it excludes everything acknowledged to any process before this
        call, and includes everything that this process proposes after it. Finding that position takes one read from the
        leader, and this process's proposals wait for that read. To also include all later proposals from other
        processes, pass `after=await node.read_barrier()`.

        The iterator yields every command, including commands for which `apply` raised. If `after` is ahead of this
        node, the node first checks with the leader, without a deadline, whether the cluster has reached that index. If
        it has not, the iteration raises `Compacted`.

        Raises `NodeClosedError` or `FatalError` immediately if the node is not running. If it is closed later, the
        iteration ends.
        """
        self._log.running_driver()
        if after is not None and not is_whole(after, 0, 2**64 - 1):
            raise ConfigError(
                f"commits(after={safe_repr(after)}): it must be an index (0 for the beginning), or None for now"
            )
        return Commits(self._log, after)

    @property
    def objects(self) -> Mapping[str, _objects_layer.Replicated]:
        """The replicated objects, by name; `Counter.on(node, "hits")` returns one of them with its type."""
        backend = self._log.nearest.backend
        return {} if backend is None else backend.objects

    # Who leads

    @iterator_with_failure_backoff
    def leadership(self) -> LeadershipChanges:
        """Iterate over the current leader, then each leader change. A slow consumer receives only the latest value.

        Raises `NodeClosedError` or `FatalError` immediately if the node is not running. If it is closed later, the
        iteration ends.
        """
        return LeadershipChanges(self._running_log())

    async def wait_for_leader(self, *, timeout: Duration | None = None) -> Leadership:
        """Wait until a leader is known, and return it and its term.

        `timeout` is in seconds; None waits indefinitely. Raises `ReadTimeoutError`.
        """
        seconds = check_timeout(timeout)
        try:
            async with asyncio.timeout(seconds):
                return await self._log.read(lambda _: wait_until_leader_known(self._core), None)
        except TimeoutError as error:
            raise ReadTimeoutError(
                f"{self._display_name} found no leader within {seconds} s: {why_no_leader(self.status())}"
            ) from error

    # Status, metrics and settings

    def check_leader(self) -> None:
        """Raise `ProposalTimeoutError` if no leader has been known for longer than a leader election should take.

        The threshold is four election timeouts, or `Config.propose_timeout` if there has been no leader since startup.
        Use it before a call that would block a server, so that requests fail fast during an outage instead of waiting
        for their deadline. Never blocks, and may be called from any thread.
        """
        # Even for a group, the check uses the leader of the cluster's main log.
        driver = self._log.nearest.of_main_log.driver
        if driver is None or (absence := driver.leader_absence) is None:
            return
        seconds, is_first = absence
        limit_s = _OUTAGE_ELECTIONS * self._config.election_timeout
        if is_first:
            limit_s = max(limit_s, self._config.propose_timeout or math.inf)
        if seconds >= limit_s:
            raise ProposalTimeoutError(
                f"no leader has been known for {seconds:.0f} s, so the call was not made: a majority of the voters is "
                "down, partitioned, or still loading"
            )

    def status(self) -> Status:
        """Return this node's role, indexes and counters. Never blocks, and may be called from any thread.

        The values may be slightly stale. After the node has shut down, the role is "closed", or "stopped" if it stopped
        on a fatal error.
        """
        return from_driver(self._core.status())

    def metrics(self) -> Metrics:
        """Return counters and measurements since startup, and the current queue lengths. Never blocks.

        Can be called from any thread, and after the node has shut down. `aioraft.prometheus` exports all of these
        metrics.
        """
        return metrics_from_driver(
            self._core.metrics(), self._lock_metrics(), self._loops.metrics(), self._loops.transactions
        )

    def _lock_metrics(self) -> LockMetrics:
        """Return the counts of the locks of this node or client, in all its groups."""
        return self._log.nearest.lock_totals.metrics()

    @property
    def cluster(self) -> str:
        """The name of the cluster."""
        return self._cluster

    @property
    def config(self) -> Config:
        """The configuration of this node or client."""
        return self._config

    def _repr_state(self) -> str:
        """Return the text for `repr`: the address while the node or client runs, otherwise its state."""
        try:
            stopped = None if self._running is None else self._running.stopped
        except WrongLoopError:  # `repr` must work in a debugger of another thread or a forked process
            return f"of another thread or process, {self._address}"
        if isinstance(stopped, FatalError):
            return "stopped"
        if self._closing or stopped is not None:
            return "closed"
        return self._address or "not started"

    @property
    @abc.abstractmethod
    def _display_name(self) -> str:
        """How errors name this node or client."""

    @property
    def _core(self) -> DriverHandle:
        """The Rust driver. Raises if the node is not started. After the node has ended, the driver's methods raise."""
        return self._log.nearest.started_driver()

    @property
    def _running(self) -> DriverHandle | None:
        """The Rust driver from the start on, even if it has ended since; None before."""
        return self._log.nearest.driver

    @property
    def _closing(self) -> bool:
        """Whether the close has begun, so that new calls are refused."""
        return self._log.nearest.is_closing

    @_closing.setter
    def _closing(self, is_closing: bool) -> None:
        self._log.nearest.is_closing = is_closing


@methods_with_failure_backoff
class ReplicaCalls(Calls[R]):
    """`Calls`, plus the methods that need a local replica. Available on a `Node`, or a `Group` with a local replica."""

    async def snapshot(self, *, timeout: Duration | None = None) -> int:
        """Take a snapshot of the state machine on this node now, and return its index once it is durable.

        Nodes also take snapshots automatically (`Config.snapshot_entries`, `snapshot_bytes`, and when they close); use
        this method to choose the time yourself. If a snapshot is already in progress, the call waits for it. If the
        state has not changed since the last snapshot, that file is verified, and replaced only if it is damaged. The
        log is compacted afterwards.

        `timeout`: seconds; None waits indefinitely. Cancellation stops the wait, but not the snapshot.

        Raises:
        - `SnapshotError`: there is no `StateMachine.snapshot`, it raised (the node logs the exception), or the snapshot
          could not be written. The node continues.
        - `SnapshotTimeoutError` (also a TimeoutError): the deadline passed; the snapshot continues.
        - `NodeClosedError`, `FatalError`.
        """
        return await self._log.read(self._snapshot, check_timeout(timeout))

    def _snapshot(self, seconds: float | None) -> Awaitable[int]:
        """Make one attempt of `snapshot`, on the current replica. Raises `SnapshotError` if there is none."""
        if self._log.nearest.is_remote:
            # If the session is not running, that error takes precedence.
            self._log.running_driver()
            raise SnapshotError(
                f"this process has no replica of {self._display_name}: call snapshot() on a node that has one"
            )
        return self._core.snapshot(seconds)

    # Leadership

    async def transfer_leader(self, to: int | None = None, *, timeout: Timeout = DEFAULT_TIMEOUT) -> int:
        """Transfer leadership to another node, and return its ID once it is the leader.

        `to` is the ID of the target; None selects the connected voter with the longest log. If `to` is this node and it
        is already the leader, the call returns immediately. First the target catches up, while this node still accepts
        proposals. Then proposals wait until the target becomes the leader, usually for a few milliseconds. If a third
        node is elected instead, its ID is returned.

        `timeout`: in seconds, by default `Config.propose_timeout`; None waits indefinitely. Cancellation stops the
        wait, but not the transfer.

        Raises:
        - `ConfigError`: `to` is not a valid node ID.
        - `TransferError`: this node is not the leader, `to` is not a voter or not connected, there is no other voter,
          or the target did not take over within an election timeout. The message names the reason and the leader. The
          node continues.
        - `TransferTimeoutError` (also a TimeoutError): the deadline passed; the target may still take over.
        - `NodeClosedError`, `FatalError`.
        """
        seconds = resolve_timeout(timeout, self._config.propose_timeout)
        target = None if to is None else check_id("to", to)
        return await self._log.read(lambda left: self._core.transfer_leader(target, left), seconds)

    async def lead(self, work: Callable[[Term], Awaitable[object]]) -> None:
        """Call `work(term)` in each term in which this node is the leader, until cancelled or the node is closed.

        ```python
        async def assign(term: aioraft.Term) -> None:
            while True:
                await node.propose(await next_assignment())


        await node.lead(assign)  # on every node
        ```

        The work begins once this node has applied everything committed before its term. It runs in a dedicated task,
        which is cancelled when the term ends. If it raises, the exception is logged and counted, and it is called again
        after a backoff that grows from 0.1 to 5 seconds. If it returns, it is called again in this node's next term.

        The next leader may start its work shortly before this node's work is cancelled, so the term fences the work's
        writes: see `Term`.

        Raises `ConfigError`, `FatalError`, and `NodeClosedError` if the node is not running when the call is made.
        """
        await lead(self._log, self.leading(), Handler(work, "the term", None))

    @iterator_with_failure_backoff
    def leading(self) -> Leading:
        """Iterate over the terms in which this node is the leader and has caught up.

        The body of an `async with term` is cancelled when the term ends. An exception exits the loop even though the
        node remains the leader. `lead` runs the same loop, but continues after exceptions.

        ```python
        async for term in node.leading():
            async with term:
                await job()
        ```

        Raises `NodeClosedError` or `FatalError` immediately if the node is not running. If it is closed later, the
        iteration ends.
        """
        return Leading(self._running_log())

    # State

    @property
    def state_machine(self) -> StateMachine[R]:
        """The state machine; reading it right after `read_barrier` is linearizable."""
        return self._copy("state_machine").state_machine

    def _copy(self, what: str) -> Replica:
        """Return the local replica. If there is none, raise a `ConfigError` that names the call `what`."""
        if not isinstance(replica := self._log.nearest, Replica):
            raise ConfigError(
                f"{what}: this process has no replica of {self._display_name}; call query(), or use a node that has one"
            )
        return replica
