"""`query=` of a simulation: queries must change nothing, and agree after a restore."""

from __future__ import annotations

import json
import random
import time
import uuid
from typing import Any, ClassVar

import pytest

import aioraft
from aioraft.objects import Dict, Local, Table
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Simulation, SimulationError
from tests.support.machines import Adder
from tests.support.simulations import ITEMS, QUICK_SEED, Stock, any_change, findings_of, marked_line, simulate


def failure(factory: Any = None, **options: Any) -> SimulationError:
    with pytest.raises(SimulationError) as caught:
        simulate(factory, **{"query": ITEMS, **options})
    return caught.value


class Cached(Stock):
    """A correct cache, and a counter. The snapshot has neither."""

    def __init__(self) -> None:
        super().__init__()
        self.cache: dict[bytes, int] = {}
        self.queries = 0

    def note(self, item: str, change: int) -> None:
        self.cache.clear()

    def query(self, question: bytes) -> Any:
        self.queries += 1
        return self.cache.setdefault(question, super().query(question))

    def restore(self, data: bytes) -> None:
        super().restore(data)
        self.cache.clear()


class SavesItsCounter(Stock):
    """`restore` discards the counter that `snapshot` has written."""

    def query(self, question: bytes) -> Any:
        self.extra["queries"] = self.extra.get("queries", 0) + 1
        return super().query(question)

    def restore(self, data: bytes) -> None:
        self.items = json.loads(data)[0]
        self.extra = {}


class LocalAnswers(Stock):
    def query(self, question: bytes) -> Any:
        return uuid.uuid4().hex if question == b"nut" else [time.time(), random.randrange(2)]


class TupleAnswer(Stock):
    def note(self, item: str, change: int) -> None:
        self.extra["last"] = (item, change)

    def query(self, question: bytes) -> Any:
        return self.extra.get("last")


@pytest.mark.mostly_slow
@pytest.mark.parametrize("machine", [Cached, SavesItsCounter, LocalAnswers, TupleAnswer])
def test_correct_queries_are_not_reported(machine: type[Stock]) -> None:
    assert findings_of(machine, query=ITEMS) == []


@pytest.mark.slow
def test_queries_do_not_change_what_a_seed_does() -> None:
    def query(rng: random.Random) -> bytes:
        return rng.choice(ITEMS)

    plain = Simulation(QUICK_SEED, 3, Stock, command=any_change).run()
    assert Simulation(QUICK_SEED, 3, Stock, command=any_change, query=query).run().digest == plain.digest


class AddsMissingKey(Stock):
    def query(self, question: bytes) -> Any:
        return self.items.setdefault(question.decode(), 0)


@pytest.mark.slow
def test_a_query_that_changes_what_commands_use_is_an_error() -> None:
    error = failure(AddsMissingKey, query=[b"rivet"])
    assert error.check == "a query changes nothing"
    assert "AddsMissingKey.items['rivet'] is" in str(error)


@pytest.mark.slow
def test_a_query_that_changes_a_saved_cache_is_only_a_finding() -> None:
    class SavesItsCache(Stock):
        def query(self, question: bytes) -> Any:
            return self.extra.setdefault(question.decode(), len(question))

    [finding] = findings_of(SavesItsCache, query=ITEMS)
    assert (finding.is_note, "SavesItsCache.extra" in finding.text) == (False, True)


def test_a_query_that_changes_the_digest_is_an_error() -> None:
    class Digested(AddsMissingKey):
        def state_digest(self) -> int:
            return len(self.items)

    assert failure(Digested, query=[b"rivet"]).check == "a query changes nothing"


def test_a_query_that_changes_later_results_is_found_without_a_snapshot() -> None:
    class Resets(Adder):
        def query(self, question: bytes) -> None:
            self.total = 0

    assert failure(Resets, command=[b"1"]).check == "a query changes nothing"


class ApplyKeepsCache(Cached):
    def note(self, item: str, change: int) -> None:
        pass


class RestoreKeepsCache(Cached):
    restore = Stock.restore


class OmitsQueriedField(Stock):
    sales = 0

    def note(self, item: str, change: int) -> None:
        self.sales += change < 0

    def query(self, question: bytes) -> int:
        return self.sales


@pytest.mark.slow
@pytest.mark.parametrize("machine", [ApplyKeepsCache, RestoreKeepsCache, OmitsQueriedField])
def test_another_answer_after_a_restore_is_an_error(machine: type[Stock]) -> None:
    assert failure(machine).check == "queries agree after a restore"


