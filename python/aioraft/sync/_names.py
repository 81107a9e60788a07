"""The blocking classes, replicated objects included, under the names of the asynchronous ones that they wrap.

Type checkers see a blocking replicated object as a subclass of `Blocking` and of the class that the nodes use. At run
time it is a `Proxy`.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import os
import typing
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Literal, Never, Self, TypeVar, TypeVarTuple, Unpack, cast, overload

from .. import objects
from .._binding._cluster import _calls, _client, _groups, _node, _workers
from .._binding._cluster._calls import BatchOptions, ProposeOptions, QueryOptions
from .._binding._cluster._changes import ChangesMembers
from .._binding._cluster._node import _ById, _ByName, _JoinSettings
from .._binding._cluster._startup import bootstrap_expect_or_default
from .._binding._codec._type_hints import fill_in
from .._binding._config import DEFAULT_TIMEOUT, Config, Duration, Timeout
from .._binding._coordination import _lock, _presence, _timer
from .._binding._errors import ConfigError, NodeClosedError, RaftError, safe_repr
from .._binding._input_copies import copy_containers
from .._binding._log import _commits, _leadership
from .._binding._log._claims import DEFAULT_TTL, Claim
from .._binding._log._fences import Holding, TermClaim
from .._binding._runtime._accept_sync_nodes import SyncObject
from .._binding._state_machine import MachineOrFactory, StateMachine
from .._binding._wire._entries import Data
from .._core import Entry
from ..coordination import Grant, Shard
from ..objects._classes._blocking import Blocking
from ..objects._classes._replicated import Replicated, find_on, is_declared, members_of
from ..objects._classes._typed_decorators import Reads
from ..objects._tables._scan import Scan
from ..objects._transactions._misplaced_options import check_options
from ..objects._transactions._run import Keyed, new_run
from ._async_proxy import AsyncAccessProxy
from ._background_start import explain_first_timeout, start_soon
from ._handlers import run_loop
from ._process import process_state
from ._servers import before_each_worker, before_unsafe_fork, close_with_server, in_each_worker, is_master
from ._sigterm import close_at_sigterm
from ._transaction import Transaction, transact
from ._wrapping import (
    WAIT_S,
    ContextManagerProxy,
    PerProcess,
    Proxy,
    Steps,
    blocking,
    iterating,
    non_blocking,
    proposing,
    returning_lock,
    returning_proxy,
    value,
    wrapped,
)

Args = TypeVarTuple("Args")
B = TypeVar("B", bound="Blocking")
G = TypeVar("G")
K = TypeVar("K")
M = TypeVar("M", bound=StateMachine[Any])
R = TypeVar("R")
S = TypeVar("S", bound=str | int)
T = TypeVar("T")
V = TypeVar("V")

_Calls = _calls.Calls[Any]
_Node = _node.Node[Any]
_Groups = _groups.Groups[Any]
_ClientGroups = _groups.ClientGroups[Any]


# What calls return


class Commits(Steps[Entry], of=_commits.Commits):
    """Like `aioraft.Commits`."""

    @property
    def position(self) -> int:
        """Like `aioraft.Commits.position`."""
        if self._arrived:  # an entry was fetched, but the call was interrupted before it returned the entry
            return cast(int, self._arrived[0].index) - 1
        return cast(int, self._unwrapped().position)

    batches = iterating(_commits.Commits.batches)


class Tick(ContextManagerProxy["Tick"], of=_timer.Tick):
    """Like `aioraft.coordination.Tick`. Its body is not cancelled when another node takes over: check `lost`."""

    scheduled = value(_timer.Tick, lambda tick: tick.scheduled)
    token = value(_timer.Tick, lambda tick: tick.token)
    lost = value(_timer.Tick, lambda tick: tick.lost)

    @property
    def _claim(self) -> Claim:
        return cast(Claim, self._unwrapped()._claim)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        """Report to the cluster that the body has ended."""
        return self._leave(kind, error, trace)


class Timer(Steps[Tick], of=_timer.Timer):
    """Like `aioraft.coordination.Timer`."""

    name = value(_timer.Timer, lambda timer: timer.name)

    def run(self, handler: Callable[[Tick], object], *, time_limit: Duration | None = None) -> None:
        """Like `aioraft.coordination.Timer.run`, for a plain function, which runs on another thread."""
        run_loop(self, handler, lambda timer, call: timer.run(call, time_limit=time_limit))


class Term(ContextManagerProxy["Term"], of=_leadership.Term):
    """Like `aioraft.Term`. Its body is not cancelled when the node no longer leads: check `ended`."""

    number = value(_leadership.Term, lambda term: term.number)

    @property
    def ended(self) -> bool:
        """Whether this node is known to have lost leadership in this term, or `lead` needs its work to return."""
        return self._claim.asks_to_end()

    @property
    def _claim(self) -> TermClaim:
        return cast(TermClaim, self._unwrapped()._claim)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        return self._leave(kind, error, trace)


class Leading(Steps[Term], of=_leadership.Leading):
    """Like `aioraft.Leading`."""


class Lock(ContextManagerProxy[Grant]):
    """Like `aioraft.coordination.Lock`, for threads: each thread that enters it is a separate waiter.

    A thread cannot be cancelled when it loses the lock. Instead `Grant.lost` becomes true, and both `Grant.check` and
    the end of the `with` raise `LockLostError`.
    """

    name = value(_lock.Lock, lambda lock: lock.name)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Release; raise `LockLostError` if the lock was lost while the body ran, unless the body itself raised."""
        self._leave(kind, error, trace)


