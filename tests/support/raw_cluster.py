"""Raw nodes that exchange messages until none is left. Time passes only through `tick`."""

from __future__ import annotations

import collections
from collections.abc import Callable, Iterable, Mapping

from aioraft import raw
from aioraft.raw import EntryType, MessageType, StateRole

__all__ = ["Cluster", "NeverSettlesError", "entry", "leaders"]

STEPS_MAX = 20_000


class NeverSettlesError(Exception):
    """The nodes never stop sending: a test has put them into a state that they cannot reach by themselves."""


def entry(index: int, term: int, data: bytes = b"") -> raw.Entry:
    return raw.Entry(index=index, term=term, data=data)


def leaders(cluster: Cluster) -> list[int]:
    return [id for id, node in cluster.nodes.items() if node.raft.state is StateRole.LEADER]


class Cluster:
    def __init__(
        self,
        size: int = 3,
        *,
        logs: Mapping[int, Iterable[raw.Entry]] | None = None,
        storage: Callable[[raw.MemStorage], raw.Storage] = lambda memory: memory,
        **settings: int | bool | raw.ReadOnlyOption,
    ) -> None:
        self.settings = {"max_size_per_msg": 2**20, **settings}
        self.wrap = storage
        self.memories: dict[int, raw.MemStorage] = {}
        self.nodes: dict[int, raw.RawNode] = {}
        self.applied: dict[int, list[bytes]] = collections.defaultdict(list)
        self.read: dict[int, list[raw.ReadState]] = collections.defaultdict(list)
        self.wire: collections.deque[raw.Message] = collections.deque()
        self.sent: list[raw.Message] = []
        self.cut: set[int] = set()
        """Nodes that are cut off in both directions."""
        for id in range(1, size + 1):
            memory = raw.MemStorage(raw.ConfState(voters=list(range(1, size + 1))))
            log = list((logs or {}).get(id, ()))
            memory.append(log)
            memory.set_hard_state(raw.HardState(term=max((one.term for one in log), default=0)))
            self.memories[id] = memory
            self.start(id)

    def start(self, id: int, memory: raw.MemStorage | None = None, **settings: int) -> raw.RawNode:
        """Start or restart a node from its storage."""
        memory = self.memories.setdefault(id, memory or raw.MemStorage())
        config = raw.Config(id=id, **{**self.settings, **settings})
        self.nodes[id] = raw.RawNode(config, self.wrap(memory))
        return self.nodes[id]

    def handle(self, id: int) -> None:
        """Process a node's Ready, in the order that safety requires."""
        node, memory = self.nodes[id], self.memories[id]
        ready = node.ready()
        self.wire.extend(ready.messages)
        if ready.snapshot is not None:
            memory.apply_snapshot(ready.snapshot)
            self.applied[id] = ready.snapshot.data.split() or self.applied[id]
        memory.append(ready.entries)
        if ready.hard_state is not None:
            memory.set_hard_state(ready.hard_state)
        self.wire.extend(ready.persisted_messages)
        self.read[id].extend(ready.read_states)
        committed = ready.committed_entries
        light = node.advance_append(ready)
        if light.commit_index is not None:
            memory.set_commit(light.commit_index)
        self.wire.extend(light.messages)
        for one in (*committed, *light.committed_entries):
            self.apply(id, one)
        node.advance_apply()

    def apply(self, id: int, one: raw.Entry) -> None:
        if one.entry_type is EntryType.NORMAL:
            if one.data:
                self.applied[id].append(one.data)
            return
        kind = raw.ConfChange if one.entry_type is EntryType.CONF_CHANGE else raw.ConfChangeV2
        self.memories[id].set_conf_state(self.nodes[id].apply_conf_change(kind.decode(one.data)))

    def settle(self) -> None:
        """Process Readies and deliver messages until none is left."""
        for _ in range(STEPS_MAX):
            for id, node in self.nodes.items():
                if node.has_ready():
                    self.handle(id)
                    break
            else:
                if not self._deliver():
                    return
        raise NeverSettlesError

    def _deliver(self) -> bool:
        """Deliver one message, if there is one."""
        if not self.wire:
            return False
        message = self.wire.popleft()
        self.sent.append(message)
        if message.to not in self.nodes or self.cut & {message.to, message.from_}:
            return True
        try:
            self.nodes[message.to].step(message)
        except (raw.StepPeerNotFoundError, raw.ProposalDroppedError):
            return True
        if message.msg_type is MessageType.SNAPSHOT:
            self.nodes[message.from_].report_snapshot(message.to, raw.SnapshotStatus.FINISH)
        return True

    def tick(self, times: int = 1, *ids: int) -> None:
        """Tick the given nodes, or all nodes, `times` times, and deliver all messages after each round."""
        for _ in range(times):
            for id in ids or tuple(self.nodes):
                self.nodes[id].tick()
            self.settle()

    def elect(self, id: int) -> raw.RawNode:
        """Make a node the leader."""
        self.nodes[id].campaign()
        self.settle()
        assert leaders(self) == [id] or self.cut, "it did not win"
        return self.nodes[id]

    def propose(self, id: int, *commands: bytes) -> None:
        for command in commands:
            self.nodes[id].propose(command)
        self.settle()

    def log(self, id: int) -> list[tuple[int, int]]:
        """Return the index and term of each entry that a node has stored."""
        memory = self.memories[id]
        return [(one.index, one.term) for one in memory.entries(memory.first_index(), memory.last_index() + 1)]
