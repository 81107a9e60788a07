"""Calls random methods of `aioraft.raw`, with arguments that fit the parameters' names, or with invalid ones."""

from __future__ import annotations

import contextlib
import copy
import inspect
import random
from collections.abc import Callable, Iterator
from typing import Any, Final

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from aioraft import raw
from tests.support.raw_cluster import Cluster, NeverSettlesError

__all__ = ["CALLS", "AnyCalls", "call_over_lies"]

small = st.integers(0, 8)
number = st.one_of(small, small, small, st.sampled_from([2**31, 2**32, 2**63, 2**64 - 1, 2**64, -1]))
ids = st.one_of(st.integers(1, 4), number)
data = st.binary(max_size=8)
entries = st.lists(
    st.builds(raw.Entry, entry_type=st.sampled_from(raw.EntryType), term=small, index=small, data=data), max_size=4
)
consecutive_entries = st.builds(
    lambda first, terms: [raw.Entry(index=index, term=term) for index, term in enumerate(terms, start=first)],
    small,
    st.lists(small, max_size=4).map(sorted),
)
members = st.lists(st.integers(0, 5), max_size=4)
states = st.builds(raw.ConfState, voters=members, learners=members, voters_outgoing=members, learners_next=members)
metadata = st.builds(raw.SnapshotMetadata, conf_state=states, index=small, term=small)
snapshots = st.builds(raw.Snapshot, data=data, metadata=metadata)
singles = st.builds(raw.ConfChangeSingle, change_type=st.sampled_from(raw.ConfChangeType), node_id=st.integers(0, 5))
change_v2 = st.builds(
    raw.ConfChangeV2, transition=st.sampled_from(raw.ConfChangeTransition), changes=st.lists(singles, max_size=3)
)
changes = st.one_of(
    change_v2, st.builds(raw.ConfChange, node_id=small, change_type=st.sampled_from(raw.ConfChangeType))
)
unsigned = number.filter(lambda value: 0 <= value < 2**64)
messages = st.builds(
    raw.Message,
    msg_type=st.sampled_from(raw.MessageType),
    to=st.integers(1, 3),
    from_=st.integers(1, 4),
    term=unsigned,
    log_term=unsigned,
    index=unsigned,
    entries=st.one_of(entries, consecutive_entries),
    commit=unsigned,
    commit_term=small,
    snapshot=snapshots,
    request_snapshot=small,
    reject=st.booleans(),
    reject_hint=unsigned,
    context=data,
    priority=st.integers(-3, 3),
)
progress = st.builds(raw.Progress, small, small)
readies = st.builds(raw.Ready, number=small, entries=consecutive_entries, messages=st.lists(messages, max_size=1))
"""Made-up `Ready` objects. They do not come from a node's `ready()`, so every node refuses them."""

ARGUMENTS: Final[dict[str, st.SearchStrategy[Any]]] = {
    "acked": st.dictionaries(small, unsigned, max_size=4),
    "applied": number,
    "auto_leave": st.booleans(),
    "batch": st.booleans(),
    "cap": number,
    "change": changes,
    "changes": st.lists(singles, max_size=3),
    "committed": number,
    "conf_state": states,
    "context": data,
    "data": data,
    "entries": st.one_of(entries, consecutive_entries),
    "groups": st.lists(st.tuples(small, small), max_size=4),
    "hard_state": st.builds(raw.HardState, term=small, vote=small, commit=small),
    "high": number,
    "id": ids,
    "ids": members,
    "index": number,
    "last_index": number,
    "leader_id": ids,
    "low": number,
    "match_hint": number,
    "max_size": st.one_of(st.none(), number),
    "message": messages,
    "next_idx": number,
    "number": number,
    "priority": st.integers(-(2**65), 2**65),
    "progress": progress,
    "rejected": number,
    "request_index": number,
    "request_snapshot": number,
    "size": number,
    "skip": st.booleans(),
    "snapshot": snapshots,
    "status": st.sampled_from(raw.SnapshotStatus),
    "term": number,
    "to": ids,
    "transferee": ids,
    "unavailable": st.booleans(),
    "vote": st.booleans(),
    "votes": st.dictionaries(small, st.booleans(), max_size=4),
}
"""A strategy for each parameter name. If a new method has a parameter that is not listed, `_methods` fails."""

GIVEN: Final = {"ready", "change of a tracker", "context of entries"}
"""The kinds of arguments that come from earlier calls, and have no strategy in `ARGUMENTS`."""


