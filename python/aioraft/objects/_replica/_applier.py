"""`ObjectsApplier`: the `Applier` of `Objects`, through which the binding's replica uses them."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import zlib
from collections.abc import Callable, Sequence
from typing import Final

from ..._binding._errors import FatalError
from ..._binding._log._route import Route
from ..._binding._replica._applier import Applier, Collector
from ..._binding._replica._checks._apply_failures import ApplyFailures
from ..._binding._replica._checks._digests import Digests
from ..._binding._replica._checks._restart_replay_check import ReplayCheck
from ..._binding._replica._replica import Replica, make_applier
from ..._binding._replica._replica_context import ReplicaContext
from ..._binding._wire._inventory_rows import InGroup, ListedBuild
from ..._core import Entry
from .._classes._stale_read_guard import hide_state
from .._evolution._custom_classes._types import local_types_of
from .._evolution._registry._declarations import declaration_of
from .._evolution._rollout._compatibility import CompatibilityCheck
from .._evolution._rollout._rollout import Rollout
from .._tables._large_results import Listing
from ._local_backend import LocalBackend
from ._objects import Objects
from ._serving._row_browsing import describe_object

_DRY_RUN_POLL_S: Final = 0.02

_ELECTIONS_UNTIL_VERDICT: Final = 5


class ObjectsApplier(Applier):
    """Adapts `Objects` to the interface by which the binding starts, checks and queries a replica's state."""

    has_digests = True

    def __init__(self, objects: Objects, replica: Replica) -> None:
        self._objects = objects
        self._replica = replica
        self.own = objects._aioraft_own
        self.copies = objects._aioraft_copies
        self.backend = self._backend = LocalBackend(replica, objects)

    def open(self, route: Route, replay: ReplayCheck | None, raised: ApplyFailures | None) -> Objects:
        objects = self._objects
        objects._aioraft_route = route
        objects._backend = self._backend
        objects._aioraft_replay = replay
        objects._aioraft_machine_guard = self._replica.machine_guard
        objects._aioraft_first_use = self.first_use
        return objects

    def step_method(self) -> Callable[[Sequence[Entry]], Sequence[object]] | None:
        # A subclass may override `apply_batch`.
        return self._objects._apply_step if type(self._objects) is Objects else None

    def attach(self, context: ReplicaContext) -> None:
        self._objects._aioraft_attach(context)
        self._backend.attach()

    def hide_state(self) -> None:
        for target in self._objects._aioraft_declared.values():
            for name in target._schema().state:
                vars(target).pop(name, None)  # `Replicated` refuses `del` for its state
            hide_state(target)

    @property
    def is_partly_applied(self) -> bool:
        return self._objects._progress.is_partly_applied

    def digests_for_check(self) -> tuple[Digests, bool]:
        return self._objects._aioraft_digests_for_check()

    # The verdict on this build

    async def check_build(self) -> None:
        """Raise `FatalError` if this build has a new type that cannot read the stored values (rule E8).

        This replica may be outdated, so the verdict waits for a leader. `Objects` repeats it once the replica has
        caught up.
        """
        if (running := self._objects._running) is None:
            return
        driver, compatibility = self._replica.started_driver(), running.rollout.compatibility
        if await self._refusal(compatibility, is_guess=True) is None:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_ELECTIONS_UNTIL_VERDICT * self._replica.config.election_timeout):
                while not compatibility.has_caught_up:
                    await driver.wait_applied(driver.applied)
        if (refusal := await self._refusal(compatibility, is_guess=False)) is not None:
            raise FatalError(refusal, False)

    async def _refusal(self, compatibility: CompatibilityCheck, *, is_guess: bool) -> str | None:
        """Return why this build is refused, or None once its dry runs have ended without a refusal."""
        while (refusal := compatibility.first_refusal(is_guess=is_guess)) is None and compatibility.is_validating:
            await asyncio.sleep(_DRY_RUN_POLL_S)
            self._replica.running_driver()
        return refusal

    @property
    def awaits_verdict(self) -> bool:
        running = self._objects._running
        return running is not None and running.rollout.awaits_verdict

    @property
    def may_refuse_build(self) -> bool:
        running = self._objects._running
        return running is not None and running.rollout.compatibility.may_refuse

    @property
    def has_unaccepted_build(self) -> bool:
        running = self._objects._running
        return running is not None and running.rollout.has_unaccepted_build

    def types_digest(self) -> int:
        class_schemas = {name: target._schema() for name, target in self._objects._aioraft_declared.items()}
        types = [
            (name, declaration_of(declared) or local_types_of(declared).encoded)
            for name, declared in class_schemas.items()
        ]
        return int.from_bytes(hashlib.blake2b(ascii(types).encode(), digest_size=8).digest()) or 1

    # Clients and operators

    def answer(self, question: bytes, *, has_workers: bool) -> object:
        result = self._objects._aioraft_query_object(question)
        return result.answer(copies=3 if has_workers else 1) if type(result) is Listing else result

    def admits(self, commands: list[bytes]) -> bool:
        return self._objects._aioraft_admits_commands(commands)

    async def answer_long_poll(self, question: bytes) -> bytes:
        return await self._objects._aioraft_client_waits.wait(question)

    async def describe(self, collector: Collector, place: InGroup) -> None:
        found, running = collector.found, self._objects._running
        if running is None:
            return
        for name, target in list(self._objects._aioraft_targets.items()):
            await collector.pace()
            if running.context.driver.stopped is not None:  # it has failed, or has just moved away
                return
            found["objects"].append(describe_object(name, target, place))
        for command, waited_s, reason in running.rollout.negotiator.waiting:
            found["waiting"].append(
                {**place, "node": found["node"], "command": command, "waited_s": waited_s, "reason": reason}
            )
        _add_builds(collector, place["group_kind"], running.rollout)


def _add_builds(collector: Collector, group_kind: str | None, rollout: Rollout) -> None:
    """Add a row for the build that each member has announced in one log. `group_kind` is None for the main log."""
    rows = collector.found["builds"]
    # A node runs one build for all groups of a kind, so each member gets one row per kind.
    listed_nodes = {row["node"] for row in rows if row["group_kind"] == group_kind}
    for node, member in collector.members.items():
        if node not in listed_nodes and (digests := rollout.build_of(node)) is not None:
            label = member.metadata.get("build", "")
            build = f"{label} {zlib.crc32(ascii(digests).encode()):08x}".lstrip()
            rows.append(ListedBuild(node=node, group_kind=group_kind, build=build, objects=digests))


make_applier.register(Objects, ObjectsApplier)