class Election(ContextManagerProxy[Grant]):
    """Like `aioraft.coordination.Election`. A lost leadership is reported as for a `Lock`, by `Grant.lost`.

    `with` waits without a deadline until this process is elected.
    """

    name = value(_lock.Election, lambda election: election.name)
    is_leader = value(_lock.Election, lambda election: election.is_leader)
    _resign = blocking(_lock.Election.resign)
    leaders = iterating(_lock.Election.leaders)
    leader = blocking(_lock.Election.leader)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        """Let another process lead. Raises `LockLostError` if the leadership was lost, but not after `resign`."""
        return self._leave(kind, error, trace)

    def run(self, handler: Callable[[Grant], object], *, time_limit: Duration | None = None) -> None:
        """Like `aioraft.coordination.Election.run`, for a plain function, which runs on another thread. It must return
        when `Grant.lost` becomes true, which also happens when the loop ends.
        """
        run_loop(self, handler, lambda election, call: election.run(call, time_limit=time_limit))

    def resign(self) -> None:
        """Give up the leadership, and wait until the body of the `with` has ended, so that the next process can lead.

        If the body itself calls this, the call raises `asyncio.CancelledError`, which ends the body, and which the
        `with` catches. If this object does not lead, the call returns immediately.
        """
        if self._is_inside():
            self._run(_give_up)
            raise asyncio.CancelledError("the leadership was given up")
        self._resign()


