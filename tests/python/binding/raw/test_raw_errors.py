"""Errors of a raw node, of its storage and of its caller each raise the matching exception."""

from __future__ import annotations

import functools
import gc
import logging
import weakref
from collections.abc import Sequence

import pytest

from aioraft import raw
from aioraft.raw import MessageType
from tests.support.raw_cluster import Cluster, entry


class Recorder:
    """A storage in Python that wraps another one and records the calls. `raises` maps method names to exceptions."""

    def __init__(self, memory: raw.MemStorage) -> None:
        self.memory = memory
        self.asked: list[str] = []
        self.raises: dict[str, Exception] = {}
        self.contexts: list[raw.EntriesContext] = []

    def _ask(self, name: str) -> None:
        self.asked.append(name)
        if name in self.raises:
            raise self.raises[name]

    def initial_state(self) -> tuple[raw.HardState, raw.ConfState]:
        self._ask("initial_state")
        return self.memory.initial_state()

    def entries(self, low: int, high: int, max_size: int | None, context: raw.EntriesContext) -> Sequence[raw.Entry]:
        if context.can_async:
            self.contexts.append(context)
        self._ask("entries" if context.can_async else "entries at once")
        return self.memory.entries(low, high)

    def term(self, index: int) -> int:
        self._ask("term")
        return self.memory.term(index)

    def first_index(self) -> int:
        self._ask("first_index")
        return self.memory.first_index()

    def last_index(self) -> int:
        self._ask("last_index")
        return self.memory.last_index()

    def snapshot(self, request_index: int, to: int) -> raw.Snapshot:
        self._ask("snapshot")
        return self.memory.snapshot(request_index, to)


def node_with(storage: raw.Storage) -> raw.RawNode:
    return raw.RawNode(raw.Config(id=1), storage)


def test_a_storage_may_be_written_in_python() -> None:
    storages: list[Recorder] = []

    def wrap(memory: raw.MemStorage) -> Recorder:
        storages.append(Recorder(memory))
        return storages[-1]

    cluster = Cluster(3, storage=wrap)
    cluster.elect(1)
    cluster.cut = {3}
    cluster.propose(1, b"a", b"b", b"c")
    cluster.cut = set()
    cluster.tick(4)
    assert all(cluster.applied[id] == [b"a", b"b", b"c"] for id in cluster.nodes)
    assert {"initial_state", "entries", "term", "first_index", "last_index"} <= set(storages[0].asked)
    assert cluster.nodes[1].storage is storages[0]


@pytest.mark.parametrize("name", ["initial_state", "first_index", "last_index"])
def test_a_storage_exception_at_the_start_reaches_the_caller(name: str) -> None:
    storage = Recorder(raw.MemStorage(raw.ConfState(voters=[1])))
    storage.raises[name] = OSError("the disk is gone")
    with pytest.raises(OSError, match="the disk is gone") as raised:
        node_with(storage)
    assert raised.value is storage.raises[name]


def test_a_later_storage_exception_reaches_the_caller_and_ends_the_node() -> None:
    memory = raw.MemStorage(raw.ConfState(voters=[1, 2]))
    memory.append([entry(1, 1)])
    storage = Recorder(memory)
    node = node_with(storage)
    storage.raises["term"] = OSError("the disk is gone")
    with pytest.raises(OSError, match="the disk is gone") as raised:
        node.step(raw.Message(msg_type=MessageType.APPEND, from_=2, to=1, term=1, index=1, log_term=1))
    assert raised.value is storage.raises["term"]
    del storage.raises["term"]
    with pytest.raises(raw.PanickedError, match="its storage raised OSError: the disk is gone"):
        node.tick()
    assert node_with(storage).tick() is False


def test_a_panic_from_a_storage_error_has_that_error_as_its_cause() -> None:
    storage = Recorder(raw.MemStorage(raw.ConfState(voters=[1])))
    storage.memory.append([entry(1, 1)])
    storage.memory.set_hard_state(raw.HardState(term=1, commit=1))
    storage.raises["entries at once"] = raw.UnavailableError("lost")
    with pytest.raises(raw.PanickedError) as raised:
        node_with(storage).ready()
    assert raised.value.__cause__ is storage.raises["entries at once"]


