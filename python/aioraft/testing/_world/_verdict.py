"""What must hold after the last fault. None of these checks proposes anything: an entry could hide a stuck protocol."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from ..._binding._replica._checks._digests import Digests
from ..._binding._replica._compared_machine import digests_of
from ..._binding._replica._replica import Replica
from ...objects._queues._state import QueueState
from ...objects._replica._objects import Objects
from .._digests import replicas_by_log
from .._replicas import describe_difference
from ._machines import Machine, Process, Site

LIMIT_S: Final = 120.0
"""How long each step of the recovery may take."""

_POLL_S: Final = 0.1
_CALM_S: Final = 3.0
"""How long the work goes on in a healthy cluster."""
_STEADY_S: Final = 30.0
"""A machine has recovered once no process has failed on it for this long."""
_FAILURES_MIN: Final = 3
"""Fewer may be late effects of the faults."""


class ViolationError(Exception):
    """Has the property that does not hold, and the details."""


async def settle(site: Site, machines: Sequence[Machine]) -> None:
    """Wait until all nodes run, all rounds of work have ended, and the copies of each log are equal."""
    began_s = site.scheduler.director.time()
    try:
        await _until("every node runs again", lambda: _missing_nodes(machines))
    except ViolationError:
        _refuse_repeated_failures(machines, began_s)
        raise
    await asyncio.sleep(_CALM_S)
    if not site.is_work_over:
        _refuse_repeated_failures(await _wait_for_recovery(machines), began_s)
    site.is_work_over = True
    await _until("no call hangs", lambda: _unfinished_rounds(machines))
    equal: set[str] = set()
    await _until(
        "the copies are equal", lambda: itertools.chain(_missing_nodes(machines), _differences(machines, equal))
    )


async def wait_for_jobs(machines: Sequence[Machine], lease_s: float) -> None:
    """The job of a dead worker comes back only after its lease. A queue that stays busy is no mistake."""
    for _ in range(round(min(2 * lease_s, LIMIT_S) / _CALM_S)):
        if not any(_has_begun_jobs(copy) for copies in _copies(machines).values() for copy in copies):
            return
        await asyncio.sleep(_CALM_S)


def _has_begun_jobs(copy: Replica) -> bool:
    targets = copy.machine.targets.values() if isinstance(copy.machine, Objects) else ()
    return any(isinstance(it, QueueState) and (it._leases or it._returns) for it in targets)


async def stop_all(machines: Sequence[Machine]) -> None:
    for machine in machines:
        machine._is_on = False
    for process in _processes(machines):
        process._terminate()
    await _until(
        "a process ends when it is asked to",
        lambda: (f"{it} waits at{waiting_place(it._task)}" for it in _processes(machines)),
    )


def waiting_place(task: asyncio.Task[Any]) -> str:
    place, awaited = "", [task.get_coro()]
    while (frame := getattr(awaited[-1], "cr_frame", None)) is not None:
        place += f"\n  {frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_name}"
        awaited.append(getattr(awaited[-1], "cr_await"))  # noqa: B009
    return place


async def _until(check: str, problems: Callable[[], Iterator[str]]) -> None:
    for _ in range(round(LIMIT_S / _POLL_S)):
        if next(problems(), None) is None:
            return
        await asyncio.sleep(_POLL_S)
    raise ViolationError(check, f"After {LIMIT_S:g} s without a fault, {next(problems(), 'it has only just begun to')}")


async def _wait_for_recovery(machines: Sequence[Machine]) -> Sequence[Machine]:
    """Let the work go on until each machine has shown that it can do it. Return those that have not."""
    now = asyncio.get_running_loop().time
    began_s = now()

    def is_in_doubt(machine: Machine) -> bool:
        is_untried = any(not rounds.has_finished_one for it in machine.processes for rounds in it._rounds)
        if machine._failures:
            return is_untried or now() < machine._failures[-1][0] + _STEADY_S
        return is_untried and now() < began_s + _STEADY_S

    while (machines := [it for it in machines if it._is_on and is_in_doubt(it)]) and now() < began_s + LIMIT_S:  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)
    return machines


def _refuse_repeated_failures(machines: Sequence[Machine], since_s: float) -> None:
    half_way_s = (since_s + asyncio.get_running_loop().time()) / 2
    for machine in machines:
        errors = [error for at_s, error in machine._failures if at_s > since_s]
        if len(errors) >= _FAILURES_MIN and machine._failures[-1][0] > half_way_s:
            raise ViolationError(
                "no process keeps failing",
                f"Without any fault, main has failed {len(errors)} times on {machine}, last with {errors[-1]!r}",
            ) from errors[-1]


def _processes(machines: Sequence[Machine]) -> list[Process]:
    return [process for machine in machines for process in machine.processes]


def _missing_nodes(machines: Sequence[Machine]) -> Iterator[str]:
    for machine in machines:
        if machine._is_on and not machine.is_client:
            if machine.node is None:
                yield f"{machine} has no node" + "".join(waiting_place(it._task) for it in machine.processes[:1])
            elif machine.node.status().leader is None:
                yield f"the node on {machine} has no leader"


def _unfinished_rounds(machines: Sequence[Machine]) -> Iterator[str]:
    for process in _processes(machines):
        for rounds in process._rounds:
            if rounds.worker is not None and not rounds.worker.done():
                yield f"a round of {process} waits at{waiting_place(rounds.worker)}"


def _copies(machines: Sequence[Machine]) -> dict[str, list[Replica]]:
    return replicas_by_log(machine.node for machine in machines if machine.node is not None)


def _differences(machines: Sequence[Machine], equal: set[str]) -> Iterator[str]:
    """`equal` collects the logs that were equal at some moment. Busy ones need not all be so at the same one."""
    for log, (first, *others) in _copies(machines).items():
        for other in () if log in equal else others:
            where = f"on node {first.node.id} and node {other.node.id}"
            if first.context.driver.applied != other.context.driver.applied:
                yield f"{log} is applied through {first.context.driver.applied} and {other.context.driver.applied} {where}"
            ours, theirs = _digests(first), _digests(other)
            for part in sorted(ours.keys() & theirs.keys()):
                if ours[part][0] == theirs[part][0] and ours[part][1] != theirs[part][1]:
                    yield f"{part} of {log} differs {where}"
            if first.is_midway or other.is_midway:
                yield f"{log} is being restored {where}"
            elif difference := describe_difference(first.state_machine, other.state_machine):
                yield f"{log} differs {where}: {difference}"
        equal.add(log)


def _digests(copy: Replica) -> Digests:
    state = copy.machine
    return state.digests_for_check()[0] if isinstance(state, Objects) else digests_of(state, None)
