"""`Cluster`: runs several real nodes in one process, and injects network faults and crashes, for tests."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import os
import pathlib
import random
import socket
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from .._binding._cluster._client import Client
from .._binding._cluster._groups import Groups
from .._binding._cluster._groups._state_factory import machine_of
from .._binding._cluster._node import Node
from .._binding._config import Config, Duration, as_seconds
from .._binding._coordination._shards import names_of, parse_shard
from .._binding._errors import FatalError, LockLostError, NodeClosedError, RaftError
from .._binding._paths import expand_path
from .._binding._state_machine import StateMachine
from .._core import Faults
from ..coordination import Present
from ._cluster_checks._checks import ClusterChecks
from ._cluster_checks._replica_comparison import describe_attributes
from ._divergence_check import find_divergence, replicas_by_log, wait_for_followers
from ._findings import Finding, describe_proofs
from ._replicas import describe_difference
from ._state_factory import GivenGroups, GivenObjects, state_factory
from ._time import ClusterTime

__all__ = ["TEST_CONFIG", "Cluster"]

if TYPE_CHECKING:
    import typing_extensions

    R = typing_extensions.TypeVar("R", default=Any)  # for nodes without a state machine
else:
    R = TypeVar("R")

_CLUSTER_NAME: Final = "aioraft.testing"

_FORMATION_TIMEOUT_S: Final = 10.0

TEST_CONFIG: Final = Config(election_timeout=0.3, heartbeat_interval=0.03, close_timeout=1.0)
"""The default configuration of a `Cluster`, with short timeouts for elections and for closing."""


class Cluster(Generic[R]):
    """`n` real nodes in this process and event loop, connected over loopback, with fault injection.

    ```python
    async with Cluster(3, Stock) as cluster:
        leader = await cluster.leader()
        cluster.isolate(leader.id)
        survivor = await cluster.leader()  # another one
        await survivor.propose(b'["bolt", 5]')
        cluster.heal()
        await cluster.wait_agreement()
    ```

    `factory` is called once per node, because each needs a separate state machine. Ports are chosen by the system. With
    a `data_dir`, each node has its own subdirectory, and can be crashed and restarted. Without one, the logs are in
    memory, and a node that has stopped cannot be restarted. `seed` determines which messages `drop` discards; None
    chooses a seed at random (see `Cluster.seed`).

    `objects` are as for `Node`, but serve as templates: each node gets new instances, created with the same arguments,
    which `Counter.on(node, "hits")` returns. A function that returns new objects works too. `groups` maps each kind to
    the `make` argument of `Node.groups`, or to `(make, replicas)`: see `Cluster.groups`. Restarted and added nodes get
    both.

    Network faults drop packets silently: connections stay up. `heal` clears all network faults.

    Leaving the `async with` block raises AssertionError if the replicas have diverged, if a command depends on a local
    clock, or if a restore loses a part of the state. To find that out, the cluster calls `factory` a few more times
    after it has closed, and repeats the first commands on the new instances. The fixture `raft_cluster` does that at
    its teardown. `check_replicas=False` turns all these checks off, for a test that makes replicas diverge on purpose.
    """

    def __init__(
        self,
        n: int,
        factory: Callable[[], StateMachine[R]] | None = None,
        *,
        objects: GivenObjects | None = None,
        groups: GivenGroups | None = None,
        config: Config | None = None,
        data_dir: str | os.PathLike[str] | None = None,
        seed: int | None = None,
        check_replicas: bool = True,
    ) -> None:
        """Nothing is opened before `async with`."""
        if n < 1:
            raise ValueError(f"a cluster of {n} nodes: it needs at least one")
        self._n = n
        self._factory = state_factory(factory, objects)
        self._groups = dict(groups or {})
        self._cuts: set[tuple[int, int]] = set()
        self._paused: list[int] = []
        self._time = ClusterTime(lambda: self.nodes, self._are_in_touch)
        self._config = TEST_CONFIG if config is None else config
        self._data_dir = None
        if data_dir is not None:
            self._data_dir = pathlib.Path(expand_path("data_dir", os.fspath(data_dir))).absolute()
        self._seed = random.getrandbits(32) if seed is None else seed
        self._faults = Faults(self._seed)
        self._members: dict[int, str] = {}
        self._ports: list[socket.socket] = []
        self._nodes: dict[int, Node[R]] = {}
        self._open = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self.__checks = ClusterChecks(self.__make_state) if check_replicas else None
        self.__are_findings_deferred = False
        self.__diverged_logs: dict[str, str] = {}

    # Start and end

    def connect(
        self,
        addresses: str | Iterable[str] | None = None,
        *,
        objects: Mapping[str, Any] | None = None,
        session_ttl: Duration = 60.0,
        config: Config | None = None,
        timeout: Duration | None = None,
    ) -> Client:
        """Return a client of these nodes: `async with cluster.connect() as client`. See `aioraft.connect`."""
        return Client(
            list(self._members.values()) if addresses is None else addresses,
            objects=objects,
            session_ttl=session_ttl,
            cluster=_CLUSTER_NAME,
            config=self._config if config is None else config,
            timeout=timeout,
        )

    @property
    def nodes(self) -> tuple[Node[R], ...]:
        """The nodes in ID order, starting at 1, including closed, crashed and removed nodes."""
        return tuple(self._nodes.values())

    def groups(self, number: int, kind: str) -> Groups[Any]:
        """Return the groups of this kind on node `number`: `await cluster.groups(1, "rooms").open("lobby")`."""
        kinds = self._nodes[self._check_id(number)]._groups.kinds
        if kind not in kinds:
            raise ValueError(f"node {number} has no groups of the kind {kind!r}: name it in the cluster's groups=")
        return kinds[kind].groups

    @property
    def seed(self) -> int:
        """The seed that determines which messages `drop` discards. Pass it to another cluster to drop the same ones."""
        return self._seed

    @property
    def is_open(self) -> bool:
        """Whether nodes may be running."""
        return self._open

    async def __aenter__(self) -> Cluster[R]:
        """Start all nodes. If the cluster is new, wait until it has formed, so that it can tolerate a fault."""
        if self._nodes:
            raise RaftError("this cluster was opened before: create a new one")
        self._loop = asyncio.get_running_loop()
        is_new = self._data_dir is None or not any(self._data_dir.glob("node-*/*"))
        try:
            for number in range(1, self._n + 1):
                self._ports.append(reserved_port())
                self._members[number] = f"127.0.0.1:{self._ports[-1].getsockname()[1]}"
            for number in self._members:
                self._nodes[number] = self._make_node(number)
            self._open = True
            for node in self._nodes.values():
                await node.start()
            if is_new and self._n > 1:
                await self._wait_until_formed()
        except BaseException:
            await self.aclose()
            raise
        return self

    async def _wait_until_formed(self) -> None:
        """Wait for the steps that need every initial member. A test's first call would wait for them too.

        The members must connect to each other (rule M1), the first leader must log their state machine's version, and
        each must announce its objects. If that fails, the test's own calls report the reason.
        """
        with contextlib.suppress(TimeoutError, FatalError):
            async with asyncio.timeout(_FORMATION_TIMEOUT_S):
                for node in self._nodes.values():
                    driver, applier = node._core, node._copy("the formation").applier
                    while not driver.applied or applier.awaits_verdict:
                        await driver.wait_applied(driver.applied)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        __tracebackhide__ = True
        try:
            if kind is None and self.__checks is not None:
                await wait_for_followers(self._running_nodes(), self._are_in_touch)
                self._compare_copies()
                self.__diverged_logs = find_divergence(self._running_nodes(), self.__checks.view)
                if self.__diverged_logs:
                    raise AssertionError(describe_proofs(self.__diverged_logs.values()))
        finally:
            with contextlib.suppress(*() if kind is None else [LockLostError]):  # the body's exception takes precedence
                await self.aclose()
        if kind is None and not self.__are_findings_deferred:
            proofs = [finding.text for finding in self.__findings() if finding.is_proven]
            if proofs:
                raise AssertionError(describe_proofs(proofs))

    def _running_nodes(self) -> list[Node[R]]:
        started = [node for node in self._nodes.values() if node._running is not None]
        return [node for node in started if node._core.stopped is None and not node._closing]

    def _compare_copies(self) -> None:
        """Raise AssertionError if running nodes that have applied the same entries differ by `comparable_state`."""
        if self.__checks is None:
            return
        first_at: dict[int, Node[R]] = {}
        for node in self._running_nodes():
            if node._copy("a comparison").is_partly_applied:
                continue
            driver = node._core
            first = first_at.setdefault(driver.applied, node)
            if first is not node and (difference := describe_difference(first.state_machine, node.state_machine)):
                one, other = (self.__checks.view(member._copy("a comparison")) for member in (first, node))
                summary = f"node {first.id} and node {node.id} differ at entry {driver.applied}: {difference}"
                raise AssertionError(describe_proofs([summary, *describe_attributes(one, other)]))

    def _aioraft_defer_findings(self) -> Callable[[], list[Finding]]:
        """Leave the checks that follow the close to the caller, and return the function that runs them."""
        self.__are_findings_deferred = True
        return self.__findings

    def __findings(self) -> list[Finding]:
        return [] if self.__checks is None else self.__checks.findings()

    def __make_state(self, kind: str | None) -> StateMachine[Any]:
        """Return a new state for a group of this kind, or for the main log."""
        if kind is None:
            return self._factory()
        # The test may have called `Node.groups` itself.
        state = next(node._groups.kinds[kind] for node in self.nodes if kind in node._groups.kinds)._states.make()
        machine: StateMachine[Any] = state if issubclass(type(state), StateMachine) else machine_of(state)
        return machine

    def __collect_replicas(self) -> None:
        """Hand the running replicas to the checks, just before they close."""
        if self.__checks is not None and self._open:
            with contextlib.suppress(RaftError):  # a node that is still starting has no replica to check
                self.__checks.collect(replicas_by_log(self._running_nodes()), self.__diverged_logs)

    async def aclose(self) -> None:
        """Close all nodes that are not closed yet. Raises `LockLostError` if the calling task holds a lock."""
        self.__collect_replicas()
        lost_locks = [name for node in self._nodes.values() for name in node._release_own_locks()]
        try:
            await asyncio.gather(*(node.aclose() for node in self._nodes.values()))
        finally:
            for port in self._ports:
                port.close()
            self._open = False
        if lost_locks:
            raise LockLostError(f"{' and '.join(lost_locks)} is lost: the task that holds it has closed the cluster")

    def _close_from_outside(self) -> None:
        """Close all nodes after a test, from outside its event loop, which may be closed already."""
        if not self._open or self._loop is None:
            return
        if not self._loop.is_closed() and not self._loop.is_running() and asyncio._get_running_loop() is None:
            self._loop.run_until_complete(self.aclose())
            return
        # Without its loop a node cannot be closed normally. It ends very soon, as if its process were killed.
        self.__collect_replicas()
        for number in self._nodes:
            self._faults.crash(number)
        for port in self._ports:
            port.close()
        self._open = False

    def _make_node(self, number: int) -> Node[R]:
        node = Node(
            id=number,
            members=self._members,
            data_dir=None if self._data_dir is None else self._data_dir / f"node-{number}",
            state_machine=self._factory(),
            cluster=_CLUSTER_NAME,
            config=self._config,
        )
        node._use_in_test(self._faults)
        node._aioraft_before_replica_opens = None if self.__checks is None else self.__checks.watch
        node._loops.test_time = self._time
        for kind, given in self._groups.items():
            make, replicas = (given, None) if callable(given) else given
            node.groups(kind, make, replicas=replicas)
        return node

    # Time

    async def advance(self, seconds: Duration, *, timeout: Duration = 10.0) -> None:
        """Advance cluster time, including in all groups, by `seconds`, in one step.

        When this returns, each `ttl`, lease, delay and idempotency key that was due has expired. The timers and
        `Queue.consume` loops in this process have handled all due work, unless a handler takes more than a second.
        Ticks within the step are missed ticks: see `missed` of `Node.every`.

        Running nodes and clients keep their locks, their sessions and the jobs that `consume` works on. The locks of
        nodes that have crashed, are paused, or are partitioned from the leader expire. `time.time`, `asyncio.sleep` and
        the timeouts of calls are not affected.

        Raises TimeoutError after `timeout` real seconds, for example without a quorum. Time may still advance in that
        case.
        """
        self._check_opened()
        await self._time.advance(seconds, timeout)

    def _are_in_touch(self, one: int, other: int) -> bool:
        """Whether messages pass between two nodes in both directions, and neither node's application is paused."""
        return self._cuts.isdisjoint([(one, other), (other, one)]) and {one, other}.isdisjoint(self._paused)

    # Fault injection

    def partition(self, *groups: Iterable[int]) -> None:
        """Partition the network: deliver messages only within each group. A node in no group is isolated.

        This replaces earlier calls of `partition`, `isolate` and `cut`. `delay` and `drop` continue until `heal`.
        """
        for group in groups:
            if not isinstance(group, Iterable):
                raise ValueError(f"a group of {group!r}: it must be several nodes, such as [1, 2]")
        sides = [frozenset(self._check_id(number) for number in group) for group in groups]
        for source in self._nodes:
            for target in self._nodes:
                if source != target:
                    self._cut(source, target, is_cut=not any({source, target} <= side for side in sides))

    def isolate(self, number: int) -> None:
        """Drop all messages to and from node `number`."""
        for other in self._others(number):
            self._cut(number, other)
            self._cut(other, number)

    def cut(self, source: int, target: int) -> None:
        """Drop all messages from node `source` to node `target`; the other direction is unaffected."""
        self._cut(self._check_id(source), self._check_id(target))

    def _cut(self, source: int, target: int, *, is_cut: bool = True) -> None:
        self._faults.cut(source, target, is_cut)
        (self._cuts.add if is_cut else self._cuts.discard)((source, target))

    def delay(self, seconds: Duration, *, source: int | None = None, target: int | None = None) -> None:
        """Delay all messages, or those from `source`, or those to `target`. Their order is preserved."""
        for one, other in self._links(source, target):
            self._faults.delay(one, other, as_seconds(seconds))

    def drop(self, share: float, *, source: int | None = None, target: int | None = None) -> None:
        """Drop a fraction (`share`, 0 to 1) of all messages, or of those from `source`, or of those to `target`."""
        if not 0 <= share <= 1:
            raise ValueError(f"drop({share}): it must be a fraction of all messages, between 0 and 1")
        for one, other in self._links(source, target):
            self._faults.drop(one, other, share)

    def heal(self) -> None:
        """Undo `partition`, `isolate`, `cut`, `delay` and `drop`. This does not affect paused or crashed nodes."""
        self._faults.heal()
        self._cuts.clear()

    @contextlib.contextmanager
    def pause_loop(self, number: int) -> Generator[None, None, None]:
        """Suspend the application on node `number` inside the `with` block, as if its event loop were blocked.

        The node applies nothing and its calls do not complete, but consensus continues. If the node is the leader, it
        remains leader until it counts as stalled, after ten election timeouts and at least ten seconds.
        `Cluster.leader` waits until then, or until the block exits.
        """
        self._faults.hang(self._check_id(number), True)
        self._paused.append(number)
        try:
            yield
        finally:
            self._paused.remove(number)
            self._faults.hang(number, False)

    async def crash(self, number: int) -> None:
        """Stop node `number` as if its process were killed: it keeps only the data that it had fsynced.

        Its calls fail with `FatalError`. Returns when the node has stopped. Its locks stay held until their `ttl`
        expires: use `advance` to skip that time.
        """
        node = self._nodes[self._check_id(number)]
        driver = node._running
        if driver is not None and driver.stopped is None:
            for group in node._groups:
                if group.is_remote:
                    self._time.dead_sessions.setdefault(group.log_id.group, []).append(
                        group.started_driver().status()["id"]
                    )
            self._faults.crash(number)
            with contextlib.suppress(FatalError, NodeClosedError):
                while True:
                    await driver.wait_leadership(driver.leadership[0])
            for worker in node._loops.workers:
                worker.work = None  # a killed process finishes nothing
        await node.aclose()

    async def restart(self, number: int) -> Node[R]:
        """Restart node `number` from its data directory and with a new state machine, and return it.

        A node that is still running is closed first. Raises `RaftError` if the logs are in memory: such a node cannot
        be restarted.
        """
        if self._data_dir is None:
            raise RaftError(f"node {number} cannot be restarted: its log was in memory; give the cluster a data_dir")
        await self._nodes[self._check_id(number)].aclose()
        self._nodes[number] = node = self._make_node(number)
        await node.start()
        return node

    # Other members

    async def add(self, number: int | None = None, *, timeout: Duration = 10.0) -> Node[R]:
        """Start another node, add it as a learner, and return it. Its ID is `number`, by default the next one.

        `await node.promote(number)`, on any node, makes it a voter, and `await node.remove(number)` removes it. Raises
        TimeoutError after `timeout` seconds without a leader, and the errors of `add_learner`.
        """
        self._check_opened()
        if number is None:
            number = max(self._nodes) + 1
        elif number in self._nodes:
            raise ValueError(f"node {number}: this cluster has or had a node with that ID; IDs are never reused")
        self._ports.append(reserved_port())
        self._members[number] = f"127.0.0.1:{self._ports[-1].getsockname()[1]}"
        self._nodes[number] = node = self._make_node(number)
        await node.start()
        leader = await self.leader(timeout=timeout)
        await leader.add_learner(number, self._members[number], timeout=timeout)
        return node

    def _check_id(self, number: int) -> int:
        self._check_opened()
        if number not in self._nodes:
            raise ValueError(f"node {number!r}: this cluster has the nodes {', '.join(map(str, self._nodes))}")
        return number

    def _check_opened(self) -> None:
        if not self._nodes:
            raise RaftError("this cluster was not opened: use it inside `async with`")

    @contextlib.asynccontextmanager
    async def _within(self, timeout: Duration, failure: str) -> AsyncGenerator[None]:
        self._check_opened()
        try:
            async with asyncio.timeout(as_seconds(timeout)):
                yield
        except TimeoutError:
            nodes = "; ".join(
                f"node {it.id}: {it.role} in term {it.term}, has applied {it.python_applied} of {it.commit}"
                for it in (node.status() for node in self._nodes.values())
            )
            raise TimeoutError(f"{failure} within {as_seconds(timeout):g} s: {nodes}") from None

    def _others(self, number: int) -> list[int]:
        return [other for other in self._nodes if other != self._check_id(number)]

    def _links(self, source: int | None, target: int | None) -> list[tuple[int, int]]:
        sources = self._nodes if source is None else [self._check_id(source)]
        targets = self._nodes if target is None else [self._check_id(target)]
        return [(one, other) for one in sources for other in targets if one != other]

    # Waiting for the cluster

    async def leader(self, *, timeout: Duration = 10.0) -> Node[R]:
        """Wait until a node is the leader and a majority follows it, and return that node.

        It has applied everything that was committed before its term. An isolated former leader is not returned, even if
        it still considers itself the leader. Raises TimeoutError after `timeout` seconds.
        """
        async with self._within(timeout, "no leader had a quorum"):
            return await _first_result([_wait_until_leads(node) for node in self._nodes.values()])

    async def wait_present(self, name: str, processes: int, *, timeout: Duration = 10.0) -> list[Present]:
        """Wait until exactly this many participants are `present` under `name`; return them. Raises TimeoutError."""
        async with asyncio.timeout(as_seconds(timeout)):
            presence = (await self.leader(timeout=timeout)).presence(name)
            return await anext(alive async for alive in presence.watch() if len(alive) == processes)

    async def wait_shared(self, name: str, processes: int, *, timeout: Duration = 10.0) -> dict[int, int]:
        """Wait until all shards of a `share` are spread evenly over this many nodes and clients. Return the ID of each
        shard's holder, by shard number. Raises TimeoutError.
        """
        async with asyncio.timeout(as_seconds(timeout)):
            claims, seen = (await self.leader(timeout=timeout))._log, None
            while True:
                seen, held = await claims.list_after_change(names_of(name)[1], seen)
                counts = collections.Counter(it.holder for it in held).values()
                is_whole = bool(held) and len(held) == parse_shard(held[0].name)[1]
                if is_whole and len(counts) == min(processes, len(held)) and max(counts) - min(counts) <= 1:
                    return dict(sorted((parse_shard(it.name)[0], it.holder) for it in held))

    async def wait_agreement(self, *, timeout: Duration = 10.0) -> int:
        """Wait until every running node has applied all committed entries, and return that index.

        Do not propose while waiting. Raises TimeoutError after `timeout` seconds, and AssertionError if the state
        machines then differ in their `comparable_state`. Leaving the cluster's `async with` block runs the same
        comparison.
        """
        async with self._within(timeout, "the nodes did not agree"):
            index = await self._wait_for_agreement()
        self._compare_copies()
        return index

    async def _wait_for_agreement(self) -> int:
        while True:
            results = await asyncio.gather(*map(_catch_up, self._nodes.values()), return_exceptions=True)
            running = [node for node, result in zip(self._nodes.values(), results, strict=True) if _is_running(result)]
            status = [node.status() for node in running]
            if not running:
                raise RaftError("every node of this cluster is closed: there is no state to agree on")
            applied = {one.python_applied for one in status}
            if applied == {max(one.commit for one in status)}:
                return applied.pop()


