"""`QueryCheck`: the queries of a simulation must change nothing.

The queries go to further replicas, which replay the log once the simulated cluster has ended. So they cannot change
what the seed does in the cluster, and that cluster shows what the outcomes are without any query.
"""

from __future__ import annotations

import functools
import random
from collections.abc import Callable
from typing import Any, Final

from .._binding._errors import ConfigError, safe_repr
from .._binding._replica._checks._snapshot_check import state_digest_of
from .._binding._state_machine import LOCAL_ERRORS, StateMachine, is_refusal
from ..objects._replica._objects import Objects
from ..objects._wire._headers import ObjectCommand, split_header
from ._experiments._behavior import is_essential
from ._experiments._calls import Question
from ._experiments._instances import InstanceFactory, SavedState, Snapshot, run_query
from ._experiments._saved_state import SNAPSHOT_BYTES, list_differences, saved_differences
from ._experiments._states import can_be_compared, own_machine
from ._findings import Disagreement, Finding
from ._replayer import Replayer
from ._replicas import BYTES_PER_ENTRY, Record, saved_state, upgrade_to_known_version, without_advice
from ._simulation_findings import SimulationFindings
from ._undeclared_errors import is_expected_of

_QUERIES_PER_ROUND: Final = 4
_ROUND_BACKOFF: Final = 16
"""The gap between two rounds of queries grows by one entry per this many entries: a young state changes most."""

_COMPARED_CHANGES_MAX: Final = 8
"""How many snapshots that a query has changed are restored. With a pickled cache, nearly every query changes one."""

_LATER_ENTRIES: Final = 16

_CHANGE_CHECK: Final = "a query changes nothing"
_CHANGE_ADVICE: Final = (
    "Only one replica runs a query, so it must not change what `apply` uses or `snapshot` saves. Reading a\n"
    "missing key of a defaultdict is such a change. Keep caches and counters out of the snapshot."
)


class QueryCheck:
    """Checks the queries that `generate` returns, on the log of one simulated cluster."""

    def __init__(
        self,
        generate: Callable[[random.Random], bytes],
        seed: int,
        instances: InstanceFactory,
        log: list[Record],
        findings: SimulationFindings,
    ) -> None:
        self._generate = generate
        self._rng = random.Random(f"queries {seed}")
        self._instances = instances
        self._log = log
        self._findings = findings
        self._compared_changes = 0
        machine = upgrade_to_known_version(instances.new().machine)
        self._queried = Replayer(machine, log, "a replica that also answered queries")

    def run(self) -> None:
        """Replay the log with queries between its entries. Raises `Disagreement`."""
        queried = self._queried
        try:
            _advance(queried, 1)
            while queried.position < len(self._log):
                size_bytes = self._check_round()
                gap = queried.position // _ROUND_BACKOFF + _QUERIES_PER_ROUND * size_bytes // BYTES_PER_ENTRY
                _advance(queried, queried.position + 1 + gap)
        except LOCAL_ERRORS:
            pass  # such an error stops a node, and the simulated cluster has checked that it recovers

    def draw(self, count: int) -> list[Question]:
        """Return the distinct ones of this many generated queries."""
        return list(dict.fromkeys(_find_query(self._queried.machine, self._draw_one())[0] for _ in range(count)))

    def _draw_one(self) -> bytes:
        query = self._generate(self._rng)
        if not isinstance(query, bytes):
            raise TypeError(f"query returned {type(query).__name__}: a query is bytes")
        return query

    def _check_round(self) -> int:
        """Ask some queries, and compare the state before and after each. Return the size of the state."""
        machine = self._queried.machine
        digest, state = self._capture()
        for _ in range(_QUERIES_PER_ROUND):
            query = self._draw_one()
            question, is_declared = _find_query(machine, query)
            try:
                run_query(machine, question)
            except Exception as error:
                self._findings.query_errors.record(query, None if is_declared(error) else error)
            else:
                self._findings.query_errors.record(query, None)
            new_digest, new_state = self._capture()
            if new_digest != digest or new_state != state:
                self._report_change(query, state, new_state, has_changed_digest=new_digest != digest)
            state = new_state
        return len(state.to_bytes())

    def _capture(self) -> tuple[int | None, SavedState]:
        machine = self._queried.machine
        with self._instances.at_fixed_time():
            state = saved_state(machine, self._queried.last_entry) if can_be_compared(machine) else SavedState(b"")
            return state_digest_of(own_machine(machine)), state

    def _report_change(self, query: bytes, before: SavedState, after: SavedState, *, has_changed_digest: bool) -> None:
        """Raise `Disagreement` if the change certainly matters. The snapshot may also contain a cache."""
        is_declared = has_changed_digest or after.is_comparable
        self._compared_changes += 1
        if not is_declared and self._compared_changes > _COMPARED_CHANGES_MAX:
            return
        changes = saved_differences(self._instances, before, after, exact=True)
        changes.pop(SNAPSHOT_BYTES, None)
        what = "the result of state_digest()" if has_changed_digest else "the saved state"
        lines = list_differences(changes, "before it", "after it")
        text = "\n".join([f"The query {safe_repr(query)} has changed {what}.", *lines, _CHANGE_ADVICE])
        labels = [label for label, change in changes.items() if not change.is_order_only]
        if is_declared or (labels and self._is_essential(labels, after)):
            raise Disagreement(_CHANGE_CHECK, self._queried.last_entry, text)
        if changes:
            self._findings.add("change by a query", Finding(text))

    def _is_essential(self, labels: list[str], state: SavedState) -> bool:
        position = self._queried.position
        entries = [record.entry for record in self._log[position : position + _LATER_ENTRIES]]
        snapshot = Snapshot(state.data, self._queried.last_entry.version, is_read_later=False)
        return is_essential(self._instances, labels, snapshot, entries, self.draw(_LATER_ENTRIES))


def _advance(replayer: Replayer, position: int) -> None:
    """Apply entries. Replicas without queries have agreed on their outcomes, so a query has caused any difference."""
    try:
        replayer.advance_to(position)
    except Disagreement as disagreement:
        outcomes = without_advice(disagreement)
        raise Disagreement(_CHANGE_CHECK, disagreement.entry, f"{outcomes}\n{_CHANGE_ADVICE}") from None


def _find_query(machine: StateMachine[Any], query: bytes) -> tuple[Question, Callable[[Exception], bool]]:
    """Return a generated query as a `Question`, and a function that says whether it declares an exception.

    Raises `ConfigError` if there is no such object or method.
    """
    if not isinstance(query, ObjectCommand):
        return Question(query), lambda error: is_refusal(own_machine(machine), error)
    head, arguments = split_header(query)
    name, method, _ = head[1:].decode().rsplit("/", 2)
    if not isinstance(machine, Objects):
        raise ConfigError(f"query= returned a call of the object {name!r}, but the simulation has no objects=")
    type_id = machine._aioraft_lookup.local_type_id(machine._aioraft_lookup.target(name))
    _, signature = machine._aioraft_lookup.query(name, method, type_id)
    return Question(arguments, name, method), functools.partial(is_expected_of, signature)