def _methods() -> Iterator[tuple[str, str, dict[str, str]]]:
    places: dict[str, type[Any]] = {
        "node": raw.RawNode,
        "raft": raw.Raft,
        "log": raw.RaftLog,
        "storage": raw.MemStorage,
        "tracker": raw.ProgressTracker,
        "progress": raw.Progress,
        "inflights": raw.Inflights,
    }
    for place, kind in places.items():
        for name, member in sorted(vars(kind).items()):  # their order differs from run to run
            if name.startswith("_"):
                continue
            parameters: dict[str, str] = {}
            if callable(member):
                for parameter in list(inspect.signature(member).parameters)[1:]:
                    known = {
                        ("tracker", "change"): "change of a tracker",
                        ("node", "ready"): "ready",
                        ("storage", "context"): "context of entries",
                    }.get((place, parameter), parameter)
                    parameters[parameter] = "context of entries" if name == "on_entries_fetched" else known
                    assert parameters[parameter] in ARGUMENTS.keys() | GIVEN, f"{kind.__name__}.{name}({parameter})"
            yield place, name, parameters


CALLS: Final = tuple(_methods())
"""For each call: where to find the object, the name of the method or attribute, and the kind of each argument."""

ELECTION_TICKS: Final = raw.Config(id=1).election_tick

ALLOWED: Final = (raw.RawError, ValueError, KeyError, OverflowError, TypeError)
"""The exceptions with which a call may be refused. PanicException, which `except Exception` misses, is not one."""


class Replayable(Cluster):
    """Gives each node a fixed election timeout of its own: raft-rs' random ones cannot be replayed."""

    def start(self, id: int, memory: raw.MemStorage | None = None, **settings: int) -> raw.RawNode:
        ticks = ELECTION_TICKS + id
        return super().start(id, memory, min_election_tick=ticks, max_election_tick=ticks + 1, **settings)


class AnyCalls(RuleBasedStateMachine):
    """Three correctly driven nodes, with random calls in between."""

    @initialize(pre_vote=st.booleans(), check_quorum=st.booleans(), inflight=st.integers(1, 4))
    def begin(self, pre_vote: bool, check_quorum: bool, inflight: int) -> None:
        self.cluster = Replayable(3, pre_vote=pre_vote, check_quorum=check_quorum, max_inflight_msgs=inflight)
        self.ready: raw.Ready | None = None
        self.contexts: list[raw.EntriesContext] = []
        self.values: dict[str, Any] = {"progress": raw.Progress(1, 2), "inflights": raw.Inflights(2)}

    def _restart_if_panicked(self, id: int) -> None:
        """Restart a node that has panicked, from its storage or else from an empty one."""
        try:
            self.cluster.nodes[id].has_ready()
        except raw.PanickedError:
            try:
                self.cluster.start(id)
            except ALLOWED:
                self.cluster.memories[id] = raw.MemStorage(raw.ConfState(voters=[1, 2, 3]))
                self.cluster.start(id)

    @rule(id=st.integers(1, 3), call=st.sampled_from(CALLS), choose=st.data(), write=st.booleans())
    def call(self, id: int, call: tuple[str, str, dict[str, str]], choose: st.DataObject, write: bool) -> None:
        place, name, parameters = call
        node, memory = self.cluster.nodes[id], self.cluster.memories[id]
        given: dict[str, Any] = {
            "ready": self.ready,
            "context of entries": self.contexts[-1] if self.contexts else None,
            "change of a tracker": None,
        }
        try:
            if place == "tracker":
                self.values["tracker"] = node.raft.tracker
                step = choose.draw(st.lists(singles, max_size=2))
                if "change" in parameters:
                    given["change of a tracker"] = raw.Changer(node.raft.tracker).simple(step)
            places: dict[str, Callable[[], Any]] = {
                "node": lambda: node,
                "raft": lambda: node.raft,
                "log": lambda: node.raft.log,
                "storage": lambda: memory,
            }
            found = places[place]() if place in places else self.values[place]
            if not callable(getattr(type(found), name)):
                value = getattr(found, name)
                if write:
                    setattr(found, name, choose.draw(st.one_of(number, st.just(value))))
                return
            if "ready" in parameters.values() and write:
                given["ready"] = choose.draw(readies)
            drawn = [given[kind] if kind in GIVEN else choose.draw(ARGUMENTS[kind]) for kind in parameters.values()]
            result = getattr(found, name)(*drawn)
            repr(result)
            if isinstance(result, raw.Ready):
                assert copy.copy(result) == result
                self.ready = result
            elif isinstance(result, raw.EntriesContext):
                self.contexts.append(result)
        except (*ALLOWED, AttributeError):
            pass
        self._restart_if_panicked(id)

    @rule(id=st.integers(1, 3))
    def elect(self, id: int) -> None:
        self._drive(lambda: self.cluster.nodes[id].campaign())

    @rule(id=st.integers(1, 3), command=data)
    def propose(self, id: int, command: bytes) -> None:
        self._drive(lambda: self.cluster.nodes[id].propose(command))

    @rule(times=st.integers(1, 30))
    def tick(self, times: int) -> None:
        self._drive(lambda: self.cluster.tick(times))

    def _drive(self, begin: Any) -> None:
        """Drive the nodes correctly. Damage from earlier calls may show now."""
        for work in (begin, self.cluster.settle):
            try:
                work()
            except ALLOWED:
                self.cluster.wire.clear()
                for id in self.cluster.nodes:
                    self._restart_if_panicked(id)
            except NeverSettlesError:
                self.cluster = Replayable(3)


