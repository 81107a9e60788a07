"""aioraft.testing.Simulation: it finds the bugs of faulty state machines, and passes correct ones."""

from __future__ import annotations

import _thread
import dataclasses
import datetime
import json
import pickle
import random
import signal
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC
from datetime import datetime as imported_by_name
from time import time as time_by_name
from typing import Any

import msgspec
import pytest

import aioraft
from aioraft.testing import Simulation, SimulationError, SimulationReport
from aioraft.testing._set_order import reorder_sets
from tests.support.machines import Adder, BatchAdder
from tests.support.simulations import QUICK_SEED, OutOfStock

NUMBERS = [b"1", b"20", b"300"]


def changes(rng: random.Random) -> bytes:
    return json.dumps([rng.choice(["bolt", "nut", "screw", "washer"]), rng.randrange(-9, 10)]).encode()


class Stock(aioraft.StateMachine[Any], raises=OutOfStock):
    """A correct, deterministic state machine. The faulty ones are subclasses that override a method."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    def apply(self, entry: aioraft.Entry) -> Any:
        sku, delta = json.loads(entry.data)
        left = self.items.get(sku, 0) + delta
        if left < 0:
            raise OutOfStock(sku)
        self.items[sku] = left
        if not left:
            del self.items[sku]
        return left

    def snapshot(self) -> Any:
        return json.dumps(self.items, sort_keys=True).encode()

    def restore(self, data: Any) -> None:
        self.items = json.loads(data)


def run(
    factory: Callable[[], aioraft.StateMachine[Any]], *, seed: int = QUICK_SEED, n: int = 3, seconds: float = 60
) -> SimulationReport:
    return Simulation(seed, n, factory, command=changes).run(seconds=seconds)


def failure(factory: Callable[[], aioraft.StateMachine[Any]], *, seed: int = QUICK_SEED) -> SimulationError:
    for other in range(seed, seed + 10):  # one seed may miss the bug
        try:
            run(factory, seed=other, seconds=180)
        except SimulationError as error:
            return error
    raise AssertionError(f"nothing was found with the seeds {seed} to {seed + 9}")


# Correct state machines pass


@pytest.mark.slow
@pytest.mark.parametrize("n", [2, 3, *(pytest.param(n, marks=pytest.mark.nightly) for n in (5, 9))])
def test_a_deterministic_machine_passes_in_clusters_of_any_size(n: int) -> None:
    report = run(Stock, n=n, seconds=61)
    assert report.lives == 2
    assert report.seconds == 120
    assert report.entries > 100 * report.lives
    assert report.applied > 1.5 * report.entries  # most nodes apply each entry, and some replay it
    assert report.starts >= 2 * n
    assert report.leaders >= 2
    assert report.snapshots is not None
    assert report.snapshots >= 4
    assert report.stops == 0
    assert f"{report.entries} entries" in str(report)


@pytest.mark.slow
def test_the_seed_decides_everything() -> None:
    reports = [dataclasses.replace(run(Stock, seed=seed), took=0) for seed in (5, 5, 6)]
    assert reports[0] == reports[1]
    assert reports[0].digest != reports[2].digest


@pytest.mark.nightly
def test_a_long_run_injects_many_kinds_of_faults() -> None:
    report = Simulation(3, 3, Adder, command=NUMBERS).run(seconds=600)
    assert report.crashes > 10
    assert report.partitions > 10
    assert len(report.faults) >= 8
    assert report.starts > 30 + report.crashes // 2


@pytest.mark.slow
def test_a_machine_without_a_snapshot_is_simulated_without_that_check() -> None:
    report = Simulation(1, 3, Adder, command=NUMBERS).run()
    assert report.snapshots is None
    assert "no snapshot() to check" in str(report)


class Sale(msgspec.Struct):
    """What `Dated` returns."""

    when: imported_by_name
    left: dict[str, int]


class Dated(Stock):
    """Decodes a date, whose class msgspec finds by its name in this module."""

    def apply(self, entry: aioraft.Entry) -> Sale:
        super().apply(entry)
        sale = msgspec.convert({"when": "2026-01-01T00:00:00Z", "left": self.items}, Sale)
        assert type(sale.when) is imported_by_name
        return sale


class Proxy:
    """Like `flask.current_app`, which cannot be hashed outside of a request."""

    def __hash__(self) -> int:
        raise RuntimeError("working outside of application context")


current_app = Proxy()


@pytest.mark.slow
def test_results_with_dates_and_mappings_in_any_order_are_equal() -> None:
    simulation = Simulation(QUICK_SEED, 3, Dated, command=changes)
    simulation.run()
    assert simulation._aioraft_findings_at_teardown() == []  # it has raised no undeclared exception


@pytest.mark.slow
def test_a_machine_that_takes_batches_gets_batches() -> None:
    sizes: list[int] = []

    class Batches(BatchAdder):
        def apply_batch(self, entries: Sequence[aioraft.Entry]) -> list[int | Exception]:
            sizes.append(len(entries))
            return super().apply_batch(entries)

    Simulation(1, 3, Batches, command=[*NUMBERS, b"fail"]).run()
    assert max(sizes) > 1


@pytest.mark.slow
def test_states_are_compared_between_batches() -> None:
    class Kept(BatchAdder):
        def snapshot(self) -> bytes:
            return str(self.total).encode()

        def restore(self, data: bytes) -> None:
            self.total = int(data)

    assert Simulation(1, 3, Kept, command=NUMBERS).run().snapshots


@pytest.mark.slow
def test_an_exception_is_a_result() -> None:
    report = Simulation(1, 3, Adder, command=[b"1", b"fail", b"no number"]).run()
    assert report.stops == 0


@dataclasses.dataclass
class Pair:
    left: list[int]
    right: set[str]


@pytest.mark.slow
def test_results_are_compared_by_value() -> None:
    class Opaque:
        def __init__(self, value: object) -> None:
            self.value = value

    class Results(Adder):
        def apply(self, entry: aioraft.Entry) -> Any:
            total = super().apply(entry)
            words = {str(number) for number in range(total % 7)}
            return [Pair([total], words), Opaque({"held": words}), iter, dict.fromkeys(words), float("nan")]

    assert Simulation(1, 3, Results, command=NUMBERS).run().entries > 100


@pytest.mark.nightly
def test_snapshots_may_come_in_chunks_or_from_a_callable() -> None:
    class Chunks(Stock):
        def snapshot(self) -> Iterator[bytes]:
            return iter([json.dumps(item).encode() for item in sorted(self.items.items())])

        def restore(self, data: Iterator[bytes]) -> None:
            self.items = dict(json.loads(chunk) for chunk in data)

    class Deferred(Chunks):
        def snapshot(self) -> Any:
            items = sorted(self.items.items())
            return lambda: (json.dumps(item).encode() for item in items)

    for kind in (Chunks, Deferred):
        assert (run(kind).snapshots or 0) > 1


@pytest.mark.slow
def test_a_snapshot_may_say_whether_its_state_machine_was_restored() -> None:
    class Pickled(Stock):
        """Its snapshot's bytes depend on its history, but its behavior does not."""

        def __init__(self) -> None:
            super().__init__()
            self.restored = False

        def restore(self, data: Any) -> None:
            super().restore(json.loads(data)["items"])
            self.restored = True

        def snapshot(self) -> bytes:
            return json.dumps({"items": super().snapshot().decode(), "restored": self.restored}).encode()

    assert (run(Pickled).snapshots or 0) > 1


