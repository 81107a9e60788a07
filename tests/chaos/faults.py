"""Injects the faults of a schedule into processes, disks and the network, and ends each after its duration."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import errno
import itertools
import pathlib
import signal
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any

from disks import Disks
from network import Network
from processes import Process, Processes
from renewals import Certificates
from schedule import LEADER, Fault

CLIENT = pathlib.Path(__file__).with_name("chaos_client.py")
CALLERS = 6
"""The number of callers in each process."""
PATIENCE_S = 5.0
"""The timeout of a membership change. After it, the next node is asked."""
HEARD_S = 30.0
"""A removed node must learn of its removal within this time. No network fault lasts so long."""


class Cluster(Processes):
    """The processes of a run, and the history files of their callers: one file for each start of a process.

    A seat is a position in the cluster. A node that replaces another one takes over its seat.
    """

    program = pathlib.Path(__file__).with_name("chaos_node.py")
    deadline_s = 60.0  # a restart applies the whole log again, on a machine that may be busy

    def __init__(
        self,
        folder: pathlib.Path,
        doors: dict[int, str],
        listening: dict[int, str],
        seats: int,
        clients: Iterable[int],
        certificates: Certificates,
        seed: int,
        settings: dict[str, Any],
        histories: pathlib.Path,
        notes: pathlib.Path,
        breaks: str,
    ) -> None:
        """`doors` are the nodes' proxy addresses. The first `seats` nodes are members; clients know all addresses."""
        super().__init__(folder, {}, seed, settings)
        self._folder = folder
        self._doors = doors
        self._certificates = certificates
        self._settings = settings | {"listen": listening}
        members = {number: doors[number] for number in range(1, seats + 1)}
        self.all = [self._node(number, members) for number in members]
        own = settings | {"tls": certificates.of_client()}
        self.clients = [Process(self, number, doors, folder, own, CLIENT) for number in clients]
        self.gone: list[Process] = []
        """Nodes that have been replaced."""
        self.coming: list[Process] = []
        """New nodes that have no seat yet."""
        self._numbers = itertools.count(seats + 1)
        self.histories = histories
        self.notes = notes
        self.killed: set[str] = set()
        """Killed incarnations (starts of a process). Their last calls may have no recorded end."""
        self._breaks = breaks

    @property
    def seats(self) -> list[Process]:
        """The nodes' processes, followed by the clients'."""
        return self.all + self.clients

    async def begin(self, processes: Iterable[Process]) -> None:
        """Start processes and their callers, whatever state the cluster is in."""

        async def begin_one(process: Process) -> None:
            await process.start()
            await self.load(process)

        await asyncio.gather(*map(begin_one, processes))

    async def load(self, process: Process) -> None:
        """Start the callers of a running process."""
        history, notes = (str(folder / process.incarnation) for folder in (self.histories, self.notes))
        await process.ask("load", in_flight=CALLERS, history=history, notes=notes, breaks=self._breaks)

    def kill(self, process: Process) -> None:
        self.killed.add(process.incarnation)
        process.send_kill()

    def newest_leader(self) -> Process | None:
        """Return the leader of the highest term that a running node has reported."""
        newest = [process.leaderships[-1] for process in self.running if process.leaderships]
        leaders = {said.term: said.leader for said in newest if said.leader is not None}
        leader = leaders[max(leaders)] if leaders else None
        return next((process for process in self.all if process.number == leader), None)

    def newcomer(self) -> Process:
        """Return a new node that is to become a member. It knows the current members and itself."""
        number = next(self._numbers)
        members = {known: self._doors[known] for known in (number, *(process.number for process in self.all))}
        self.coming.append(self._node(number, members))
        return self.coming[-1]

    def _node(self, number: int, members: dict[int, str]) -> Process:
        own = self._settings | {"tls": self._certificates.of_node(number)}
        return Process(self, number, members, self._folder, own)

    def door(self, process: Process) -> str:
        return self._doors[process.number]

    def take_seat(self, old: Process, new: Process) -> None:
        self.gone.append(old)
        self.all[self.all.index(old)] = new
        self.coming.remove(new)


