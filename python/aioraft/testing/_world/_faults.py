"""`FaultInjector`: injects random faults and deploys builds, as the seed determines.

Each seed has only some kinds of faults, and many or few. If everything failed all the time, no application would get
far enough for its rare bugs.

A *spare* is a machine that joins and leaves the cluster during the run.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import itertools
import random
from collections.abc import Awaitable, Callable, Collection, Generator, Sequence
from typing import Final

from ._deployment_readiness import Readiness
from ._machines import Machine, Main
from ._rollback_guard import Rollbacks
from ._scheduler import Scheduler
from ._verdict import LIMIT_S

_MEAN_INTERVALS_S: Final = (2.0, 4.0, 8.0)
_LONGEST_S: Final = (1.0, 4.0, 4.0, 15.0)
"""The upper bounds from which each fault draws the bound for its duration."""
_READY_S: Final = 20.0
"""How long a deployment waits for a node to start, before it goes on without."""
_HALF_WAY_S: Final = 5.0
"""How long a partial deployment waits for its build to become ready, before it continues to the other machines."""


@contextlib.contextmanager
def network_partition(
    scheduler: Scheduler, inside: Sequence[Machine], outside: Sequence[Machine], *, one_way: bool = False
) -> Generator[None]:
    """Partition the machines `inside` from those `outside` during the body. `one_way` blocks only outgoing packets."""
    links = [(one.number, other.number) for one, other in itertools.product(inside, outside)]
    links += [] if one_way else [(other, one) for one, other in links]
    one, other = (", ".join(map(str, sorted(it.number for it in side))) for side in (inside, outside))
    what = f"the network from machine {one} to {other}" + ("" if one_way else " and back")
    scheduler.record_event(f"{what} fails")
    for link in links:
        scheduler.machines.block_link(*link, True)
    try:
        yield
    finally:
        scheduler.record_event(f"{what} works again")
        for link in links:
            scheduler.machines.block_link(*link, False)


class FaultInjector:
    def __init__(
        self,
        scheduler: Scheduler,
        machines: Sequence[Machine],
        spares: Sequence[Machine],
        rollbacks: Rollbacks,
        readiness: Readiness,
    ) -> None:
        self.counts = collections.Counter[str]()
        self._scheduler = scheduler
        self._machines = machines
        self._spares = spares
        self._rollbacks = rollbacks
        self._readiness = readiness
        self._random = random.Random(scheduler.random.getrandbits(64))
        self._downtime_locks = {machine: asyncio.Lock() for machine in machines}
        """Held by the one fault that keeps a machine's processes down."""
        self._absent_spares = set(spares)
        self._end_s = 0.0
        self._kinds: list[str] = []
        self._tasks = asyncio.TaskGroup()

    async def run(self, seconds: float, kinds: Collection[str], builds: Sequence[Main]) -> None:
        """Return when all faults have ended, and all machines have the last build that the cluster's version allows."""
        rng = self._random
        self._end_s = self._scheduler.director.time() + seconds
        self._kinds = rng.sample(sorted(kinds), rng.randint(min(2, len(kinds)), len(kinds)))
        mean_s = rng.choice(_MEAN_INTERVALS_S)
        async with self._tasks as tasks:
            tasks.create_task(self._deploy(builds))
            for spare in self._spares:
                tasks.create_task(self._join_and_leave(spare))
            while await self._sleep(rng.expovariate(1 / mean_s)):
                tasks.create_task(self._inject_random_fault())
        self._recall_spares()
        self._scheduler.record_event("all faults have ended")
        if builds:
            await self._require_readiness(builds[-1], [])

    def _recall_spares(self) -> None:
        """Start the spares that could not leave, because the others may need their votes."""
        for spare in self._spares:
            if spare in self._absent_spares and not self._downtime_locks[spare].locked() and self._is_member(spare):
                self._absent_spares.remove(spare)
                spare.start()

    def _left_s(self) -> float:
        return max(0.0, self._end_s - self._scheduler.director.time())

    async def _sleep(self, seconds: float) -> bool:
        """Sleep, at most until the period of faults ends. Return whether that period continues."""
        await asyncio.sleep(min(seconds, self._left_s()))
        return self._left_s() > 0

    async def _inject_random_fault(self) -> None:
        rng = self._random
        running = [it for it in self._machines if it.processes and not self._downtime_locks[it].locked()]
        if running and self._kinds:
            kind = rng.choice(self._kinds)
            leaders = [it for it in running if it.node is not None and it.node._core.leads]
            machine = rng.choice(leaders if leaders and rng.random() < 0.3 else running)
            self.counts[kind] += 1
            await FAULTS[kind](self, machine, min(self._left_s(), rng.uniform(0, rng.choice(_LONGEST_S))))

    def _others(self, machine: Machine) -> list[Machine]:
        return [it for it in self._machines if it is not machine]

    async def _crash(self, machine: Machine, seconds: float) -> None:
        async with self._downtime_locks[machine]:
            self._random.choice(machine.processes).kill()
            await self._sleep(seconds)
            machine.start()

    async def _lose_power(self, machine: Machine, seconds: float) -> None:
        async with self._downtime_locks[machine]:
            machine.cut_power()
            await self._sleep(seconds)
            machine.start()

    async def _restart(self, machine: Machine, seconds: float) -> None:
        async with self._downtime_locks[machine]:
            await self._random.choice(machine.processes).stop()
            await self._sleep(seconds)
            machine.start()

    async def _pause(self, machine: Machine, seconds: float) -> None:
        machine.pause(seconds)

    async def _block(self, machine: Machine, seconds: float) -> None:
        self._random.choice(machine.processes).block(seconds)

    async def _partition(self, machine: Machine, seconds: float) -> None:
        others = self._random.sample(self._others(machine), len(self._machines) - 1)
        count = self._random.choice((0, 0, len(others) // 2))
        with network_partition(self._scheduler, [machine, *others[:count]], others[count:]):
            await self._sleep(seconds)

    async def _cut_link(self, machine: Machine, seconds: float) -> None:
        if others := self._others(machine):
            with network_partition(
                self._scheduler, [machine], [self._random.choice(others)], one_way=self._random.random() < 0.5
            ):
                await self._sleep(seconds)

    async def _slow_links(self, machine: Machine, seconds: float) -> None:
        delay_ms = self._random.choice((50, 400, 1500))
        self._scheduler.record_event(f"packets from {machine} are up to {delay_ms} ms late, for {seconds:.1f} s")
        for delay_ns, lasts_s in (delay_ms * 10**6, seconds), (0, 0):
            for other in self._others(machine):
                self._scheduler.machines.delay_link(machine.number, other.number, delay_ns)
            await self._sleep(lasts_s)

    async def _break_connections(self, machine: Machine, _: float) -> None:
        self._scheduler.record_event(f"the connections of {machine} break")
        for other in self._others(machine):
            self._scheduler.machines.break_connections(machine.number, other.number)

    async def _slow_disk(self, machine: Machine, seconds: float) -> None:
        fsync_ms = self._random.choice((100, 500, 3000))
        self._scheduler.record_event(f"an fsync on {machine} takes {fsync_ms} ms, for {seconds:.1f} s")
        self._scheduler.machines.slow_disk(machine.number, fsync_ms * 10**6, self._scheduler.after_ns(seconds))

    async def _set_clock(self, machine: Machine, seconds: float) -> None:
        by_s = self._random.randint(-3600, 3600)
        self._scheduler.record_event(f"the wall clock of {machine} is wrong by {by_s} s, for {seconds:.1f} s")
        self._scheduler.machines.shift_wall_clock(machine.number, by_s * 10**9)
        await self._sleep(seconds)
        self._scheduler.machines.shift_wall_clock(machine.number, -by_s * 10**9)

    async def _deploy(self, builds: Sequence[Main]) -> None:
        """Roll out each build in turn, one machine at a time, spread over the period of faults."""
        rng = self._random
        history = [self._machines[0].main, *builds]
        skipped: list[Machine] = []
        for number, build in enumerate(builds):
            await self._sleep(rng.uniform(0.2, 0.8) * self._left_s() / (len(builds) - number))
            previous = history[number]
            # This includes the initial build: an edited migration fails only if the original has run.
            await self._require_readiness(previous, skipped)
            # The checks after the faults cover the startup of the last build.
            is_last = number == len(builds) - 1
            self._readiness.follow(build, must_start=not is_last and build not in history[: number + 1])
            skipped = []
            machines = [it for it in rng.sample(self._machines, len(self._machines)) if it.main is not build]
            needs_rollback = history[number + 2 : number + 3] == [previous]
            if needs_rollback and rng.random() < 0.5:
                count = rng.randint(1, len(machines) or 1)  # it is rolled back half-way
                skipped = machines[count:]
                del machines[count:]
            for machine in machines:
                await self._replace(machine, build)
                await self._sleep(rng.uniform(0, 3))
                if needs_rollback and machine.node is not None and self._rollbacks.is_older(previous, build):
                    # An upgrade may rule out the planned rollback, so roll one node back while that is possible.
                    needs_rollback = False
                    await self._replace(machine, previous)
                    await self._sleep(rng.uniform(0, 3))
                    await self._replace(machine, build)

    async def _require_readiness(self, build: Main, skipped: Sequence[Machine]) -> None:
        """Wait until the build is ready. Only the time after the last fault counts against it."""
        if await self._wait_for_build(build, _HALF_WAY_S):
            return
        # It may have reached no running node yet, or its startup may wait until all nodes have it.
        for machine in skipped:
            await self._replace(machine, build)
        if await self._wait_for_build(build, self._left_s() + LIMIT_S / 2):
            return
        self._recall_spares()
        if not await self._wait_for_build(build, LIMIT_S / 2):
            self._readiness.fail_if_broken()

    async def _wait_for_build(self, build: Main, seconds: float) -> bool:
        return self._rollbacks.is_outdated(build) or await self._readiness.wait(seconds, self._end_s)

    async def _replace(self, machine: Machine, build: Main) -> None:
        """Restart a machine with `build`, unless a version upgrade has ruled that build out."""
        async with self._downtime_locks[machine]:
            if self._rollbacks.is_outdated(build):
                self._scheduler.record_event(f"{machine} is not rolled back: the version upgrade has begun")
                return
            machine.main = build
            if machine in self._absent_spares:
                return
            self.counts["deployment"] += 1
            await machine.stop()
            machine.start()
        if not machine.is_client:
            with contextlib.suppress(TimeoutError, ProcessLookupError):
                await asyncio.wait_for(machine.call(id), _READY_S)
        self._readiness.check_startup()
        # A new build has the most to settle with its peers just after its start.
        if self._random.random() < 0.5 and await self._sleep(self._random.expovariate(20)):
            self._tasks.create_task(self._inject_random_fault())

    async def _join_and_leave(self, machine: Machine) -> None:
        while await self._sleep(self._random.uniform(1, 10 if machine in self._absent_spares else 30)):
            async with self._downtime_locks[machine]:
                self._absent_spares ^= {machine}
                self.counts["leave" if machine in self._absent_spares else "join"] += 1
                if machine in self._absent_spares:
                    self._scheduler.record_event(f"{machine} leaves the cluster")
                    await machine.stop(leave=True)
                else:
                    if not self._is_member(machine):
                        machine.wipe()
                    machine.start()

    def _is_member(self, machine: Machine) -> bool:
        """Whether a spare may still be a member. It is, unless all initial members run and none lists it as a peer."""
        nodes = [it.node for it in self._machines if not it.is_client and it not in self._spares]
        return any(it is None or any(peer.address == machine.address for peer in it.status().peers) for it in nodes)


FAULTS: Final[dict[str, Callable[[FaultInjector, Machine, float], Awaitable[None]]]] = {
    "crash": FaultInjector._crash,
    "power loss": FaultInjector._lose_power,
    "restart": FaultInjector._restart,
    "pause": FaultInjector._pause,
    "blocked loop": FaultInjector._block,
    "partition": FaultInjector._partition,
    "cut link": FaultInjector._cut_link,
    "slow link": FaultInjector._slow_links,
    "broken connection": FaultInjector._break_connections,
    "slow disk": FaultInjector._slow_disk,
    "clock": FaultInjector._set_clock,
}