@pytest.mark.skipif(not hasattr(uuid, "uuid7"), reason="uuid7 came in Python 3.14")
def test_the_clocks_of_replicas_do_not_affect_later_uuids() -> None:
    class Tracing(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            trace_ids.append(uuid.uuid7())
            return super().apply(entry)

    trace_ids: list[uuid.UUID] = []
    run(Tracing)
    assert uuid.uuid7().time <= time.time_ns() // 1_000_000 < max(trace_ids).time


# Faulty state machines are found


class LocalClock(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), int(time.time() / 3600)


class LocalClockByName(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), int(time_by_name() / 3600)


class Today(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), datetime.date.today().isoformat()


class Year(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), datetime.datetime.now(UTC).year


class YearByName(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), imported_by_name.now(UTC).year


class Weekday(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), time.strftime("%A")


class Uptime(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), int(time.monotonic() / 3600)


class Lease(Stock):
    """Uses the local clock only to test whether a minute, or an hour, has passed."""

    def __init__(self) -> None:
        super().__init__()
        self.until = [0.0, 0.0]

    def apply(self, entry: aioraft.Entry) -> Any:
        super().apply(entry)
        now = time.monotonic()
        granted = [now >= until for until in self.until]
        spans = (60, 3600)
        self.until = [now + span if won else until for won, until, span in zip(granted, self.until, spans, strict=True)]
        return granted


class Random(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), random.random() < 0.1


class SetInState(Stock):
    def __init__(self) -> None:
        super().__init__()
        self.seen: set[str] = set()

    def apply(self, entry: aioraft.Entry) -> Any:
        self.seen.add(json.loads(entry.data)[0])
        return super().apply(entry), next(iter(self.seen))


class SetOfNumbers(Stock):
    """Numbers have the same hash in every process, but the order of a set of them can still differ."""

    def __init__(self) -> None:
        super().__init__()
        self.held = {"deep": [set[int]()]}

    def apply(self, entry: aioraft.Entry) -> Any:
        self.held["deep"][0].add(entry.index % 100)
        return super().apply(entry), list(self.held["deep"][0])


class Identity(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), id(self)


class Shared(Stock):
    """One counter for all replicas of a process."""

    count = 0

    def apply(self, entry: aioraft.Entry) -> Any:
        Shared.count += 1
        return super().apply(entry), Shared.count


class Raises(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        if random.random() < 0.1:
            raise LookupError(entry.index)
        return super().apply(entry)


@pytest.mark.parametrize(
    "machine",
    [
        *[LocalClock, LocalClockByName, Today, Year, YearByName, Weekday, Uptime, Lease, Random],
        *[SetInState, SetOfNumbers, Identity, Shared, Raises],
    ],
    ids=lambda machine: machine.__name__,
)
def test_results_that_depend_on_the_replica_are_found(machine: type[Stock]) -> None:
    error = failure(machine)
    assert error.check == "apply is deterministic"
    assert error.entry is not None
    assert f"Entry(index={error.entry.index}, " in str(error)
    assert f"seed {error.seed}" in str(error)
    assert "on node " in str(error)


def test_a_stored_reference_to_today_reads_the_replicas_clock() -> None:
    @dataclasses.dataclass
    class Delivery:
        day: datetime.date = dataclasses.field(default_factory=datetime.date.today)

    class Delivering(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            return super().apply(entry), Delivery().day.isoformat()

    assert failure(Delivering).check == "apply is deterministic"


def test_a_state_that_depends_on_the_replica_is_found_by_its_snapshot() -> None:
    class Stamped(Stock):
        def apply(self, entry: aioraft.Entry) -> None:
            self.items[json.loads(entry.data)[0]] = int(time.time())

    error = failure(Stamped)
    assert error.check == "replicas agree on the state"
    assert error.entry is not None
    assert "Stamped.items[" in str(error)


def test_the_attribute_behind_a_differing_result_is_named() -> None:
    assert "Lease.until[0] is" in str(failure(Lease))


@pytest.mark.slow
def test_the_seed_of_a_failure_reproduces_it_in_a_short_run() -> None:
    class Rare(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            return super().apply(entry), random.random() < 0.0005

    first = failure(Rare, seed=11)
    with pytest.raises(SimulationError) as again:
        run(Rare, seed=first.seed)
    assert (again.value.check, again.value.entry, str(again.value)) == (first.check, first.entry, str(first))
    assert f"Simulation({first.seed}, 3, ...).run()" in str(first)
    assert any("term" in line for line in first.transcript)


def test_a_failure_can_be_pickled() -> None:
    found = failure(LocalClock)
    again = pickle.loads(pickle.dumps(found))
    assert type(again) is SimulationError
    assert (str(again), again.seed, again.check, again.entry) == (str(found), found.seed, found.check, found.entry)
    assert again.transcript == found.transcript != ()


@pytest.mark.slow
def test_a_simulation_restores_the_global_random_state() -> None:
    random.seed(5)
    expected = random.random()
    random.seed(5)
    run(Stock)
    assert random.random() == expected


def test_clocks_are_the_real_ones_again_afterwards() -> None:
    functions = (time.time, time.monotonic, time_by_name, imported_by_name, datetime.datetime)
    failure(LocalClock)
    assert (time.time, time.monotonic, time_by_name, imported_by_name, datetime.datetime) == functions
    assert abs(time.time() - imported_by_name.now().timestamp()) < 60


@pytest.mark.slow
def test_another_thread_keeps_its_clock_meanwhile() -> None:
    seen: list[float] = []
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.001):
            seen.append(time.time())

    thread = threading.Thread(target=watch)
    thread.start()
    began = time.time()
    try:
        with pytest.raises(SimulationError):
            run(LocalClock)
        run(Stock)
    finally:
        done.set()
        thread.join()
    assert all(began - 60 < one < time.time() + 60 for one in seen)


# Snapshots


@pytest.mark.slow
def test_a_snapshot_that_observes_later_entries_is_found() -> None:
    class Lazy(Stock):
        aioraft_snapshot_copies_state = True

        def snapshot(self) -> Any:
            return lambda: json.dumps(self.items, sort_keys=True).encode()

    class LazyChunks(Stock):
        aioraft_snapshot_copies_state = True

        def snapshot(self) -> Any:
            return (f"{sku} {self.items.get(sku, 0)} ".encode() for sku in sorted(self.items))

        def restore(self, data: Any) -> None:
            words = b"".join(data).decode().split()
            self.items = dict(zip(words[::2], map(int, words[1::2]), strict=True))

    class Iterates(Stock):
        aioraft_snapshot_copies_state = True

        def snapshot(self) -> Any:
            return (json.dumps(item).encode() for item in self.items.items())

        def restore(self, data: Any) -> None:
            self.items = dict(json.loads(chunk) for chunk in data)

    for kind in (Lazy, LazyChunks, Iterates):
        error = failure(kind)
        assert (kind, error.check) == (kind, "a snapshot does not observe later entries")
        assert error.entry is not None
    LazyChunks.aioraft_snapshot_copies_state = False  # a node then applies nothing while it reads
    run(LazyChunks, seed=QUICK_SEED, seconds=180)


@pytest.mark.slow
def test_a_restore_that_does_not_bring_everything_back_is_found() -> None:
    class Forgets(Stock):
        def __init__(self) -> None:
            super().__init__()
            self.count = 0

        def apply(self, entry: aioraft.Entry) -> Any:
            self.count += 1
            return self.count

    class Merges(Stock):
        def restore(self, data: Any) -> None:
            self.items.update(json.loads(data))

    class Fails(Stock):
        def restore(self, data: Any) -> None:
            raise KeyError("items")

    class Never(Stock):
        restore = aioraft.StateMachine.restore

    class OtherBytes(Stock):
        def snapshot(self) -> bytes:
            return repr([*self.items.items(), id(self)]).encode()

    expected = {
        Forgets: "restore brings back what snapshot took",
        Merges: "restore brings back what snapshot took",
        Fails: "restore brings back what snapshot took",
        OtherBytes: "replicas agree on the state",
    }
    found = {kind: failure(kind) for kind in expected}
    assert {kind: error.check for kind, error in found.items()} == expected
    assert "Forgets.count is" in str(found[Forgets])
    assert "KeyError('items')" in str(found[Fails])
    with pytest.raises(aioraft.ConfigError, match="no restore"):
        failure(Never)


def test_a_snapshot_that_is_not_bytes_is_reported() -> None:
    class Text(Stock):
        def snapshot(self) -> Any:
            return super().snapshot().decode()

    assert "it must be bytes" in str(failure(Text))


# What stops a node


@pytest.mark.slow
def test_a_system_error_stops_a_node_which_then_restarts() -> None:
    calls = 0

    class FullDisk(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            nonlocal calls
            calls += 1
            if calls in (100, 500, 900):
                raise [OSError("disk full"), MemoryError(), RecursionError()][calls // 400]
            return super().apply(entry)

    report = run(FullDisk)
    assert report.stops == 3
    assert report.starts > 3


def test_an_entry_that_stops_its_node_each_time_is_a_failure() -> None:
    class Poisoned(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            if entry.index >= 40:
                raise ExceptionGroup("several", [OSError("disk full")])
            return super().apply(entry)

    error = failure(Poisoned)
    assert error.check == "a restarted node keeps running"
    assert error.entry is not None
    assert error.entry.index >= 40
    assert isinstance(error.__cause__, ExceptionGroup)
    assert "and stopped again" in str(error)


@pytest.mark.slow
def test_system_errors_that_keep_recurring_are_a_failure() -> None:
    class Flaky(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            if random.random() < 0.01:
                raise OSError("now and then")
            return super().apply(entry)

    error = failure(Flaky)
    assert error.check == "a restarted node keeps running"
    assert isinstance(error.__cause__, OSError)


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit, GeneratorExit])
def test_interrupts_and_exits_pass_through(kind: type[BaseException]) -> None:
    class Interrupted(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            raise kind

    with pytest.raises(kind):
        run(Interrupted)
    run(Stock)  # the interrupted run has left nothing behind


@pytest.mark.slow
def test_ctrl_c_ends_a_long_run_before_its_next_command() -> None:
    is_running, was_interrupted = threading.Event(), threading.Event()
    late_commands = []

    def command(rng: random.Random) -> bytes:
        is_running.set()
        if was_interrupted.is_set():
            late_commands.append(rng)
        return changes(rng)

    def interrupt() -> None:
        is_running.wait()
        _thread.interrupt_main(signal.SIGINT)
        was_interrupted.set()

    thread = threading.Thread(target=interrupt, daemon=True)
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        Simulation(QUICK_SEED, 3, Stock, command=command).run(seconds=24 * 3600)
    thread.join()
    assert len(late_commands) <= 1  # the one that was being made


# The simulation's arguments


def test_an_error_of_the_command_or_the_factory_is_raised_as_it_is() -> None:
    with pytest.raises(ZeroDivisionError):
        Simulation(1, 3, Stock, command=lambda rng: b"" * (1 // 0)).run()
    starts = 0

    def factory() -> Stock:
        nonlocal starts
        starts += 1
        if starts > 3:
            raise LookupError("no more of them")
        return Stock()

    with pytest.raises(LookupError):
        run(factory)


def test_invalid_arguments_are_refused() -> None:
    machine = Stock()
    with pytest.raises(ValueError, match="2 to 9"):
        Simulation(1, 1, Stock, command=NUMBERS)
    with pytest.raises(ValueError, match="give at least one"):
        Simulation(1, 3, Stock, command=[])
    with pytest.raises(ValueError, match="between 0 and"):
        Simulation(-1, 3, Stock, command=NUMBERS)
    with pytest.raises(ValueError, match="positive number"):
        Simulation(1, 3, Stock, command=NUMBERS).run(seconds=0)
    with pytest.raises(TypeError, match="a command is bytes"):
        Simulation(1, 3, Stock, command=lambda rng: "text").run()
    with pytest.raises(ValueError, match="1048577 bytes"):
        Simulation(1, 3, Adder, command=[b"1" * ((1 << 20) + 1)]).run()
    with pytest.raises(aioraft.ConfigError, match="belongs to another node"):
        run(lambda: machine)


def test_reorder_sets_changes_the_order_of_a_set_and_nothing_else() -> None:
    words = {f"word {number}" for number in range(100)}
    kept = {"sets": [words, {1, 2}], "other": (frozenset({3}), "text")}
    orders = set()
    for seed in range(50):
        reorder_sets(kept, random.Random(seed))
        assert words == {f"word {number}" for number in range(100)}
        orders.add(tuple(words))
    assert len(orders) > 10
    assert kept == {"sets": [words, {1, 2}], "other": (frozenset({3}), "text")}
