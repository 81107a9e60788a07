"""The checks that a cluster recovers after the last fault.

None of them proposes anything, because an entry could hide a stuck protocol.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from ..._binding._replica._checks._digests import Digests
from ..._binding._replica._compared_machine import digests_of
from ..._binding._replica._replica import Replica
from ..._binding._state_machine import is_durable
from ...objects._queues._state import QueueState
from ...objects._replica._objects import Objects
from .._divergence_check import replicas_by_log
from .._experiments._saved_state import list_differences
from .._experiments._states import freeze_large_state, state_differences
from .._replicas import describe_difference
from ._machines import Machine, Process, RunContext

LIMIT_S: Final = 120.0
"""How long each step of the recovery may take."""

_POLL_S: Final = 0.1
_CALM_S: Final = 3.0
"""How long the work goes on in a healthy cluster."""
_STEADY_S: Final = 30.0
"""A machine has recovered once no process has failed on it for this long."""
_FAILURES_MIN: Final = 3
"""How many exits count as repeated failure. Fewer may be late effects of the faults."""


class ViolationError(Exception):
    """A check has failed. Its arguments are the property that does not hold, and the details."""


async def settle(context: RunContext, machines: Sequence[Machine]) -> None:
    """Wait until all nodes run, all rounds of work have ended, and the replicas of each log are equal."""
    began_s = context.scheduler.director.time()
    try:
        await _until("every node runs again", lambda: _missing_nodes(machines))
    except ViolationError:
        _fail_on_repeated_failures(machines, began_s)
        raise
    await asyncio.sleep(_CALM_S)
    if not context.is_work_over:
        _fail_on_repeated_failures(await _wait_for_recovery(machines), began_s)
    context.is_work_over = True
    await _until("no call hangs", lambda: _unfinished_rounds(machines))
    equal: set[str] = set()
    await _until(
        "the copies are equal", lambda: itertools.chain(_missing_nodes(machines), _differences(machines, equal))
    )


async def wait_for_jobs(machines: Sequence[Machine], lease_s: float) -> None:
    """Wait a limited time for jobs in progress, because a dead worker's job comes back only after its lease.

    A queue that stays busy is no failure.
    """
    for _ in range(round(min(2 * lease_s, LIMIT_S) / _CALM_S)):
        if not any(_has_begun_jobs(replica) for replicas in _replicas(machines).values() for replica in replicas):
            return
        await asyncio.sleep(_CALM_S)


def _has_begun_jobs(replica: Replica) -> bool:
    targets = replica.machine._aioraft_targets.values() if isinstance(replica.machine, Objects) else ()
    return any(isinstance(it, QueueState) and (it._leases or it._returns) for it in targets)


async def stop_all(machines: Sequence[Machine]) -> None:
    for machine in machines:
        machine._is_on = False
    for process in _processes(machines):
        process._terminate()
    await _until(
        "a process ends when it is asked to",
        lambda: (f"{it} waits at{format_await_stack(it._task)}" for it in _processes(machines)),
    )


def format_await_stack(task: asyncio.Task[Any]) -> str:
    """Return the chain of coroutines in which `task` waits, one line for each."""
    stack = ""
    awaited = [task.get_coro()]
    while (frame := getattr(awaited[-1], "cr_frame", None)) is not None:
        stack += f"\n  {frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_name}"
        awaited.append(getattr(awaited[-1], "cr_await"))  # noqa: B009
    return stack


async def _until(check: str, problems: Callable[[], Iterator[str]]) -> None:
    """Wait until `problems` yields nothing. After `LIMIT_S`, raise a `ViolationError` for `check`."""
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


def _fail_on_repeated_failures(machines: Sequence[Machine], since_s: float) -> None:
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
                yield f"{machine} has no node" + "".join(format_await_stack(it._task) for it in machine.processes[:1])
            elif machine.node.status().leader is None:
                yield f"the node on {machine} has no leader"


def _unfinished_rounds(machines: Sequence[Machine]) -> Iterator[str]:
    for process in _processes(machines):
        for rounds in process._rounds:
            if rounds.worker is not None and not rounds.worker.done():
                yield f"a round of {process} waits at{format_await_stack(rounds.worker)}"


def _replicas(machines: Sequence[Machine]) -> dict[str, list[Replica]]:
    return replicas_by_log(machine.node for machine in machines if machine.node is not None)


def _differences(machines: Sequence[Machine], equal: set[str]) -> Iterator[str]:
    """Yield a description of each difference between the replicas of a log.

    `equal` collects the logs whose replicas have been equal once. Busy logs need not all be equal at the same time.
    """
    for log, (first, *others) in _replicas(machines).items():
        for other in () if log in equal else others:
            where = f"on node {first.node.id} and node {other.node.id}"
            first_applied = first.context.driver.applied
            other_applied = other.context.driver.applied
            if first_applied != other_applied:
                yield f"{log} is applied through {first_applied} and {other_applied} {where}"
            ours = _digests(first)
            theirs = _digests(other)
            for part in sorted(ours.keys() & theirs.keys()):
                if ours[part][0] == theirs[part][0] and ours[part][1] != theirs[part][1]:
                    yield f"{part} of {log} differs {where}{_name_attributes(first, other)}"
            if first.is_partly_applied or other.is_partly_applied:
                yield f"{log} is being restored {where}"
            elif difference := describe_difference(first.state_machine, other.state_machine):
                yield f"{log} differs {where}: {difference}{_name_attributes(first, other)}"
        equal.add(log)


def _name_attributes(one: Replica, other: Replica) -> str:
    """Return further lines for a message, with the attributes in which two diverged replicas differ."""
    is_at_same_entry = one.context.driver.applied == other.context.driver.applied
    if not is_at_same_entry or one.is_partly_applied or other.is_partly_applied or is_durable(one.machine):
        return ""
    differences = state_differences(freeze_large_state(one.machine), freeze_large_state(other.machine))
    lines = list_differences(differences, f"on node {one.node.id}", f"on node {other.node.id}")
    return "".join(f"\n{line}" for line in lines)


def _digests(replica: Replica) -> Digests:
    state = replica.machine
    return state._aioraft_digests_for_check()[0] if isinstance(state, Objects) else digests_of(state, None)
