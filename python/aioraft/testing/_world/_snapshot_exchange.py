"""`SnapshotExchange`: checks that builds of different versions restore each other's snapshots until the upgrade.

A run rarely sends such a snapshot to an old node, and would not detect every loss. So it collects samples, and passes
each to a scratch instance of the other build and back. That happens after the run, which it therefore cannot affect.

Both directions count. The new build's samples have what its `apply` has stored. The old build's samples expose a
`restore` that misreads the new format, but writes it back unchanged.
"""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import itertools
from collections.abc import Generator
from typing import Any, Final, NamedTuple, cast

from ..._binding._replica import _snapshots
from ..._binding._replica._checks._snapshot_check import state_digest_of
from ..._binding._replica._compared_machine import ComparedMachine
from ..._binding._replica._replica import Replica
from ..._binding._state_machine import StateMachine, has_folder, has_snapshot, restore_at_once
from ..._core import Capture, DriverHandle
from ...objects import Objects
from .._experiments._instances import SavedState, SnapshotData, take_snapshot
from .._experiments._saved_state import byte_differences, list_differences
from .._experiments._states import State, freeze_large_state, state_differences
from .._experiments._values import Difference
from ._machines import RunContext
from ._os_patches import on_this_thread
from ._rollback_guard import group_kind
from ._scheduler import Failure
from ._templates import NotIsolated, Template

_CHECK: Final = "builds restore each other's snapshots until the upgrade"
_ADVICE: Final = (
    "A rollback, or a snapshot that one build sends to the other, would stop a node or lose data. Until upgrade() is "
    "called, the new build must read and write the old snapshot format, and return the old state_digest(): set an "
    "attribute in upgrade(), and use the new format only if it is set (docs/guide/growing.md)."
)

_SAMPLES_MAX: Final = 8
"""How many of its latest snapshots are kept for each build, kind of group and version."""


@dataclasses.dataclass
class _Build:
    template: Template
    samples: dict[int, collections.deque[SnapshotData]]
    """Its snapshots, by the state machine version that was in effect."""


class _Restored(NamedTuple):
    """What a scratch instance shows after `restore`."""

    snapshot: SnapshotData
    digest: int | None
    state: SavedState
    is_canonical: bool
    """Whether equal states are known to have an equal `state`."""
    attributes: State
    """Empty if the state is in files."""


class SnapshotExchange:
    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._scheduler = context.scheduler
        self._builds: dict[str | None, dict[int, _Build]] = {}
        """The builds, by the kind of group and the `id` of the build's `main`."""
        self._build_of_machine: dict[int, _Build] = {}
        """The build of each state machine, by its `id`, because a state machine may be unhashable."""

    @contextlib.contextmanager
    def watched(self) -> Generator[None]:
        """Collect samples during the body. Then check them, and record a failure in the scheduler."""
        real_init, real_take, real_close = Replica.__init__, _snapshots.take, Replica.prepare_to_close

        def init(replica: Replica, *args: Any, **keywords: Any) -> None:
            real_init(replica, *args, **keywords)
            self._add_replica(replica)

        def take(driver: DriverHandle, applier: StateMachine[Any], capture: Capture) -> None:
            own = applier._aioraft_own if isinstance(applier, Objects) else cast(ComparedMachine, applier).own
            if own is not None:
                self._add_sample(own, driver.version)
            real_take(driver, applier, capture)

        def close(replica: Replica) -> None:
            # A state in a folder takes few snapshots, and none when its node closes.
            driver = replica.driver
            if (
                has_folder(replica.state_machine)
                and driver is not None
                and not driver.stopped
                and not replica.is_partly_applied
            ):
                self._add_sample(replica.state_machine, driver.version)
            real_close(replica)

        with (
            on_this_thread(Replica, "__init__", init),
            on_this_thread(_snapshots, "take", take),
            on_this_thread(Replica, "prepare_to_close", close),
        ):
            yield
        earlier = self._scheduler.failure
        failure = self._find_failure()
        if earlier is not None and failure is not None:
            failure = earlier._replace(details=f"{earlier.details}\nA possible cause: {failure.details}")
        self._scheduler.failure = failure or earlier

    def _add_replica(self, replica: Replica) -> None:
        machine = replica.applier.own
        process = self._context.processes.get(self._scheduler.current.pid)
        if machine is None or process is None or not has_snapshot(machine):
            return
        builds = self._builds.setdefault(group_kind(replica), {})
        if id(process._main) not in builds:
            builds[id(process._main)] = _Build(Template(machine, process), {})
        self._build_of_machine[id(machine)] = builds[id(process._main)]

    def _add_sample(self, machine: StateMachine[Any], version: int) -> None:
        build = self._build_of_machine.get(id(machine))
        if build is None or build.template.obstacle is not None:
            return
        samples = build.samples.setdefault(version, collections.deque(maxlen=_SAMPLES_MAX))
        with contextlib.suppress(Exception):  # the node logs a `snapshot` that raises, and continues
            if (snapshot := take_snapshot(machine)) not in samples:
                samples.append(snapshot)

    def _find_failure(self) -> Failure | None:
        for kind, builds in self._builds.items():
            subject = "the cluster" if kind is None else f"a group of the kind {kind!r}"
            for writer, reader in itertools.permutations(builds.values(), 2):
                if writer.template.version == reader.template.version:
                    continue
                try:
                    if (failure := _check_pair(writer, reader, subject)) is not None:
                        return failure
                except NotIsolated as reason:
                    self._scheduler.record_event(f"the snapshots of {writer.template.name} are not checked: {reason}")
        return None