class Attendance(ContextManagerProxy[object]):
    """Like `aioraft.coordination.Attendance`."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._leave(kind, error, trace)


class Presence(Proxy):
    """Like `aioraft.coordination.Presence`."""

    all = blocking(_presence.Presence.all)
    watch = iterating(_presence.Presence.watch)


def _give_up(election: _lock.Election) -> None:
    for grant in election._lock._grants:
        grant._give_up()


# Clients and nodes


class Calls(AsyncAccessProxy, Generic[R]):
    """The API shared by `Client` and `Node`, like `aioraft.Calls`. Instances are thread-safe."""

    def __init__(self, per_process: PerProcess) -> None:
        super().__init__(per_process, lambda service: service)

    def start(self) -> None:
        """Start the client or node. `with` does this."""
        runner = self._per_process.runner()
        runner.thread.call(runner.start)

    def close(self) -> None:
        """Close the client or node, as `aclose` does. `with` does this, and so does interpreter shutdown."""
        self._per_process.runner().thread.close()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def check_leader(self) -> None:
        """Like `aioraft.Calls.check_leader`. It also raises while a client retries after failing to connect."""
        self._per_process.runner().check_connection()
        self._unwrapped().check_leader()

    cluster = value(_client.Client, lambda calls: calls.cluster)
    config = value(_client.Client, lambda calls: calls.config)
    ready = blocking(_Calls.ready)
    wait_stopped = blocking(_Calls.wait_stopped)
    status = non_blocking(_Calls.status)
    metrics = non_blocking(_Calls.metrics)

    if TYPE_CHECKING:  # type checkers cannot derive an overloaded method from another

        @overload
        def propose(self, data: Data, *, result: None = ..., **options: Unpack[ProposeOptions]) -> R: ...
        @overload
        def propose(self, data: Data, *, result: type[T], **options: Unpack[ProposeOptions]) -> T: ...
        @overload
        def propose(self, data: Data, *, result: object, **options: Unpack[ProposeOptions]) -> Any: ...
        def propose(self, data: Data, **options: Any) -> Any: ...

        @overload
        def query(self, question: Data, *, result: None = ..., **options: Unpack[QueryOptions]) -> Any: ...
        @overload
        def query(self, question: Data, *, result: type[T], **options: Unpack[QueryOptions]) -> T: ...
        @overload
        def query(self, question: Data, *, result: object, **options: Unpack[QueryOptions]) -> Any: ...
        def query(self, question: Data, **options: Any) -> Any: ...

        @overload
        def propose_many(
            self,
            items: Iterable[Data],
            *,
            result: None = ...,
            return_exceptions: Literal[False] = ...,
            **options: Unpack[BatchOptions],
        ) -> list[R]: ...
        @overload
        def propose_many(
            self,
            items: Iterable[Data],
            *,
            result: None = ...,
            return_exceptions: Literal[True],
            **options: Unpack[BatchOptions],
        ) -> list[R | RaftError]: ...
        @overload
        def propose_many(
            self, items: Iterable[Data], *, result: None = ..., return_exceptions: bool, **options: Unpack[BatchOptions]
        ) -> list[R] | list[R | RaftError]: ...
        @overload
        def propose_many(
            self,
            items: Iterable[Data],
            *,
            result: type[T],
            return_exceptions: Literal[False] = ...,
            **options: Unpack[BatchOptions],
        ) -> list[T]: ...
        @overload
        def propose_many(
            self,
            items: Iterable[Data],
            *,
            result: type[T],
            return_exceptions: Literal[True],
            **options: Unpack[BatchOptions],
        ) -> list[T | RaftError]: ...
        @overload
        def propose_many(
            self, items: Iterable[Data], *, result: type[T], return_exceptions: bool, **options: Unpack[BatchOptions]
        ) -> list[T] | list[T | RaftError]: ...
        @overload
        def propose_many(
            self,
            items: Iterable[Data],
            *,
            result: object,
            return_exceptions: bool = ...,
            **options: Unpack[BatchOptions],
        ) -> list[Any]: ...
        def propose_many(self, items: Any, **options: Any) -> Any: ...

        @overload
        def watch(self, question: Data, *, result: None = ..., needs: int | None = ...) -> Steps[Any]: ...
        @overload
        def watch(self, question: Data, *, result: type[T], needs: int | None = ...) -> Steps[T]: ...
        @overload
        def watch(self, question: Data, *, result: object, needs: int | None = ...) -> Steps[Any]: ...
        def watch(self, question: Data, *, result: Any = ..., needs: int | None = ...) -> Any: ...
    else:
        propose = proposing(_Calls.propose)
        query = wrapped(_Calls.query, copy_containers)
        propose_many = wrapped(_Calls.propose_many, copy_containers)
        watch = wrapped(_Calls.watch, copy_containers)

    def transact(
        self,
        function: Callable[[Transaction, *Args], T],
        /,
        *args: *Args,
        key: str | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
        holding: Holding | None = None,
        fingerprint: str | bytes | None = None,
        name: str | None = None,
    ) -> T:
        """Like `aioraft.Node.transact`, for a plain function, which runs on this thread."""
        check_options(function, args, timeout, key=key, holding=holding, fingerprint=fingerprint, name=name)
        keyed = None if key is None else Keyed.of(key, function, args, name, fingerprint)
        run = self._run(lambda calls: new_run(calls._log, function, keyed, holding, timeout))
        return cast(T, transact(self._per_process.runner(), run, function, args))

    drop_object = blocking(_Calls.drop_object)
    read_barrier = blocking(_Calls.read_barrier)
    upgrade_to = blocking(_Calls.upgrade_to)
    commits = returning_proxy(Commits, _Calls.commits)

    leadership = iterating(_Calls.leadership)
    wait_for_leader = blocking(_Calls.wait_for_leader)

    locks = blocking(_Calls.locks)
    lock = returning_lock(Lock, _Calls.lock)
    semaphore = returning_lock(Lock, _Calls.semaphore)
    election = returning_lock(Election, _Calls.election)
    every = returning_proxy(Timer, _Calls.every)
    cron = returning_proxy(Timer, _Calls.cron)
    present = returning_lock(Attendance, _Calls.present)
    presence = returning_lock(Presence, _Calls.presence)
    owner = blocking(_Calls.owner)

    def share(
        self,
        name: str,
        *,
        shards: int,
        run: Callable[[Shard], Any],
        value: Any = None,
        ttl: Duration = DEFAULT_TTL,
        time_limit: Duration | None = None,
    ) -> None:
        """Like `aioraft.Node.share`, with one thread per shard. `run` must return soon after `shard.lost` has become
        true: until then its shard cannot move.
        """
        run_loop(
            self,
            run,
            lambda calls, handler: calls.share(
                name, shards=shards, run=handler, value=value, ttl=ttl, time_limit=time_limit
            ),
        )

    @overload
    def object(self, kind: type[B], name: str) -> B: ...
    @overload
    def object(self, kind: type[objects.Counter], name: str) -> Counter: ...
    @overload
    def object(self, kind: type[objects.Dict[V]], name: str) -> Dict[V]: ...
    @overload
    def object(self, kind: type[objects.List[T]], name: str) -> List[T]: ...
    @overload
    def object(self, kind: type[objects.Map[K, V]], name: str) -> Map[K, V]: ...
    @overload
    def object(self, kind: type[objects.Queue[T]], name: str) -> Queue[T]: ...
    @overload
    def object(self, kind: type[objects.Set[S]], name: str) -> Set[S]: ...
    @overload
    def object(self, kind: type[objects.Topic[T]], name: str) -> Topic[T]: ...
    @overload
    def object(self, kind: type[Replicated], name: str) -> Any: ...
    def object(self, kind: Any, name: str) -> Any:
        """Return the replicated object called `name`, with blocking commands and queries.

        `kind` is its class as declared on the nodes, such as `Dict[float]`. For the exact types of custom classes, see
        `Blocking`.
        """
        node_class = without_blocking(kind)
        origin: Any = typing.get_origin(node_class) or node_class
        if not isinstance(origin, type) or not issubclass(origin, Replicated):
            raise ConfigError(
                f"object({safe_repr(kind)}, {safe_repr(name)}): it must be a Replicated class, such as Dict[float]"
            )
        return self._part(_proxies(cast(Any, origin)), lambda calls: find_on(node_class, calls, name))


class Client(Calls[Any]):
    """Like `aioraft.Client`, for any number of threads. Returned by `connect`."""

    if not TYPE_CHECKING:  # type checkers would accept any attribute

        def __getattr__(self, name: str) -> Any:
            return _client.missing_attribute(Client, self, name)

    def __init__(
        self,
        addresses: str | Iterable[str],
        *,
        session_ttl: Duration = 60.0,
        cluster: str = "default",
        config: Config | None = None,
        timeout: Duration | None = WAIT_S,
    ) -> None:
        """See `connect`."""
        if isinstance(addresses, Iterable) and not isinstance(addresses, str):
            addresses = list(addresses)  # forked children read them again

        def make() -> _client.Client:
            return _client.Client(addresses, session_ttl=session_ttl, cluster=cluster, config=config, timeout=timeout)

        super().__init__(PerProcess(make, connects=True))

    @property
    def id(self) -> int:
        """The ID of the client's session; see `aioraft.Client.id`."""
        return int(self._run(lambda client: client.id))

    @overload
    def groups(self, kind: str, make: type[B]) -> ClientGroups[B]: ...
    @overload
    def groups(self, kind: str, make: Callable[[], M]) -> ClientGroups[M]: ...
    @overload
    def groups(self, kind: str, make: Callable[[], Replicated]) -> ClientGroups[Any]: ...
    def groups(self, kind: str, make: Any) -> ClientGroups[Any]:
        """Return the groups of this kind: see `aioraft.Client.groups`, and `Node.groups` for `make`."""
        factory = without_blocking(make)
        return self._part(ClientGroups[Any], lambda client: client.groups(kind, factory))