NUMBERS: Final = (*range(7), 2**31, 2**63, 2**64 - 2, 2**64 - 1)


class Liar:
    """A storage that sometimes returns arbitrary answers."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.lies = rng.choice((0, 0.05, 0.3))
        self.first = rng.randrange(1, 6)
        self.last = self.first + rng.randrange(5)

    def _or_a_lie(self, answer: int) -> int:
        return self.rng.choice(NUMBERS) if self.rng.random() < self.lies else answer

    def initial_state(self) -> tuple[raw.HardState, raw.ConfState]:
        return raw.HardState(term=self.rng.randrange(4), commit=self.first), raw.ConfState(voters=(1, 2))

    def entries(self, low: int, high: int, max_size: int | None, context: raw.EntriesContext) -> list[raw.Entry]:
        end = min(high, low + 20) - (self.rng.random() < self.lies)
        return [raw.Entry(index=index, term=1) for index in range(low, end)]

    def term(self, index: int) -> int:
        return self._or_a_lie(1)

    def first_index(self) -> int:
        return self._or_a_lie(self.first)

    def last_index(self) -> int:
        return self._or_a_lie(self.last)

    def snapshot(self, request_index: int, to: int) -> raw.Snapshot:
        return raw.Snapshot(metadata=raw.SnapshotMetadata(index=self._or_a_lie(request_index), term=self._or_a_lie(1)))


def call_over_lies(seed: int, nodes: int) -> int:
    """Make calls with `Liar` storages and extreme numbers. Return how many were answered or refused."""
    rng = random.Random(seed)
    calls = 0

    def some() -> list[int]:
        return [rng.choice(NUMBERS) for _ in range(rng.randrange(6))]

    def message() -> raw.Message:
        return raw.Message(
            msg_type=raw.MessageType(rng.randrange(len(raw.MessageType))),
            from_=2,
            to=1,
            term=rng.randrange(5),
            index=rng.choice(NUMBERS),
            log_term=rng.randrange(3),
            commit=rng.choice(NUMBERS),
            reject=rng.random() < 0.3,
            reject_hint=rng.choice(NUMBERS),
            entries=[raw.Entry(index=rng.randrange(8), term=1)] * rng.randrange(2),
        )

    for _ in range(nodes):
        acked = dict.fromkeys(some(), rng.choice(NUMBERS))
        state = raw.ConfState(voters=some(), learners=some(), voters_outgoing=some())
        change = raw.ConfChangeSingle(change_type=raw.ConfChangeType(rng.randrange(3)), node_id=rng.randrange(6))
        work: list[Callable[[], object]] = [
            lambda acked=acked: raw.MajorityConfig(some()).committed_index(acked, acked),
            lambda acked=acked: raw.JointConfig(some(), some()).committed_index(acked),
            lambda state=state, one=change: raw.Changer(raw.restore(state)).enter_joint([one], auto_leave=True),
        ]
        try:
            node = raw.RawNode(raw.Config(id=1, max_inflight_msgs=3), Liar(rng))
        except ALLOWED:
            continue
        steps: list[Callable[[], object]] = [
            node.campaign,
            node.tick,
            lambda node=node: node.step(message()),
            lambda node=node: node.propose(b"x"),
            lambda node=node: node.advance(node.ready()),
            lambda node=node: node.raft.log.find_conflict_by_term(rng.choice(NUMBERS), 1),
            node.raft.log.all_entries,
        ]
        for call in (*work, *rng.choices(steps, k=30)):
            calls += 1
            with contextlib.suppress(*ALLOWED):
                call()
    return calls