def _check_pair(writer: _Build, reader: _Build, subject: str) -> Failure | None:
    if writer.template.obstacle is not None:
        raise NotIsolated(writer.template.obstacle)
    for version, samples in writer.samples.items():
        if version > reader.template.version:
            continue
        for sample in samples:
            if (problem := _round_trip(sample, writer.template, reader)) is not None:
                text, cause = problem
                return Failure(_CHECK, f"While {subject} is at version {version}, {text}\n{_ADVICE}", cause)
    return None


def _round_trip(sample: SnapshotData, writer: Template, reader: _Build) -> tuple[str, Exception | None] | None:
    """Pass a snapshot to the other build and back. Return what goes wrong, and the exception if there is one."""
    other = reader.template
    expected = _restore_own(writer, sample)
    try:
        passed = _restore(other, sample)
    except Exception as error:
        for own_sample in itertools.chain.from_iterable(reader.samples.values()):
            _restore_own(other, own_sample)
        return f"{other.name} cannot restore a snapshot of {writer.name}: {error!r}.", error
    try:
        found = _restore(writer, passed.snapshot)
    except Exception as error:
        return f"{writer.name} cannot restore a snapshot of {other.name}: {error!r}.", error
    if changes := _changes(expected, found):
        summary = f"the state of {writer.name} changes when snapshots pass it to {other.name} and back:"
        return "\n".join([summary, *list_differences(changes, "before", "after")]), None
    if len({expected.digest, passed.digest, found.digest} - {None}) > 1:
        return f"state_digest() changes when snapshots pass the state between {writer.name} and {other.name}.", None
    return None


def _changes(expected: _Restored, found: _Restored) -> dict[str, Difference]:
    """Compare like `saved_differences`, whose instances would not run in the build's simulated process."""
    if expected.state == found.state:
        return {}
    attributes = state_differences(expected.attributes, found.attributes)
    return byte_differences(expected.state, found.state) | attributes if expected.is_canonical else attributes


def _restore_own(template: Template, snapshot: SnapshotData) -> _Restored:
    """Restore a build's own snapshot, or raise `NotIsolated`.

    If this fails, the other build is not to blame: the clone may lack something that `main` sets up later.
    """
    try:
        return _restore(template, snapshot)
    except Exception as error:
        raise NotIsolated(f"a clone of {template.name} cannot restore its own snapshot: {error!r}") from error


def _restore(template: Template, snapshot: SnapshotData) -> _Restored:
    with template.instance() as machine:
        restore_at_once(machine, snapshot if isinstance(snapshot, bytes) else iter(snapshot))
        taken = take_snapshot(machine)
        state = SavedState.of(machine)
        is_canonical = state.is_comparable or (has_folder(machine) and taken == snapshot)
        attributes = {} if has_folder(machine) else freeze_large_state(machine)
        return _Restored(taken, state_digest_of(machine), state, is_canonical, attributes)