def connect(
    addresses: str | Iterable[str],
    *,
    session_ttl: Duration = 60.0,
    cluster: str = "default",
    config: Config | None = None,
    timeout: Duration | None = WAIT_S,
) -> Client:
    """Return a client of the cluster that has nodes at `addresses`, for programs without an event loop.

    ```python
    cluster = aioraft.sync.connect(["10.0.0.1:7400", "10.0.0.2:7400"])
    with cluster.lock("invoices", timeout=5):
        write(invoices)
    ```

    It connects at its first call, and again in each forked child, so you can create it at import time. `close`, a
    `with` block, or interpreter shutdown closes it.

    Arguments are as for `aioraft.connect`. `timeout` bounds each attempt to connect; after a `ReadTimeoutError` the
    next call retries. `Client.object` takes the place of `objects`.
    """
    return Client(addresses, session_ttl=session_ttl, cluster=cluster, config=config, timeout=timeout)


class Worker(Client):
    """Like `aioraft.Worker`, for any number of threads. Returned by `Node.from_env`."""

    def __init__(
        self,
        *,
        objects: Mapping[str, Any] | None = None,
        state_machine: Callable[[], StateMachine[Any]] | None = None,
        **defaults: Unpack[_workers.Defaults],
    ) -> None:
        """See `Node.from_env`."""
        declaration = _workers.Declaration(objects, state_machine, defaults)
        blueprint = declaration.blueprint
        declaration.has_own_loop = True
        has_peers = declaration.environment().has_peers

        def make() -> _workers.Worker:
            declaration.is_closed = False  # after a start that has failed, the next call tries again
            return _workers.Worker(declaration, None if blueprint is None else blueprint.make())

        def begin_worker() -> None:
            process_state()  # closes the files of the master
            declaration.master_pid = None  # uWSGI's first process can become a worker itself
            if has_peers or declaration.data_dir is not None:  # the master may have started the node
                start_soon(start)

        if has_peers:
            per_process = PerProcess(make, connects=True, on_use=close_at_sigterm, explain=explain_first_timeout)
        else:
            per_process = PerProcess(make, connects=True)
        super(Client, self).__init__(per_process)
        # A program may keep only an object or a connection of this worker, and these refer to `per_process`.
        start = weakref.WeakMethod(per_process.connect)
        close_with_server()
        if is_master():
            declaration.master_pid = os.getpid()
            in_each_worker(begin_worker)
            before_each_worker(functools.partial(_prepare_fork, weakref.ref(per_process)))
            self._per_process.runner().thread.on_start = lambda: before_unsafe_fork(self._per_process.disconnect)
        elif declaration.environment().is_listed_as_initial_member:  # the other initial members need it in any case
            start_soon(start)
        elif has_peers:
            start_soon(start, declaration.environment().data_dir)

    members = non_blocking(_workers.Worker.members)
    snapshot = blocking(_workers.Worker.snapshot)
    transfer_leader = blocking(_workers.Worker.transfer_leader)
    list_groups = blocking(_workers.Worker.list_groups)
    add_learner = blocking(ChangesMembers.add_learner)
    promote = blocking(ChangesMembers.promote)
    demote = blocking(ChangesMembers.demote)
    remove = blocking(ChangesMembers.remove)
    update_member = blocking(ChangesMembers.update_member)
    replace = blocking(ChangesMembers.replace)
    change_members = blocking(ChangesMembers.change_members)

    @property
    def member_id(self) -> int:
        """Like `aioraft.Worker.member_id`."""
        return int(self._run(lambda worker: worker.member_id))

    @property
    def address(self) -> str:
        """Like `aioraft.Worker.address`."""
        return str(self._run(lambda worker: worker.address))

    def close(self, *, leave: bool = False) -> None:
        """Close the worker, as `aioraft.Worker.aclose` does."""
        self._unwrapped()._leave_if(leave)
        super().close()

    @overload
    def groups(self, kind: str, make: type[B], *, replicas: int | None = None) -> ClientGroups[B]: ...
    @overload
    def groups(self, kind: str, make: Callable[[], M], *, replicas: int | None = None) -> ClientGroups[M]: ...
    @overload
    def groups(
        self, kind: str, make: Callable[[], Replicated], *, replicas: int | None = None
    ) -> ClientGroups[Any]: ...
    def groups(self, kind: str, make: Any, *, replicas: int | None = None) -> ClientGroups[Any]:
        """Return the groups of this kind: see `aioraft.Worker.groups`, and `Node.groups` for `make`."""
        factory = without_blocking(make)
        return self._part(ClientGroups[Any], lambda worker: worker.groups(kind, factory, replicas=replicas))