@pytest.mark.slow
def test_another_order_after_a_restore_is_a_finding() -> None:
    class Sorts(Stock):
        def __init__(self) -> None:
            super().__init__()
            self.items["zinc"] = 0

        def query(self, question: bytes) -> list[str]:
            return list(self.items)

        def snapshot(self) -> bytes:
            return json.dumps([self.items, {}], sort_keys=True).encode()

    [finding] = findings_of(Sorts, query=[b""])
    assert "order" in finding.text


@pytest.mark.slow
def test_state_in_a_class_attribute_is_a_finding() -> None:
    class Shares(Stock):
        history: ClassVar[list[str]] = []

        def note(self, item: str, change: int) -> None:
            self.history.append(item)

        def query(self, question: bytes) -> int:
            return len(self.history)

    [finding] = findings_of(Shares, query=[b""])
    assert "share Shares.history" in finding.text


@pytest.mark.slow
def test_an_undeclared_exception_of_a_query_is_reported_with_its_line() -> None:
    class Unguarded(Stock):
        def query(self, question: bytes) -> int:
            return self.items[question.decode()]  # lookup

    [finding] = findings_of(Unguarded, query=[*ITEMS, b"rivet"])
    assert marked_line(__file__, "lookup") in finding.text


@pytest.mark.slow
def test_a_state_machine_without_query_causes_a_warning() -> None:
    with pytest.warns(aioraft.UsageWarning, match="queries.*has no query"):
        simulate(Adder, command=[b"1"], query=[b""])


class Shelf(aioraft.Replicated):
    items: Table[str, int]
    changes: Local[int] = 0

    @aioraft.command
    def put(self, item: str, left: int) -> None:
        self.items[item] = left
        self.changes += 1

    @aioraft.query
    def left(self, item: str) -> int:
        return self.items.get(item, 0)

    @aioraft.query
    def change_count(self) -> int:
        return self.changes


SHELF_COMMANDS = [Shelf.put.encode("shelf", item, left) for item in ("bolt", "nut") for left in range(3)]


@pytest.mark.slow
def test_the_queries_of_objects_are_compared() -> None:
    error = failure(objects={"shelf": Shelf()}, command=SHELF_COMMANDS, query=[Shelf.change_count.encode("shelf")])
    assert error.check == "queries agree after a restore"


@pytest.mark.slow
def test_custom_and_ready_made_objects_pass_beside_a_state_machine() -> None:
    commands = [*SHELF_COMMANDS, Dict[int].put.encode("prices", "nut", 3), b'["bolt", 1]']
    queries = [Shelf.left.encode("shelf", item="nut"), Dict[int].get.encode("prices", "nut"), b"bolt"]
    queries.append(Dict[int].items.encode("prices"))
    objects = {"shelf": Shelf(), "prices": Dict[int]()}
    assert findings_of(Stock, objects=objects, command=commands, query=queries) == []


@pytest.mark.slow
def test_a_stale_cache_beside_a_database_is_found() -> None:
    class Journal(SQLiteStateMachine[None]):
        schema: ClassVar = {1: "CREATE TABLE journal (data)"}
        count: int | None = None

        def apply(self, entry: aioraft.Entry) -> None:
            self.db.execute("INSERT INTO journal VALUES (?)", [entry.data])

        def query(self, question: bytes) -> int | None:
            self.count = self.count or self.db.execute("SELECT count(*) FROM journal").fetchone()[0]
            return self.count

    assert failure(Journal).check == "queries agree after a restore"


@pytest.mark.slow
def test_a_durable_state_machine_without_a_folder_gets_no_queries() -> None:
    class Durable(OmitsQueriedField):
        def durable_applied(self) -> None:
            return None

    with pytest.warns(aioraft.UsageWarning, match="folder=True"):
        [note] = findings_of(Durable, query=ITEMS)
    assert note.is_note


@pytest.mark.slow
def test_invalid_queries_are_refused() -> None:
    with pytest.raises(ValueError, match="at least one"):
        simulate(Stock, query=[])
    with pytest.raises(TypeError, match="a query is bytes"):
        simulate(Stock, query=["text"])
    with pytest.raises(aioraft.ConfigError, match="'cupboard'"):
        simulate(objects={"shelf": Shelf()}, command=SHELF_COMMANDS, query=[Shelf.left.encode("cupboard", "nut")])


def test_a_query_that_reorders_the_state_is_found() -> None:
    class MovesToEnd(Stock):
        def query(self, question: bytes) -> Any:
            if (item := question.decode()) in self.items:
                self.items[item] = self.items.pop(item)

    [finding] = findings_of(MovesToEnd, query=ITEMS)
    assert (finding.is_note, "MovesToEnd.items is" in finding.text) == (False, True)
