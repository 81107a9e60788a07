"""A simulation reports undeclared exceptions, and that it has checked nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

import aioraft
from aioraft.objects import List
from aioraft.testing import Simulation
from tests.support.machines import Adder
from tests.support.simulations import OutOfStock, Stock, findings_of, marked_line, simulate


@pytest.mark.slow
def test_a_declared_exception_is_not_reported_even_for_every_command() -> None:
    assert findings_of(Stock, command=[b'["bolt", -1]']) == []


def test_an_undeclared_exception_is_reported_once_with_its_line() -> None:
    class Typo(Stock):
        def note(self, item: str, change: int) -> None:
            if not change:
                del self.itmes[item]  # typo

    [finding] = findings_of(Typo)
    assert not finding.is_note
    assert "AttributeError" in finding.text
    assert marked_line(__file__, "typo") in finding.text


@pytest.mark.slow
def test_an_exception_that_apply_batch_returns_is_reported() -> None:
    class Batches(Adder):
        def apply_batch(self, entries: Sequence[aioraft.Entry]) -> list[Any]:
            return [LookupError("no such item") if entry.data else 0 for entry in entries]

    [finding] = findings_of(Batches, command=[b"", b"1"])
    assert "LookupError: no such item" in finding.text


@pytest.mark.slow
@pytest.mark.parametrize(("machine", "valid"), [(Stock, b'["bolt", 1]'), (Adder, b"1")])
def test_malformed_commands_give_only_a_note(machine: Any, valid: bytes) -> None:
    [note] = findings_of(machine, command=[valid, b"garbage"])
    assert note.is_note
    assert "malformed" in note.text


@pytest.mark.slow
def test_a_value_error_that_depends_on_the_state_is_no_malformed_command() -> None:
    class Removes(Stock):
        def note(self, item: str, change: int) -> None:
            sold = self.extra.setdefault("sold", [])
            (sold.append if change else sold.remove)(item)

    [finding] = findings_of(Removes, command=[b'["bolt", 1]', b'["bolt", 0]', b'["bolt", 0]'])
    assert not finding.is_note


@pytest.mark.slow
def test_the_lack_of_an_event_loop_gives_only_a_note() -> None:
    class Notifies(Stock):
        def note(self, item: str, change: int) -> None:
            asyncio.get_running_loop().call_soon(print, item)

    [note] = findings_of(Notifies, command=[b'["bolt", 1]'])
    assert note.is_note


class Till(aioraft.Replicated):
    @aioraft.command(raises=OutOfStock)
    def sell(self, count: int) -> int:
        if count > 1:
            raise OutOfStock
        return 1 // count  # division


@pytest.mark.slow
def test_only_the_undeclared_exceptions_of_custom_objects_are_reported() -> None:
    commands = [Till.sell.encode("till", count) for count in range(3)]
    commands.append(List[int].set.encode("prices", 5, 1))
    [finding] = findings_of(objects={"till": Till(), "prices": List[int]()}, command=commands)
    assert marked_line(__file__, "division") in finding.text


@pytest.mark.slow
def test_a_warning_says_that_every_command_has_raised() -> None:
    with pytest.warns(aioraft.UsageWarning, match="all .* commands .*ZeroDivisionError"):
        simulate(objects={"till": Till()}, command=[Till.sell.encode("till", 0)])


def test_a_simulation_that_was_never_run_is_reported_with_its_line() -> None:
    simulation = Simulation(1, 3, Stock, command=[b""])  # forgotten
    [finding] = simulation._aioraft_findings_at_teardown()
    assert not finding.is_note
    assert marked_line(__file__, "forgotten") in finding.text