def _prepare_fork(reference: weakref.ref[PerProcess]) -> None:
    """In a master: have its `Worker`, if that is still in use, close a node whose database a child would inherit."""
    if (per_process := reference()) is None:
        return
    runner = per_process.runner()
    if (supervisor := cast(_workers.Worker, runner.service)._supervisor) is not None:
        with contextlib.suppress(NodeClosedError):
            runner.thread.call(supervisor.prepare_fork)


class _ReplicaCalls(Calls[R]):
    """Like `aioraft._binding._cluster._calls.ReplicaCalls`."""

    snapshot = blocking(_Node.snapshot)
    transfer_leader = blocking(_Node.transfer_leader)
    leading = returning_proxy(Leading, _Node.leading)
    members = non_blocking(ChangesMembers.members)

    def lead(self, work: Callable[[Term], object]) -> None:
        """Like `aioraft.Node.lead`, for a plain function, which runs on another thread. The function cannot be
        cancelled, so it must return soon after `term.ended` has become true.
        """
        run_loop(self, work, lambda node, handler: node.lead(handler))

    @property
    def state_machine(self) -> StateMachine[R]:
        """The state machine. Only the event loop thread may use it, so read it with `query`."""
        found: StateMachine[R] = self._unwrapped().state_machine
        return found


