"""`SimulationFindings`: what a simulation has noticed without a proof of a bug, for pytest's summary.

The replays as on another host may run code that the test has not meant to run. So they wait for the fixture's teardown,
and happen only if `apply` has read something from its host.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from .._binding._errors import safe_repr
from .._binding._state_machine import StateMachine, is_durable
from ._application_code import Line
from ._clocks import Clocks
from ._experiments._instances import InstanceFactory
from ._findings import Finding
from ._host_reads import Source
from ._host_variation import HostVariation, distinct_sources
from ._offline import NetworkUse, offline
from ._patches import Patches
from ._replicas import Record, parts_of
from ._undeclared_errors import UndeclaredErrors


class SimulationFindings:
    """Collects the findings of all clusters of one simulation."""

    def __init__(self) -> None:
        self.command_errors = UndeclaredErrors("commands")
        self.query_errors = UndeclaredErrors("queries")
        self.is_durable = False
        """Whether the state machine has its own storage, which a further instance might change."""
        self._patches: Patches | None = None
        self._by_subject: dict[str, Finding] = {}
        self._host_sources: set[Source] = set()
        self._host_variations: list[HostVariation] = []

    def begin_cluster(self, machine: StateMachine[Any]) -> None:
        """Note what decides whether the teardown may make further instances like `machine`."""
        self.is_durable = is_durable(machine)
        if self._patches is None:
            self._patches = Patches(map(type, parts_of(machine)))
        self._patches.observe()

    def add(self, subject: str, finding: Finding) -> None:
        """Keep the first finding about each subject."""
        self._by_subject.setdefault(subject, finding)

    def add_host_reads(self, reads: Iterable[tuple[Source, Line]], log: list[Record]) -> None:
        """Keep a cluster's log if `apply` has read something there that it had not read before."""
        sources = {source: line for source, line in distinct_sources(reads).items() if source not in self._host_sources}
        if sources:
            self._host_sources.update(sources)
            self._host_variations.append(HostVariation(log, sources))

    def finish(self, factory: Callable[[], StateMachine[Any]], now_s: float) -> list[Finding]:
        """Run the checks that need further state machines, and return all findings."""
        findings = [*self.command_errors.findings(), *self.query_errors.findings(), *self._by_subject.values()]
        for variation in self._host_variations:
            findings += self._vary_host(variation, factory, now_s)
        return findings

    def _vary_host(
        self, variation: HostVariation, factory: Callable[[], StateMachine[Any]], now_s: float
    ) -> list[Finding]:
        """Return the findings of the replays, or a note that says why they could not run."""
        question = f"Whether it matters that `apply` reads {variation}"
        if self.is_durable:
            return [Finding(f"{question} was not checked, because the state machine is durable.", is_note=True)]
        if self._patches is not None and (obstacle := self._patches.obstacle()) is not None:
            return [Finding(f"{question} was not checked, because {obstacle}.", is_note=True)]
        try:
            with offline():
                machine = factory()
                clocks = Clocks()
                with clocks.installed(*parts_of(machine)):
                    return variation.check(InstanceFactory(factory, machine, clocks, now_s))
        except NetworkUse:
            return [Finding(f"{question} was not checked, because that would use the network.", is_note=True)]
        except Exception as error:  # such as from a factory that has no further state machine
            return [Finding(f"{question} was not checked: {safe_repr(error)}", is_note=True)]