def test_wrong_entries_from_a_storage_raise_value_error() -> None:
    class Liar(Recorder):
        found: Sequence[raw.Entry] = ()

        def entries(
            self, low: int, high: int, max_size: int | None, context: raw.EntriesContext
        ) -> Sequence[raw.Entry]:
            return self.found

    memory = raw.MemStorage(raw.ConfState(voters=[1]))
    memory.append([entry(1, 1)])
    memory.set_hard_state(raw.HardState(term=1, commit=1))
    storage = Liar(memory)
    with pytest.raises(ValueError, match=r"entries\(1, 2\) returned indexes \[\]"):
        node_with(storage).ready()
    storage.found = [entry(6, 1)]
    with pytest.raises(ValueError, match=r"entries\(1, 2\) returned indexes \[6\]"):
        node_with(storage).ready()


def test_a_storage_may_not_call_its_node() -> None:
    class Caller(Recorder):
        node: raw.RawNode

        def term(self, index: int) -> int:
            if hasattr(self, "node"):
                self.node.tick()
            return super().term(index)

    memory = raw.MemStorage(raw.ConfState(voters=[1, 2]))
    memory.append([entry(1, 1)])
    storage = Caller(memory)
    storage.node = node_with(storage)
    with pytest.raises(RuntimeError, match="borrowed"):
        storage.node.step(raw.Message(msg_type=MessageType.APPEND, from_=2, to=1, term=1, index=1, log_term=1))


def test_a_storage_may_not_compare_a_ready_during_advance() -> None:
    class Comparer(Recorder):
        ready: raw.Ready | None = None

        def last_index(self) -> int:
            assert self.ready is None or self.ready != raw.Ready()
            return super().last_index()

    storage = Comparer(raw.MemStorage(raw.ConfState(voters=[1])))
    node = node_with(storage)
    node.campaign()
    storage.ready = node.ready()
    storage.memory.append(storage.ready.entries)
    with pytest.raises(RuntimeError, match="borrowed"):
        node.advance(storage.ready)


def test_a_cycle_of_node_and_storage_is_garbage_collected() -> None:
    storage = Recorder(raw.MemStorage(raw.ConfState(voters=[1])))
    storage.node = node_with(storage)
    gone = weakref.ref(storage)
    del storage
    gc.collect()
    assert gone() is None


def test_entries_can_be_fetched_asynchronously() -> None:
    storages: dict[int, Recorder] = {}

    def wrap(memory: raw.MemStorage) -> Recorder:
        storages[len(storages) + 1] = Recorder(memory)
        return storages[len(storages)]

    cluster = Cluster(3, storage=wrap)
    leader = cluster.elect(1)
    cluster.cut = {3}
    cluster.propose(1, b"a", b"b")
    cluster.cut = set()
    storage = storages[1]
    storage.raises["entries"] = raw.LogTemporarilyUnavailableError("being fetched")
    cluster.tick(4)
    assert cluster.applied[3] == []
    storage.raises.clear()
    context = storage.contexts[-1]
    leader.ping()
    ready = leader.ready()
    with pytest.raises(ValueError, match="is not done"):
        leader.on_entries_fetched(context)
    leader.advance(ready)
    leader.on_entries_fetched(context)
    cluster.settle()
    assert cluster.applied[3] == [b"a", b"b"]
    with pytest.raises(raw.ConsumedError):
        leader.on_entries_fetched(context)


def test_a_panic_is_an_exception_and_ends_the_node(capfd: pytest.CaptureFixture[str]) -> None:
    cluster = Cluster(1)
    leader = cluster.elect(1)
    empty = raw.Message(msg_type=MessageType.PROPOSE, from_=1)
    with pytest.raises(raw.PanickedError, match=r"stepped empty MsgProp.* \(raft.rs:\d+\)"):
        leader.step(empty)
    for call in (leader.tick, leader.ready, leader.has_ready, leader.status, lambda: leader.raft.term):
        with pytest.raises(raw.PanickedError, match="make a new node with the same storage"):
            call()
    assert capfd.readouterr().err == ""
    cluster.start(1)
    cluster.elect(1)