def reserved_port() -> socket.socket:
    """Bind a free port without listening, so that no other process gets it while its node is down."""
    port = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    if sys.platform == "win32":  # there a node can bind one address of a port that is bound for all addresses
        port.bind(("", 0))
        return port
    port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    port.bind(("127.0.0.1", 0))
    return port


async def _catch_up(node: Node[R]) -> int:
    """Like `read_barrier`, but also on a node that has diverged, which would make that call wait for its repair."""
    return await node._log.barrier(None)


def _is_running(result: int | BaseException) -> bool:
    """Whether a node is running, given the result of `_catch_up`."""
    if isinstance(result, BaseException) and not isinstance(result, (NodeClosedError, FatalError)):
        raise result
    return not isinstance(result, BaseException)


async def _wait_until_leads(node: Node[R]) -> Node[R]:
    with contextlib.suppress(NodeClosedError, FatalError):
        async for term in node.leading():
            async with term:
                await _catch_up(node)  # a majority answers
                return node
    # A closed node does not lead: wait for the others.
    never: asyncio.Future[Node[R]] = asyncio.get_running_loop().create_future()
    return await never


async def _first_result(waits: list[Awaitable[Node[R]]]) -> Node[R]:
    tasks = [asyncio.ensure_future(wait) for wait in waits]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
