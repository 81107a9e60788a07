"""Replays a simulation's log as on another host, to find out whether what `apply` reads from its host matters.

A read alone is no bug: `apply` may choose its log messages by an environment variable.
"""

from __future__ import annotations

import collections
import os
import re
import socket
import tempfile
import time
from collections.abc import Iterable
from typing import Final
from unittest import mock

from .._binding._state_machine import LOCAL_ERRORS
from ._application_code import Line
from ._experiments._instances import InstanceFactory
from ._experiments._values import find_difference
from ._findings import Finding
from ._host_reads import HostReads, Kind, Source, Variation
from ._replayer import Replayer
from ._replicas import Record, differences_between, freeze_result, parts_of, saved_state, upgrade_to_known_version
from ._undeclared_errors import is_declared

_REPLAYS_S: Final = 3.0
"""The replays of one log end after this time. A variable may turn on something slow."""

_SOURCES_PER_LINE_MAX: Final = 8
"""A line that reads more variables than this copies the environment, usually for a subprocess."""

_VARIABLE_VALUES: Final = ("1", "true", "7")
"""Values that most flags and numbers accept."""

_PATH_VARIABLE: Final = re.compile("PATH|DIR|FILE|FOLDER|HOME|LOG$", re.IGNORECASE)


def distinct_sources(reads: Iterable[tuple[Source, Line]]) -> dict[Source, Line]:
    """Return the sources that are worth varying, each with the first line that has read it."""
    by_line: dict[Line, list[Source]] = collections.defaultdict(list)
    for source, line in reads:
        by_line[line].append(source)
    lines: dict[Source, Line] = {}
    for line, sources in by_line.items():
        is_copy = sum(source.kind is Kind.VARIABLE for source in sources) > _SOURCES_PER_LINE_MAX
        for source in () if is_copy else sources[:_SOURCES_PER_LINE_MAX]:
            lines.setdefault(source, line)
    return lines


class HostVariation:
    """Varies the sources that `apply` has read in one simulated cluster, one at a time."""

    def __init__(self, log: list[Record], sources: dict[Source, Line]) -> None:
        self._log = log
        self._sources = sources

    def __str__(self) -> str:
        return ", ".join(f"{source} at {line}" for source, line in self._sources.items())

    def check(self, factory: InstanceFactory) -> list[Finding]:
        """Return a finding for each line that reads a source which changes an outcome or the state.

        Raises TimeoutError or what the application raises, if a replay without any variation fails.
        """
        deadline = time.monotonic() + _REPLAYS_S
        # The test's other fixtures may have ended. Only what disappears without the variation is its effect.
        if (difference := self._replay(factory, None, deadline)) is not None:
            raise RuntimeError(f"even without a variation, {difference}")
        findings: dict[Line, Finding] = {}
        with tempfile.TemporaryDirectory(prefix="aioraft-") as scratch:
            for source, line in self._sources.items():
                if line not in findings and (finding := self._vary(factory, source, line, scratch, deadline)):
                    findings[line] = finding
        return list(findings.values())

    def _vary(
        self, factory: InstanceFactory, source: Source, line: Line, scratch: str, deadline: float
    ) -> Finding | None:
        for value in _other_values(source, scratch):
            try:
                difference = self._replay(factory, Variation(source, value), deadline)
            except TimeoutError:
                return Finding(f"`apply` reads {source} at {line}. Varying it took too long.", is_note=True)
            if difference is not None:
                change = "Without it" if value is None else f"If it is {value!r}"
                return Finding(
                    f"`apply` depends on {source}, which it reads at {line}. {change}, {difference}\n"
                    "Replicas on hosts that differ in this would diverge: put the value into the command."
                )
        return None

    def _replay(self, factory: InstanceFactory, variation: Variation | None, deadline: float) -> str | None:
        """Apply the log to a new replica, and describe its first difference from the simulated cluster."""
        replayer = Replayer(upgrade_to_known_version(factory.new().machine), self._log, "the other host")
        reads = HostReads([Replayer.outcome.__code__], discards_writes=True)
        reads.variation = variation
        # A debug switch that the variation turns on must not stop the test run at a `breakpoint()`.
        with reads.installed(parts_of(replayer.machine)), mock.patch("sys.breakpointhook"):
            for record in self._log:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"a replay takes more than {_REPLAYS_S:g} s")
                difference, error = _apply(factory, replayer, record)
                if difference is not None:
                    is_invented = variation is not None and variation.source.kind is Kind.VARIABLE
                    if is_invented and error is not None and not is_declared(replayer.machine, record.entry, error):
                        return None  # the application cannot use such a value, so no host would have it
                    return difference
        return None


def _apply(factory: InstanceFactory, replayer: Replayer, record: Record) -> tuple[str | None, BaseException | None]:
    """Apply an entry. Return how the outcome or the state differs from its record, and what `apply` has raised."""
    entry = f"the entry at index {record.entry.index}"
    try:
        value, error = replayer.outcome(record.entry)
    except LOCAL_ERRORS as fault:
        return f"{entry} stops the node with {fault!r}.", fault
    places = "there", "in the simulation"
    if difference := find_difference(f"the result of {entry}", freeze_result(value, error), record.outcome):
        return f"{difference.describe(*places)}.", error
    if record.state is not None:
        with factory.at_fixed_time():
            state = saved_state(replayer.machine, record.entry)
        for difference in differences_between(factory, state, record.state).values():
            return f"after {entry}, {difference.describe(*places)}.", None
    return None, None


def _other_values(source: Source, scratch: str) -> list[str | None]:
    """Return what a source may be on another host. Paths lead into `scratch`, since `apply` may create files there."""
    match source.kind:
        case Kind.HOST_NAME:
            # These need no name server, in case that `apply` looks the name up.
            return ["127.0.0.1" if socket.gethostname() == "localhost" else "localhost"]
        case Kind.DIRECTORY:
            return [scratch]
        case Kind.FILE:
            return [None]
        case Kind.VARIABLE:
            real = os.environ.get(source.name)
            is_path = _PATH_VARIABLE.search(source.name) or os.path.isabs(real or "")
            values = [os.path.join(scratch, source.name)] if is_path else _VARIABLE_VALUES
            return [value for value in (*values, None) if value != real]