class Group(_ReplicaCalls[Any], Generic[G], of=_groups.Group):
    """Like `aioraft.Group`. It starts and stops with its node."""

    def __init__(self, per_process: PerProcess, find: Callable[[Any], Any]) -> None:
        Proxy.__init__(self, per_process, find)
        self._created_by_runner = per_process.runner()

    def start(self) -> None:
        """Do nothing: a group starts with its node."""

    def close(self) -> None:
        """Close this process's connection to the group. Only a process without a replica of the group has one."""
        if self._per_process.runner() is self._created_by_runner:  # not in a forked child
            with contextlib.suppress(NodeClosedError):
                self._run(lambda group: group.aclose())

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Do nothing: other threads may use the group."""

    kind = value(_groups.Group, lambda group: group.kind)
    name = value(_groups.Group, lambda group: group.name)
    id = value(_groups.Group, lambda group: group.id)

    @property
    def state(self) -> G:
        """This node's replica of the state: a replicated object with blocking commands and queries, or a state machine,
        which only the event loop thread may use.
        """
        if not isinstance(state := self._unwrapped().state, Replicated):
            return cast(G, state)
        return cast(G, _proxies(cast(Any, type(state)))(self._per_process, lambda _: state))


class Groups(Proxy, Generic[G], of=_groups.Groups):
    """Like `aioraft.Groups`. Returned by `Node.groups`."""

    def open(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> Group[G]:
        """Return the group called `name`, creating it if it does not exist: see `aioraft.Groups.open`."""
        return cast(Group[G], self._run(lambda groups: groups.open(name, timeout=timeout)))

    remove = blocking(_Groups.remove)

    def __getitem__(self, name: str) -> Group[G]:
        """Return the group called `name`. Raises KeyError if this node has no replica of it."""
        return cast(Group[G], self._run(lambda groups: groups[name]))

    def __iter__(self) -> Iterator[str]:
        """Iterate over the names of all groups of this kind that this node knows."""
        return iter(cast("list[str]", self._run(list)))

    def __len__(self) -> int:
        return cast(int, self._run(len))

    def __contains__(self, name: object) -> bool:
        return bool(self._run(lambda groups: name in groups))


class ClientGroups(Proxy, Generic[G], of=_groups.ClientGroups):
    """Like `aioraft.ClientGroups`. Returned by `Client.groups`."""

    def open(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> Group[G]:
        """Return the group called `name`, creating it if it does not exist: see `aioraft.ClientGroups.open`."""
        return cast(Group[G], self._run(lambda groups: groups.open(name, timeout=timeout)))

    remove = blocking(_ClientGroups.remove)


class Node(_ReplicaCalls[R]):
    """Like `aioraft.Node`, with an event loop on a dedicated thread, which also calls the state machine.

    ```python
    with aioraft.sync.Node(id=1, members=members, data_dir="data", state_machine=Stock()) as node:
        left = node.propose(b'["bolt", 5]')
    ```

    It runs in the process that starts it, not in forked children.
    """

    @overload
    def __init__(self, *, state_machine: MachineOrFactory[R], **settings: Unpack[_ById]) -> None: ...
    @overload
    def __init__(self, *, state_machine: MachineOrFactory[R], **settings: Unpack[_ByName]) -> None: ...
    @overload
    def __init__(self: Node[Never], *, state_machine: None = ..., **settings: Unpack[_ById]) -> None: ...
    @overload
    def __init__(self: Node[Never], *, state_machine: None = ..., **settings: Unpack[_ByName]) -> None: ...
    def __init__(self, **settings: Any) -> None:
        """Validate the arguments, which are the same as for `aioraft.Node`."""
        node: _node.Node[Any] = _node.Node(**settings)
        super().__init__(PerProcess(lambda: node, connects=False))
        self._wrapped_node = node
        close_with_server()

    @overload
    @classmethod
    def join(cls, *, state_machine: MachineOrFactory[T], **settings: Unpack[_JoinSettings]) -> Node[T]: ...
    @overload
    @classmethod
    def join(cls, *, state_machine: None = ..., **settings: Unpack[_JoinSettings]) -> Node[Never]: ...
    @classmethod
    def join(
        cls, *, name: str, seeds: Sequence[str], bootstrap_expect: int | None = None, **settings: Any
    ) -> Node[Any]:
        """Return a node that joins a cluster under a name instead of an ID: see `aioraft.Node.join`."""
        settings["bootstrap_expect"] = bootstrap_expect_or_default(seeds, bootstrap_expect)
        return cls(name=name, seeds=seeds, **settings)

    def close(self, *, leave: bool = False) -> None:
        """Close the node, as `aioraft.Node.aclose` does. With `leave`, the cluster removes it permanently."""
        self._wrapped_node._leave_if(leave)
        super().close()

    @staticmethod
    def from_env(
        *,
        objects: Mapping[str, Any] | None = None,
        state_machine: Callable[[], StateMachine[Any]] | None = None,
        **defaults: Unpack[_workers.Defaults],
    ) -> Worker:
        """Return this process's handle to the machine's node: see `aioraft.Node.from_env`. Call it at import time.

        It starts at its first call, and again in each forked child. If the variables list seeds or members, it also
        starts automatically after a second, in a process that listens on a socket or whose machine is already a member.
        Use the objects through `Worker.object`.
        """
        return Worker(objects=objects, state_machine=state_machine, **defaults)

    id = value(_node.Node, lambda node: node.id)
    member_id = value(_node.Node, lambda node: node.member_id)
    address = value(_node.Node, lambda node: node.address)

    @overload
    def groups(self, kind: str, make: type[B], *, replicas: int | None = None) -> Groups[B]: ...
    @overload
    def groups(self, kind: str, make: Callable[[], M], *, replicas: int | None = None) -> Groups[M]: ...
    @overload
    def groups(self, kind: str, make: Callable[[], Replicated], *, replicas: int | None = None) -> Groups[Any]: ...
    def groups(self, kind: str, make: Any, *, replicas: int | None = None) -> Groups[Any]:
        """Return the groups of this kind: separate logs, each with its own leader, state and locks.

        ```python
        rooms = node.groups("rooms", BlockingRoom)  # on every node; `Blocking` describes such a class
        lobby = rooms.open("lobby")  # created at the first use
        lobby.state.say("hello")
        ```

        See `aioraft.Node.groups`. `make` is called on the event loop thread.
        """
        factory = without_blocking(make)
        return cast(Groups[Any], self._run(lambda node: node.groups(kind, factory, replicas=replicas)))

    list_groups = blocking(_node.Node[Any].list_groups)
    add_learner = blocking(ChangesMembers.add_learner)
    promote = blocking(ChangesMembers.promote)
    demote = blocking(ChangesMembers.demote)
    remove = blocking(ChangesMembers.remove)
    update_member = blocking(ChangesMembers.update_member)
    replace = blocking(ChangesMembers.replace)
    change_members = blocking(ChangesMembers.change_members)


class _ScanSteps(Steps[Any], of=Scan):  # pyright: ignore[reportUnusedClass]
    async def _step(self, steps: Any) -> None:
        self._arrived += await steps.next_page() or [await anext(steps)]  # the latter ends the iteration


class Counter(Blocking, objects.Counter):
    """Like `aioraft.objects.Counter`."""


class Dict(Blocking, objects.Dict[V], Generic[V]):
    """Like `aioraft.objects.Dict`."""

    def scan(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        **options: Unpack[Reads],
    ) -> Steps[tuple[str, V]]:
        """See `aioraft.objects.Dict.scan`."""
        raise NotImplementedError

    def rewrite(self) -> int:  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        """See `aioraft.objects.Dict.rewrite`."""
        raise NotImplementedError

    def watch(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, prefix: str = "", *, after: int | None = None
    ) -> Steps[objects.Update[V]]:
        """See `aioraft.objects.Dict.watch`."""
        raise NotImplementedError


class List(Blocking, objects.List[T], Generic[T]):
    """Like `aioraft.objects.List`."""

    def rewrite(self) -> int:  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        """See `aioraft.objects.List.rewrite`."""
        raise NotImplementedError


class Map(Blocking, objects.Map[K, V], Generic[K, V]):
    """Like `aioraft.objects.Map`."""

    def scan(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, **options: Unpack[Reads]
    ) -> Steps[tuple[K, V]]:
        """See `aioraft.objects.Map.scan`."""
        raise NotImplementedError

    def rewrite(self) -> int:  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        """See `aioraft.objects.Map.rewrite`."""
        raise NotImplementedError


class Queue(Blocking, objects.Queue[T], Generic[T]):
    """Like `aioraft.objects.Queue`."""

    def rewrite(self) -> int:  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        """See `aioraft.objects.Queue.rewrite`."""
        raise NotImplementedError

    def get(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, *, lease: Duration = 30.0, timeout: Duration | None = WAIT_S
    ) -> objects.Job[T]:
        """See `aioraft.objects.Queue.get`."""
        raise NotImplementedError

    def consume(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self,
        handler: Callable[[T], object],
        *,
        concurrency: int = 1,
        lease: Duration = 30.0,
        retry_after: Duration = 1.0,
        time_limit: Duration | None = None,
    ) -> None:
        """Like `aioraft.objects.Queue.consume`, for a plain function run on up to `concurrency` other threads."""
        run_loop(
            cast(Proxy, self),
            handler,
            lambda queue, call: queue.consume(
                call, concurrency=concurrency, lease=lease, retry_after=retry_after, time_limit=time_limit
            ),
        )

    def result(self, id: str, kind: Any = Any, *, timeout: Duration | None = WAIT_S) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        """See `aioraft.objects.Queue.result`."""
        raise NotImplementedError

    def wait_for_room(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, *, timeout: Duration | None = WAIT_S
    ) -> None:
        """See `aioraft.objects.Queue.wait_for_room`."""
        raise NotImplementedError


class Set(Blocking, objects.Set[S], Generic[S]):
    """Like `aioraft.objects.Set`."""

    def scan(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, **options: Unpack[Reads]
    ) -> Steps[S]:
        """See `aioraft.objects.Set.scan`."""
        raise NotImplementedError


class Topic(Blocking, objects.Topic[T], Generic[T]):
    """Like `aioraft.objects.Topic`."""

    def rewrite(self) -> int:  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        """See `aioraft.objects.Topic.rewrite`."""
        raise NotImplementedError

    def subscribe(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, subject: str | None = None, *, prefix: str = "", after: str | None = None
    ) -> Steps[objects.Message[T]]:
        """See `aioraft.objects.Topic.subscribe`."""
        raise NotImplementedError


def without_blocking(kind: Any) -> Any:
    """Return `kind` without the base `Blocking`: the class that the nodes use, with its type parameters."""
    origin = typing.get_origin(kind) or kind
    if not isinstance(origin, type) or not issubclass(origin, Blocking):
        return kind
    bases = vars(origin).get("__orig_bases__", origin.__bases__)  # `getattr` could return those of a base class
    base = next(base for base in bases if issubclass(typing.get_origin(base) or base, Replicated))
    if kind is origin and typing.get_args(base) and typing.get_args(base) == getattr(origin, "__parameters__", ()):
        return without_blocking(typing.get_origin(base))  # no type is not the same as `Any`: see `RoundTripWarnings`
    type_arguments = dict(zip(getattr(origin, "__parameters__", ()), typing.get_args(kind), strict=False))
    return without_blocking(fill_in(base, type_arguments))


class _ObjectProxy(Proxy, SyncObject):
    """The base of the proxies of all objects."""

    def __getattr__(self, name: str) -> Never:
        raise AttributeError(f"{type(self).__name__}.{name}: the state is on the nodes: read it with a query")

    def __repr__(self) -> str:
        return f"<aioraft.sync.{type(self).__name__} {self._unwrapped()._name!r}>"


@functools.cache
def _proxies(kind: Any) -> type[Proxy]:
    """Return the proxy class for objects of `kind`, with all its public methods."""
    declared = [(name, it) for name, it in members_of(kind).items() if is_declared(it)]
    methods = {
        name: wrapped(method, copy_containers if is_declared(method) else None)
        for name, method in inspect.getmembers(kind, inspect.isfunction) + declared
        if not name.startswith("_") and not hasattr(Replicated, name)
    }
    if getattr(kind, "consume", None) is vars(objects.Queue)["consume"]:
        methods["consume"] = vars(Queue)["consume"]
    return type(kind.__name__, (_ObjectProxy,), methods)
