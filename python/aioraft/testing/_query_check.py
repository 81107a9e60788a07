"""`QueryCheck`: the queries of a simulation must change nothing, and have the same answers after a restore.

The queries go to further replicas, which replay the log once the simulated cluster has ended. So they cannot change
what the seed does in the cluster, and that cluster shows what the outcomes are without any query.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import random
from collections import deque
from collections.abc import Callable, Generator, Mapping
from typing import Any, Final, cast

from .._binding._errors import ConfigError, safe_repr
from .._binding._state_machine import LOCAL_ERRORS, StateMachine, has_snapshot, is_refusal
from .._core import Entry
from ..objects._replica._objects import Objects
from ..objects._tables._large_results import Listing
from ..objects._wire._headers import ObjectCommand, split_header
from ._clocks import Clock, Clocks
from ._findings import Finding
from ._replicas import (
    BYTES_PER_ENTRY,
    Disagreement,
    Record,
    own_machine,
    take_snapshot,
    upgrade_to_known_version,
    without_advice,
)
from ._saved_state import SavedState, UnequalSnapshots
from ._simulation_findings import SimulationFindings
from ._snapshot_round_trip import RESTORE_LABELS, SNAPSHOTS_PER_CLUSTER, Replayer, restore
from ._state_text import format_difference, format_result, format_text_difference, format_value
from ._undeclared_errors import is_expected_of

_QUERIES_PER_ROUND: Final = 4
_ROUND_BACKOFF: Final = 16
"""The gap between two rounds of queries grows by one entry per this many entries: a young state changes most."""

_COMPARED_QUERIES: Final = 16
"""How many queries are compared after every restore. As many new ones are added each time."""

_ENTRIES_AFTER_RESTORE: Final = 8

_CHANGE_CHECK: Final = "a query changes nothing"
_CHANGE_ADVICE: Final = (
    "Only one replica runs a query, so it must not change what `apply` uses or `snapshot` saves. Reading a\n"
    "missing key of a defaultdict is such a change. Keep caches and counters out of the snapshot."
)
_ANSWER_ADVICE: Final = (
    "`snapshot` omits something that the query reads, `restore` does not rebuild an index or clear a cache, or\n"
    "`apply` does not update one. If the answer is meant to differ between nodes, leave this query out of query=."
)


@dataclasses.dataclass(frozen=True)
class _Answer:
    """The outcome of a query, as text."""

    text: str
    unordered_text: str
    """The same, with every list sorted."""


class QueryCheck:
    """Checks the queries that `generate` returns, on the log of one simulated cluster."""

    def __init__(
        self, generate: Callable[[random.Random], bytes], seed: int, clocks: Clocks, findings: SimulationFindings
    ) -> None:
        self._generate = generate
        self._rng = random.Random(f"queries {seed}")
        self._clocks = clocks
        self._findings = findings
        self._next_round = 1

    def run(self, factory: Callable[[], StateMachine[Any]], log: list[Record]) -> None:
        """Replay the log with queries between its entries. Raises `Disagreement`."""
        if not log:
            return
        queried = Replayer(upgrade_to_known_version(factory()), log, "a replica that also answered queries")
        positions = sorted(self._rng.randint(1, len(log)) for _ in range(SNAPSHOTS_PER_CLUSTER))
        # A cache shows only if the same query comes again.
        recurring = self._draw(_COMPARED_QUERIES)
        previous: list[StateMachine[Any]] = []
        try:
            for position in positions if has_snapshot(queried.machine) else ():
                self._advance_with_queries(queried, position)
                questions = list(dict.fromkeys(recurring + self._draw(_COMPARED_QUERIES)))
                restored = factory()
                # A new replica shows what `restore` omits, and one that has answered queries shows what it keeps.
                self._compare_restored(queried, [restored, *previous], questions, log)
                previous = [restored]
            self._advance_with_queries(queried, len(log))
        except LOCAL_ERRORS:
            pass  # such an error stops a node, and the simulated cluster has checked that it recovers

    def _draw(self, count: int) -> list[bytes]:
        questions = [self._generate(self._rng) for _ in range(count)]
        for question in questions:
            if not isinstance(question, bytes):
                raise TypeError(f"query returned {type(question).__name__}: a query is bytes")
        return questions

    def _advance_with_queries(self, queried: Replayer, position: int) -> None:
        while queried.position < position:
            _advance(queried, queried.position + 1)
            if queried.position >= self._next_round:
                size_bytes = self._check_unchanged(queried.machine, queried.last_entry)
                gap = queried.position // _ROUND_BACKOFF + _QUERIES_PER_ROUND * size_bytes // BYTES_PER_ENTRY
                self._next_round = queried.position + 1 + gap

    def _check_unchanged(self, machine: StateMachine[Any], entry: Entry) -> int:
        """Ask some queries, and compare the state before and after each. Return the size of the state."""
        after = SavedState.of(machine, entry)
        for question in self._draw(_QUERIES_PER_ROUND):
            before = after
            self._ask(machine, question, entry)
            after = SavedState.of(machine, entry)
            if after != before:
                self._report_change(question, entry, before, after)
        return len(after.data)

    def _report_change(self, question: bytes, entry: Entry, before: SavedState, after: SavedState) -> None:
        method = before.declared_difference(after)
        if method is None:  # the snapshot may contain a cache, which `restore` discards
            event = f"The query {safe_repr(question)} has changed the state that snapshot() saves."
            labels = "before it", "after it"
            unequal = UnequalSnapshots(event, _CHANGE_ADVICE, (before, after), labels, is_order_relevant=True)
            self._findings.add_unequal(unequal)
            return
        details = f"After this entry, the query {safe_repr(question)} changed the result of {method}().\n"
        if before.data != after.data:
            details += (
                f"  {format_difference(before.data, after.data)}  before it,\n"
                f"  {format_difference(after.data, before.data)}  after it.\n"
            )
        raise Disagreement(_CHANGE_CHECK, entry, details + _CHANGE_ADVICE)

    def _compare_restored(
        self, queried: Replayer, targets: list[StateMachine[Any]], questions: list[bytes], log: list[Record]
    ) -> None:
        """Restore a snapshot of `queried` into the targets. Compare the answers then, and some entries later."""
        entry = queried.last_entry
        snapshot = take_snapshot(queried.machine, entry)
        where = f"a replica that was restored after the entry at index {entry.index}, and also answered queries"
        restored: list[Replayer] = []
        for machine in targets:
            restore(machine, snapshot, entry)
            restored.append(Replayer(machine, log, where, queried.position))
        self._compare_answers(queried, restored, questions, entry)

        _advance(queried, queried.position + _ENTRIES_AFTER_RESTORE)
        with self._expecting_same_answers(queried, questions):
            for replayer in restored:
                replayer.advance_to(queried.position)
        self._compare_answers(queried, restored, questions, entry)

    @contextlib.contextmanager
    def _expecting_same_answers(self, replica: Replayer, questions: list[bytes]) -> Generator[None, None, None]:
        """Report an answer that changes while only other replicas apply entries.

        State in a class attribute or a global variable survives any restore within one process, but not a restart.
        """
        answers = self._stable_answers(replica, questions)
        yield
        for question, before in answers.items():
            if self._ask(replica.machine, question, replica.last_entry) == before:
                continue
            text = (
                f"A replica's answer to {safe_repr(question)} changed while only other "
                "replicas applied entries.\nThey share state, such as a class attribute, a global variable or a "
                "default argument. Create it in `__init__`, and save it in snapshot()."
            )
            self._findings.add("shared state", Finding(text))

    def _compare_answers(
        self, queried: Replayer, restored: list[Replayer], questions: list[bytes], snapshot_entry: Entry
    ) -> None:
        expected = self._stable_answers(queried, questions)
        for replayer in restored:
            for question, answer in self._stable_answers(replayer, questions).items():
                if expected.get(question, answer) != answer:
                    self._report_answers(question, expected[question], answer, queried.last_entry, snapshot_entry)

    def _report_answers(
        self, question: bytes, expected: _Answer, found: _Answer, entry: Entry, snapshot_entry: Entry
    ) -> None:
        details = (
            f"After the entry at index {entry.index}, the answer to {safe_repr(question)} is\n"
            f"  {format_text_difference(expected.text, found.text)}  {RESTORE_LABELS[0]},\n"
            f"  {format_text_difference(found.text, expected.text)}  {RESTORE_LABELS[1]}."
        )
        if found.unordered_text != expected.unordered_text:
            details = f"The snapshot was taken after this entry. {details}\n{_ANSWER_ADVICE}"
            raise Disagreement("queries agree after a restore", snapshot_entry, details)
        text = f"A restore changes the order of an answer. {details}\nSort it, so that all nodes agree."
        self._findings.add("order of an answer", Finding(text))

    def _stable_answers(self, replica: Replayer, questions: list[bytes]) -> dict[bytes, _Answer]:
        """Ask all queries twice. Leave out the answers that change, as one with a request ID or a counter does."""
        machine = replica.machine
        entry = replica.last_entry
        first = {question: self._ask(machine, question, entry) for question in questions}
        return {question: answer for question, answer in first.items() if self._ask(machine, question, entry) == answer}

    def _ask(self, machine: StateMachine[Any], question: bytes, entry: Entry) -> _Answer:
        call, is_declared = _find_query(machine, question)
        # Unlike a command, a query may use the local clock and random numbers. So every replica gets the same ones.
        random.seed(entry.index)
        try:
            with self._clocks.at(Clock(entry.timestamp)):
                value = call()
        except Exception as error:
            self._findings.query_errors.record(question, None if is_declared(error) else error)
            text = format_result(None, error)
            return _Answer(text, text)
        self._findings.query_errors.record(question, None)
        return _Answer(format_value(_plain(value, is_sorted=False)), format_value(_plain(value, is_sorted=True)))


def _advance(replayer: Replayer, position: int) -> None:
    """Apply entries. Replicas without queries have agreed on their outcomes, so a query has caused any difference."""
    try:
        replayer.advance_to(position)
    except Disagreement as disagreement:
        outcomes = without_advice(disagreement)
        raise Disagreement(_CHANGE_CHECK, disagreement.entry, f"{outcomes}\n{_CHANGE_ADVICE}") from None


def _find_query(
    machine: StateMachine[Any], question: bytes
) -> tuple[Callable[[], object], Callable[[Exception], bool]]:
    """Return a function that runs the query, and one that says whether the query declares an exception.

    Raises `ConfigError` if there is no such object or method.
    """
    if not isinstance(question, ObjectCommand):
        return lambda: machine.query(question), lambda error: is_refusal(own_machine(machine), error)
    head, arguments = split_header(question)
    name, method, _ = head[1:].decode().rsplit("/", 2)
    if not isinstance(machine, Objects):
        raise ConfigError(f"query= returned a call of the object {name!r}, but the simulation has no objects=")
    type_id = machine._aioraft_lookup.local_type_id(machine._aioraft_lookup.target(name))
    target, signature = machine._aioraft_lookup.query(name, method, type_id)

    def call() -> object:
        result = signature.function(target, *signature.read_arguments(arguments))
        return result.written_by(signature.write).decoded(signature.read) if type(result) is Listing else result

    return call, functools.partial(is_expected_of, signature)


def _plain(value: object, *, is_sorted: bool) -> object:
    """Return an answer without the differences that a caller hardly notices: tuple or list, and 1 or 1.0."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, Mapping):
        return {key: _plain(item, is_sorted=is_sorted) for key, item in cast("dict[Any, Any]", value).items()}
    if isinstance(value, list | tuple | deque):
        items = [_plain(item, is_sorted=is_sorted) for item in cast("list[Any]", value)]
        return sorted(items, key=format_value) if is_sorted else items
    return value