class Faults:
    """Injects the faults."""

    def __init__(self, cluster: Cluster, network: Network, disks: Disks, certificates: Certificates) -> None:
        self.happened: collections.Counter[str] = collections.Counter()
        self._cluster = cluster
        self._network = network
        self._disks = disks
        self._certificates = certificates
        self._disk_faults: collections.defaultdict[int, list[str]] = collections.defaultdict(list)
        self._changing = [asyncio.Lock() for _ in cluster.seats]
        """One lock for each seat. A fault holds it until it has restarted the process, so no other fault interferes."""
        self._changing_members = asyncio.Lock()
        """Allows one membership change at a time, so at most one seat has no vote."""
        self._frozen: set[int] = set()

    async def bring(self, schedule: Iterable[Fault]) -> None:
        """Inject the faults on schedule, and return when all of them are over."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        async with asyncio.TaskGroup() as tasks:
            for fault in schedule:
                await asyncio.sleep(began + fault.at_s - loop.time())
                tasks.create_task(self._bring(fault))

    async def _bring(self, fault: Fault) -> None:
        match fault.kind:
            case "killed" | "client killed":
                await self._kill(fault)
            case "closed" | "client closed":
                await self._close(fault)
            case "frozen" | "client frozen":
                await self._freeze(fault)
            case "blocked" | "client blocked":
                await self._block(fault)
            case "slow disk":
                await self._slow_down(fault)
            case "failed disk":
                await self._fail_disk(fault)
            case "replaced":
                await self._replace(fault)
            case "removed":
                await self._remove(fault)
            case "demoted":
                await self._demote(fault)
            case "certificate renewed":
                self._certificates.renew()
                self.happened[fault.kind] += 1
            case _:
                await self._disturb_network(fault)

    # Processes

    async def _kill(self, fault: Fault) -> None:
        async with self._taken(fault.nodes) as victims:
            for victim in victims:
                self._cluster.kill(victim)
            await asyncio.gather(*(victim.killed() for victim in victims))
            self.happened[fault.kind] += len(victims)
            await asyncio.sleep(fault.seconds)
            await self._cluster.begin(victims)

    async def _close(self, fault: Fault) -> None:
        async with self._taken(fault.nodes) as victims:
            await asyncio.gather(*(victim.close() for victim in victims))
            self.happened[fault.kind] += len(victims)
            await asyncio.sleep(fault.seconds)
            await self._cluster.begin(victims)

    async def _freeze(self, fault: Fault) -> None:
        victims = [one for one in self._named(fault.nodes) if one.is_running and one.number not in self._frozen]
        numbers = {victim.number for victim in victims}
        self._frozen |= numbers
        for victim in victims:
            victim.send_signal(signal.SIGSTOP)
        self.happened[fault.kind] += len(victims)
        try:
            await asyncio.sleep(fault.seconds)
        finally:
            for victim in victims:
                if victim.is_running:
                    victim.send_signal(signal.SIGCONT)
            self._frozen -= numbers

    async def _block(self, fault: Fault) -> None:
        """Block the victims' event loops. Their drivers keep running, and still answer their peers."""
        async with self._taken(fault.nodes) as victims:
            await asyncio.gather(*(victim.ask("block", seconds=fault.seconds) for victim in victims))
            self.happened[fault.kind] += len(victims)

    # Disks

    async def _slow_down(self, fault: Fault) -> None:
        with contextlib.ExitStack() as stack:
            for victim in self._named(fault.nodes):
                stack.enter_context(self._disk_fault(victim.number, f"slow 0 {fault.delay_s * 1000:.0f} *"))
                self.happened["slow disk"] += 1
            await asyncio.sleep(fault.seconds)

    async def _fail_disk(self, fault: Fault) -> None:
        """From now on no fsync succeeds: the node must stop by itself at its next one."""
        async with self._taken(fault.nodes) as victims:
            for victim in victims:
                with self._disk_fault(victim.number, f"sync {errno.EIO} 0 *"):
                    if await self._stopped(victim, fault.seconds):
                        self.happened["failed disk"] += 1
                        await victim.end()  # a clean exit, with status 0
                    else:  # the node had nothing to write
                        self._cluster.kill(victim)
                        await victim.killed()
                        self.happened["killed"] += 1
            await self._cluster.begin(victims)

    async def _stopped(self, process: Process, within_s: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while process.stopped is None:
                    process.check()
                    self._cluster.news.clear()
                    await self._cluster.news.wait()
        return process.stopped is not None

    @contextlib.contextmanager
    def _disk_fault(self, node: int, line: str) -> Iterator[None]:
        self._disk_faults[node].append(line)
        self._write_disk_faults(node)
        try:
            yield
        finally:
            self._disk_faults[node].remove(line)
            self._write_disk_faults(node)

    def _write_disk_faults(self, node: int) -> None:
        self._disks.fail(f"node-{node}", *self._disk_faults[node])

    # The network

    async def _disturb_network(self, fault: Fault) -> None:
        self.happened[fault.kind] += 1
        with contextlib.ExitStack() as stack:
            around = {victim.number for victim in self._named(fault.nodes)}
            ways = [(self._in_seat(one).number, self._in_seat(other).number) for one, other in fault.ways]
            ways += [way for way in self._network.ways if around & set(way)]
            for name in ways:
                way = self._network.ways[name]
                if fault.delay_s:
                    stack.enter_context(way.delayed(fault.delay_s))
                elif fault.kind != "broken":
                    stack.enter_context(way.held())
            await asyncio.sleep(fault.seconds)
            if fault.breaks:
                self._network.break_connections(ways)

    # The members

    async def _replace(self, fault: Fault) -> None:
        """Another node takes the seat, in one change."""
        async with self._changing_members, self._taken(fault.nodes) as victims:
            for old in victims:
                new = self._cluster.newcomer()
                await new.start()
                arguments = {"old": old.number, "new": new.number, "address": self._cluster.door(new)}
                await self._asked_until_done(old, "replace", **arguments)
                await self._gone(old)
                await self._seated(old, new)
                self.happened["replaced"] += 1

    async def _remove(self, fault: Fault) -> None:
        """A node leaves, and after a while another one takes its seat."""
        async with self._changing_members, self._taken(fault.nodes) as victims:
            for old in victims:
                await self._asked_until_done(old, "change", what="Remove", id=old.number)
                await self._gone(old)
                await asyncio.sleep(fault.seconds)
                new = self._cluster.newcomer()
                await new.start()
                address = self._cluster.door(new)
                await self._asked_until_done(old, "change", what="AddLearner", id=new.number, address=address)
                await self._asked_until_done(old, "change", what="Promote", id=new.number)
                await self._seated(old, new)
                self.happened["removed"] += 1

    async def _demote(self, fault: Fault) -> None:
        async with self._changing_members:
            for victim in self._named(fault.nodes):
                await self._asked_until_done(victim, "change", what="Demote", id=victim.number)
                await asyncio.sleep(fault.seconds)
                await self._asked_until_done(victim, "change", what="Promote", id=victim.number)
                self.happened["demoted"] += 1

    async def _asked_until_done(self, about: Process, do: str, **arguments: Any) -> None:
        """Ask the other nodes in turn until one succeeds. Any of them may be down, cut off or killed meanwhile."""
        trouble = "nobody ran"
        try:
            async with asyncio.timeout(self._cluster.deadline_s):
                while True:
                    for process in self._cluster.all:
                        if process is about or not process.is_running:
                            continue
                        try:
                            await process.ask(do, patience_s=PATIENCE_S, **arguments)
                        except AssertionError as error:
                            trouble = str(error)
                        else:
                            return
                    await asyncio.sleep(0.1)
        except TimeoutError:
            raise AssertionError(f"never done: {do} {arguments}; the last that was said of it: {trouble}") from None

    async def _gone(self, old: Process) -> None:
        """Wait until a removed node has learned of its removal and stopped, then end its process."""
        assert await self._stopped(old, HEARD_S), f"node {old.number} has not heard in {HEARD_S:g} s of its removal"
        assert old.stopped is not None
        assert "was removed from its cluster" in old.stopped, old.stopped
        await old.end()

    async def _seated(self, old: Process, new: Process) -> None:
        self._cluster.take_seat(old, new)
        await self._cluster.load(new)

    # Choosing victims

    def _in_seat(self, node: int) -> Process:
        return self._cluster.seats[node - 1]

    def _named(self, nodes: Iterable[int]) -> list[Process]:
        named = [self._cluster.newest_leader() if node == LEADER else self._in_seat(node) for node in nodes]
        return [process for process in named if process is not None]

    @contextlib.asynccontextmanager
    async def _taken(self, nodes: Iterable[int]) -> AsyncIterator[list[Process]]:
        """Lock and yield those of the nodes that no other fault has locked."""
        locks = {process: self._changing[self._cluster.seats.index(process)] for process in self._named(nodes)}
        free = {process: lock for process, lock in locks.items() if not lock.locked()}
        async with contextlib.AsyncExitStack() as stack:
            for lock in free.values():
                await stack.enter_async_context(lock)
            yield list(free)