def test_a_ready_is_advanced_once_and_only_by_its_own_node() -> None:
    one, other = (node_with(raw.MemStorage(raw.ConfState(voters=[1]))) for _ in range(2))
    one.campaign()
    other.campaign()
    ready = one.ready()
    # While a Ready is outstanding, these calls would make raft-rs panic, so they are refused.
    step = functools.partial(one.step, raw.Message(msg_type=MessageType.HEARTBEAT, from_=1, term=1))
    for call in (one.ready, one.tick, one.campaign, functools.partial(one.propose, b"x"), step):
        with pytest.raises(ValueError, match="Ready 1 is not done"):
            call()
    with pytest.raises(ValueError, match="another node's"):
        other.advance(ready)
    entries = ready.entries
    one.storage.append(entries)
    one.advance(ready)
    assert entries == (entry(1, 1),)
    for use in (lambda: one.advance(ready), lambda: ready.entries, lambda: ready.number):
        with pytest.raises(raw.ConsumedError):
            use()


def test_each_refusal_has_its_own_exception() -> None:
    node = node_with(raw.MemStorage(raw.ConfState(voters=[1, 2])))
    with pytest.raises(raw.ProposalDroppedError, match="no leader"):
        node.propose(b"x")
    with pytest.raises(raw.StepLocalMessageError):
        node.step(raw.Message(msg_type=MessageType.HUP))
    with pytest.raises(raw.StepPeerNotFoundError):
        node.step(raw.Message(msg_type=MessageType.APPEND_RESPONSE, from_=9))
    with pytest.raises(raw.RequestSnapshotDroppedError):
        node.request_snapshot()
    with pytest.raises(raw.ConfChangeError):
        change = raw.ConfChangeV2(changes=[raw.ConfChangeSingle(node_id=id, change_type=1) for id in (1, 2)])
        node.apply_conf_change(change)
    assert issubclass(raw.RawError, Exception)


def test_a_memory_storage_refuses_gaps_and_indexes_out_of_range() -> None:
    storage = raw.MemStorage(raw.ConfState(voters=[1]))
    storage.append([entry(index, 1) for index in range(1, 6)])
    storage.compact(3)
    assert (storage.first_index(), storage.last_index(), storage.term(4)) == (3, 5, 1)
    for refused, error in (
        (lambda: storage.append([entry(7, 1)]), ValueError),
        (lambda: storage.append([entry(2, 1)]), ValueError),
        (lambda: storage.append([entry(6, 1), entry(8, 1)]), ValueError),
        (lambda: storage.compact(6), ValueError),
        (lambda: storage.entries(1, 3), raw.CompactedError),
        (lambda: storage.entries(4, 7), raw.UnavailableError),
        (lambda: storage.entries(5, 4), raw.UnavailableError),
        (lambda: storage.term(1), raw.CompactedError),
        (lambda: storage.term(6), raw.UnavailableError),
        (lambda: storage.apply_snapshot(raw.Snapshot()), raw.SnapshotOutOfDateError),
    ):
        with pytest.raises(error):
            refused()
    storage.set_hard_state(raw.HardState(commit=99))
    with pytest.raises(raw.UnavailableError):
        storage.snapshot()
    storage.set_hard_state(raw.HardState(commit=5))
    assert storage.snapshot().metadata.index == 5
    storage.append([entry(4, 2)])  # replaces the end of the log
    assert [one.term for one in storage.entries(3, 5)] == [1, 2]


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
def test_a_signal_while_raft_rs_logs_is_not_lost(error: type[BaseException]) -> None:
    class Interrupted(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            raise error

    logger = logging.getLogger("aioraft.raw")
    handler = Interrupted()
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        with pytest.raises(error):
            node_with(raw.MemStorage(raw.ConfState(voters=[1])))
    finally:
        logger.removeHandler(handler)
        logger.setLevel(logging.NOTSET)


def test_raft_rs_logs_to_pythons_logging(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "aioraft.raw"):
        node_with(raw.MemStorage(raw.ConfState(voters=[1]))).campaign()
    assert {record.name for record in caplog.records} == {"aioraft.raw"}
    assert any("became leader" in record.getMessage() for record in caplog.records)
