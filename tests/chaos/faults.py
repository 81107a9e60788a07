"""Injects the faults of a schedule into processes, disks and the network, and ends each after its duration."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import errno
import itertools
import pathlib
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any

from tests.chaos.network import Network
from tests.chaos.renewals import Certificates
from tests.chaos.schedule import LEADER, Fault
from tests.support.disks import Disks
from tests.support.processes import Process, Processes

CLIENT = pathlib.Path(__file__).with_name("chaos_client.py")
CALLERS = 6
"""The number of callers (tasks that keep making calls to the cluster) in each process."""
UPCOMING_NODES = 3
"""How many addresses of future members a client is given."""
CHANGE_TIMEOUT_S = 5.0
"""The timeout of a membership change. After it, the change is retried on the next node."""
REMOVAL_DEADLINE_S = 30.0
"""A removed node must learn of its removal within this time. No network fault lasts so long."""


class Cluster(Processes):
    """The processes of a run, and the history files of their callers. A restarted process writes a new file.

    A slot is a position in `processes`, counted from 1. A node that replaces another one takes over its slot.
    """

    program = pathlib.Path(__file__).with_name("chaos_node.py")
    deadline_s = 60.0  # a restart applies the whole log again, on a machine that may be busy

    def __init__(
        self,
        folder: pathlib.Path,
        proxy_addresses: dict[int, str],
        listening: dict[int, str],
        node_count: int,
        clients: Iterable[int],
        certificates: Certificates,
        seed: int,
        settings: dict[str, Any],
        histories: pathlib.Path,
        notes: pathlib.Path,
        group_notes: pathlib.Path,
        bank_notes: pathlib.Path,
        breaks: str,
    ) -> None:
        """The first `node_count` nodes of `proxy_addresses` are members. The others join later, in their order."""
        super().__init__(folder, {}, seed, settings)
        self._folder = folder
        self._proxy_addresses = proxy_addresses
        self._certificates = certificates
        self._settings = settings | {"listen": listening}
        members = {number: proxy_addresses[number] for number in range(1, node_count + 1)}
        self.all = [self._create_node(number, members) for number in members]
        own_settings = settings | {"tls": certificates.of_client()}
        self._clients_addresses = self._addresses_for_clients()
        """What a client is given when it starts. `replace_node` updates it in place."""
        self.clients = [
            Process(self, number, self._clients_addresses, folder, own_settings, CLIENT) for number in clients
        ]
        self.removed: list[Process] = []
        """Nodes that have been replaced."""
        self.joining: list[Process] = []
        """New nodes that have no slot yet."""
        self._numbers = itertools.count(node_count + 1)
        self.histories = histories
        self.notes = notes
        self.group_notes = group_notes
        self.bank_notes = bank_notes
        self.killed: set[str] = set()
        """The `incarnation` of each killed process: its name, which a restart changes. The last calls of these
        processes may have no recorded end."""
        self._deliberate_bug = breaks

    @property
    def processes(self) -> list[Process]:
        """The nodes' processes, followed by the clients'."""
        return self.all + self.clients

    async def start_with_load(self, processes: Iterable[Process]) -> None:
        """Start processes and their callers, whatever state the cluster is in."""

        async def start_one(process: Process) -> None:
            await process.start()
            await self.start_load(process)

        await asyncio.gather(*map(start_one, processes))

    async def start_load(self, process: Process) -> None:
        """Start the callers of a running process."""
        folders = {
            "history": self.histories,
            "notes": self.notes,
            "group_notes": self.group_notes,
            "bank_notes": self.bank_notes,
        }
        files = {name: str(folder / process.incarnation) for name, folder in folders.items()}
        await process.ask("load", in_flight=CALLERS, **files, breaks=self._deliberate_bug)

    def kill(self, process: Process) -> None:
        self.killed.add(process.incarnation)
        process.send_kill()

    def newest_leader(self) -> Process | None:
        """Return the leader of the highest term that a running node has reported."""
        newest = [process.leaderships[-1] for process in self.running if process.leaderships]
        leaders = {leadership.term: leadership.leader for leadership in newest if leadership.leader is not None}
        leader = leaders[max(leaders)] if leaders else None
        return next((process for process in self.all if process.number == leader), None)

    def create_joining_node(self) -> Process:
        """Return a new node that is to become a member. It knows the current members and itself."""
        number = next(self._numbers)
        members = {known: self._proxy_addresses[known] for known in (number, *(process.number for process in self.all))}
        self.joining.append(self._create_node(number, members))
        return self.joining[-1]

    def _create_node(self, number: int, members: dict[int, str]) -> Process:
        own_settings = self._settings | {"tls": self._certificates.of_node(number)}
        return Process(self, number, members, self._folder, own_settings)

    def proxy_address(self, process: Process) -> str:
        return self._proxy_addresses[process.number]

    def replace_node(self, old: Process, new: Process) -> None:
        self.removed.append(old)
        self.all[self.all.index(old)] = new
        self.joining.remove(new)
        self._clients_addresses.clear()
        self._clients_addresses |= self._addresses_for_clients()

    def _addresses_for_clients(self) -> dict[int, str]:
        """Return the addresses of the members, and of the nodes that join next. A client learns of later ones itself.

        A long run has hundreds of addresses. A client that knew all would spend most of its time dialling dead ones.
        """
        members = [process.number for process in self.all]
        upcoming = [number for number in self._proxy_addresses if number > max(members)][:UPCOMING_NODES]
        return {number: self._proxy_addresses[number] for number in members + upcoming}


class Faults:
    """Injects the faults."""

    def __init__(self, cluster: Cluster, network: Network, disks: Disks, certificates: Certificates) -> None:
        self.counts: collections.Counter[str] = collections.Counter()
        self._cluster = cluster
        self._network = network
        self._disks = disks
        self._certificates = certificates
        self._disk_faults: collections.defaultdict[int, list[str]] = collections.defaultdict(list)
        self._slot_locks = [asyncio.Lock() for _ in cluster.processes]
        """One lock for each slot. A fault holds it until it has restarted the process, so no other fault interferes."""
        self._membership_lock = asyncio.Lock()
        """Allows one membership change at a time, so at most one slot lacks a voter."""
        self._is_schedule_over = False
        self._frozen: set[int] = set()

    async def inject(self, schedule: Iterable[Fault]) -> None:
        """Inject the faults on schedule, and return when all of them are over."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        async with asyncio.TaskGroup() as tasks:
            for fault in schedule:
                await asyncio.sleep(began + fault.at_s - loop.time())
                tasks.create_task(self._inject(fault))
            self._is_schedule_over = True

    async def _inject(self, fault: Fault) -> None:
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
                await self._slow_down_disk(fault)
            case "failed disk":
                await self._fail_disk(fault)
            case "replaced":
                await self._change_members(self._replace, fault)
            case "removed":
                await self._change_members(self._remove, fault)
            case "demoted":
                await self._change_members(self._demote, fault)
            case "certificate renewed":
                self._certificates.renew()
                self.counts[fault.kind] += 1
            case _:
                await self._disturb_network(fault)

    # Processes

    async def _kill(self, fault: Fault) -> None:
        async with self._lock_victims(fault.nodes) as victims:
            for victim in victims:
                self._cluster.kill(victim)
            await asyncio.gather(*(victim.killed() for victim in victims))
            self.counts[fault.kind] += len(victims)
            await asyncio.sleep(fault.seconds)
            await self._cluster.start_with_load(victims)

    async def _close(self, fault: Fault) -> None:
        async with self._lock_victims(fault.nodes) as victims:
            await asyncio.gather(*(victim.close() for victim in victims))
            self.counts[fault.kind] += len(victims)
            await asyncio.sleep(fault.seconds)
            await self._cluster.start_with_load(victims)

    async def _freeze(self, fault: Fault) -> None:
        victims = [one for one in self._resolve_slots(fault.nodes) if one.is_running and one.number not in self._frozen]
        numbers = {victim.number for victim in victims}
        self._frozen |= numbers
        for victim in victims:
            victim.send_signal(signal.SIGSTOP)
        self.counts[fault.kind] += len(victims)
        try:
            await asyncio.sleep(fault.seconds)
        finally:
            for victim in victims:
                if victim.is_running:
                    victim.send_signal(signal.SIGCONT)
            self._frozen -= numbers

    async def _block(self, fault: Fault) -> None:
        """Block the victims' event loops. Their Rust threads keep running, and still answer their peers."""
        async with self._lock_victims(fault.nodes) as victims:
            await asyncio.gather(*(victim.ask("block", seconds=fault.seconds) for victim in victims))
            self.counts[fault.kind] += len(victims)

    # Disks

    async def _slow_down_disk(self, fault: Fault) -> None:
        with contextlib.ExitStack() as stack:
            for victim in self._resolve_slots(fault.nodes):
                stack.enter_context(self._disk_fault(victim.number, f"slow 0 {fault.delay_s * 1000:.0f} *"))
                self.counts["slow disk"] += 1
            await asyncio.sleep(fault.seconds)

    async def _fail_disk(self, fault: Fault) -> None:
        """From now on no fsync succeeds: the node must stop by itself at its next one."""
        async with self._lock_victims(fault.nodes) as victims:
            for victim in victims:
                with self._disk_fault(victim.number, f"sync {errno.EIO} 0 *"):
                    if await self._wait_for_stop(victim, fault.seconds):
                        self.counts["failed disk"] += 1
                        await victim.end()  # a clean exit, with status 0
                    else:  # the node had nothing to write
                        self._cluster.kill(victim)
                        await victim.killed()
                        self.counts["killed"] += 1
            await self._cluster.start_with_load(victims)

    async def _wait_for_stop(self, process: Process, within_s: float) -> bool:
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
        self.counts[fault.kind] += 1
        with contextlib.ExitStack() as stack:
            victim_numbers = {victim.number for victim in self._resolve_slots(fault.nodes)}
            links = [
                (self._process_in_slot(one).number, self._process_in_slot(other).number) for one, other in fault.links
            ]
            if victim_numbers:
                links += [link for link in self._network.links if not victim_numbers.isdisjoint(link)]
            for pair in links:
                link = self._network.links[pair]
                if fault.delay_s:
                    stack.enter_context(link.delayed(fault.delay_s))
                elif fault.kind != "broken":
                    stack.enter_context(link.blocked())
            await asyncio.sleep(fault.seconds)
            if fault.breaks:
                self._network.break_connections(links)

    # The members

    async def _change_members(self, change: Callable[[Fault], Awaitable[None]], fault: Fault) -> None:
        """Make a change in its turn. Changes queue up while other faults leave no majority. Those that still wait at
        the end of the schedule are left out: they would give the cluster minutes to recover from the other faults.
        """
        must_wait = self._membership_lock.locked()
        async with self._membership_lock:
            if not (must_wait and self._is_schedule_over):
                await change(fault)

    async def _replace(self, fault: Fault) -> None:
        """Replace a node with a new one, in one membership change."""
        async with self._lock_victims(fault.nodes) as victims:
            for old in victims:
                new = self._cluster.create_joining_node()
                await new.start()
                arguments = {"old": old.number, "new": new.number, "address": self._cluster.proxy_address(new)}
                await self._retry_on_other_nodes(old, "replace", **arguments)
                await self._wait_for_removal(old)
                await self._put_in_slot(old, new)
                self.counts["replaced"] += 1

    async def _remove(self, fault: Fault) -> None:
        """Remove a node, and after a while add a new one in its slot."""
        async with self._lock_victims(fault.nodes) as victims:
            for old in victims:
                await self._retry_on_other_nodes(old, "change", what="Remove", id=old.number)
                await self._wait_for_removal(old)
                await asyncio.sleep(fault.seconds)
                new = self._cluster.create_joining_node()
                await new.start()
                address = self._cluster.proxy_address(new)
                await self._retry_on_other_nodes(old, "change", what="AddLearner", id=new.number, address=address)
                await self._retry_on_other_nodes(old, "change", what="Promote", id=new.number)
                await self._put_in_slot(old, new)
                self.counts["removed"] += 1

    async def _demote(self, fault: Fault) -> None:
        for victim in self._resolve_slots(fault.nodes):
            await self._retry_on_other_nodes(victim, "change", what="Demote", id=victim.number)
            await asyncio.sleep(fault.seconds)
            await self._retry_on_other_nodes(victim, "change", what="Promote", id=victim.number)
            self.counts["demoted"] += 1

    async def _retry_on_other_nodes(self, subject: Process, do: str, **arguments: Any) -> None:
        """Send a request to each node but `subject` in turn, until one succeeds. Any may be down, cut off or killed."""
        last_error = "no node was running"
        try:
            async with asyncio.timeout(self._cluster.deadline_s):
                while True:
                    for process in self._cluster.all:
                        if process is subject or not process.is_running:
                            continue
                        try:
                            await process.ask(do, patience_s=CHANGE_TIMEOUT_S, **arguments)
                        except AssertionError as error:
                            last_error = str(error)
                        else:
                            return
                    await asyncio.sleep(0.1)
        except TimeoutError:
            raise AssertionError(f"never done: {do} {arguments}; the last error: {last_error}") from None

    async def _wait_for_removal(self, old: Process) -> None:
        """Wait until a removed node has learned of its removal and stopped, then end its process."""
        assert await self._wait_for_stop(old, REMOVAL_DEADLINE_S), (
            f"node {old.number} has not learned of its removal in {REMOVAL_DEADLINE_S:g} s"
        )
        assert old.stopped is not None
        assert "was removed from its cluster" in old.stopped, old.stopped
        await old.end()

    async def _put_in_slot(self, old: Process, new: Process) -> None:
        self._cluster.replace_node(old, new)
        await self._cluster.start_load(new)

    # Choosing victims

    def _process_in_slot(self, node: int) -> Process:
        return self._cluster.processes[node - 1]

    def _resolve_slots(self, nodes: Iterable[int]) -> list[Process]:
        resolved = [self._cluster.newest_leader() if node == LEADER else self._process_in_slot(node) for node in nodes]
        return [process for process in resolved if process is not None]

    @contextlib.asynccontextmanager
    async def _lock_victims(self, nodes: Iterable[int]) -> AsyncIterator[list[Process]]:
        """Lock and yield the processes in these slots, except those that another fault has locked."""
        locks = {
            process: self._slot_locks[self._cluster.processes.index(process)] for process in self._resolve_slots(nodes)
        }
        free = {process: lock for process, lock in locks.items() if not lock.locked()}
        async with contextlib.AsyncExitStack() as stack:
            for lock in free.values():
                await stack.enter_async_context(lock)
            yield list(free)
