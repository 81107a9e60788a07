"""Restarts the simulated replicas of a state machine with `folder=True` from their files, after a kill or a power
failure, and checks the state that they find.
"""

from __future__ import annotations

import contextlib
import pathlib
import random
import tempfile
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

from .._binding._state_machine import StateMachine, has_make_durable, read_durable_applied
from .._core import Entry
from ._experiments._saved_state import byte_differences
from ._experiments._states import can_be_compared
from ._findings import Disagreement
from ._replayer import Replayer
from ._replicas import (
    BOOTSTRAP_POSITION,
    AgreementChecker,
    SimulatedReplica,
    upgrade_to_known_version,
)
from ._simulated_folders import SimulatedFolder

R = TypeVar("R")

_BATCHES_PER_COMPACTION: Final = 40

_POSITION_CHECK: Final = "a restart continues at durable_applied"
_DURABILITY_CHECK: Final = "make_durable makes the state durable"


class Disk:
    """The simulated disk of one node."""

    def __init__(self, folder: SimulatedFolder) -> None:
        self.folder = folder
        self.machine: StateMachine[Any] | None = None
        """The state machine that has the folder open."""
        self.compacted_count = 0
        """How many entries were applied at the last `make_durable`. A real node would not have them any more."""
        self.promised: tuple[int, int] | None = None
        """What `durable_applied` returned after the last `make_durable`."""


class Disks(contextlib.ExitStack):
    """The folders in one simulated cluster. Its end closes all state machines, and deletes their files."""

    def __init__(self, factory: Callable[[], StateMachine[Any]], checker: AgreementChecker) -> None:
        super().__init__()
        self._factory = factory
        self._checker = checker
        self._root = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="aioraft-")))
        self._disks: dict[int, Disk] = {}
        self._reference: Replayer | None = None
        self.callback(self._close_nodes)

    def make_machine(self) -> StateMachine[Any]:
        """Return a state machine on an empty folder, which belongs to no node."""
        machine = self._factory()
        machine.open_folder(self._new_folder())
        self.callback(machine.close_folder)
        return machine

    def restart(self, node: int, machine: StateMachine[Any], *, loses_power: bool) -> tuple[Disk, int]:
        """Give `machine` what its predecessor has left. Return its disk, and how many entries its state has."""
        if node not in self._disks:
            self._disks[node] = Disk(SimulatedFolder(self._new_folder(), self._root))
        disk = self._disks[node]
        previous = disk.machine
        disk.machine = None
        if previous is not None:
            disk.folder.crash(previous.close_folder, loses_power=loses_power)
        machine.open_folder(disk.folder.path)
        disk.machine = machine
        stored = read_durable_applied(machine)
        event = f"After {'a power failure' if loses_power else 'a kill'} of node {node}, durable_applied() is {stored}"
        if (stored or (0, 0)) < (disk.promised or (0, 0)):
            raise Disagreement(
                _DURABILITY_CHECK,
                self._entry_before(disk.compacted_count),
                f"{event}, and after the make_durable() that followed this entry it was {disk.promised}. A node would "
                "refuse to start: make_durable must write all applied state to the files, and fsync them.",
            )
        if stored is None and not disk.compacted_count:
            upgrade_to_known_version(machine)
        stored_count = self._count_through(stored, event)
        if previous is not None and (difference := self._difference(machine, stored_count)):
            raise Disagreement(
                _POSITION_CHECK,
                self._entry_before(stored_count),
                f"{event}, so the node resumes after this entry. But the state is\n"
                f"{difference}\n"
                "Store each entry's own index and term in one transaction with its effect.",
            )
        # The entries in between may have had no effect, as when `apply` has raised for them.
        if stored_count < disk.compacted_count and (difference := self._difference(machine, disk.compacted_count)):
            raise Disagreement(
                _DURABILITY_CHECK,
                self._entry_before(disk.compacted_count),
                f"{event}, although make_durable() was called after this entry, which a node may then delete. The "
                "state is\n"
                f"{difference}\n"
                "make_durable() must write all applied state.",
            )
        return disk, stored_count

    def compare_at_end(self, replicas: Iterable[SimulatedReplica[Any]]) -> None:
        """Compare each replica's final state with a replay of the log.

        A large state was compared only after some entries.
        """
        for replica in sorted(replicas, key=lambda replica: replica.position):
            if not replica.is_mid_batch and (difference := self._difference(replica.machine, replica.position)):
                details = f"At the end, the state of {replica.where} is\n{difference}"
                raise Disagreement("replicas agree on the state", self._entry_before(replica.position), details)

    def _count_through(self, position: tuple[int, int] | None, event: str) -> int:
        if position in (None, BOOTSTRAP_POSITION):
            return 0
        for count, record in enumerate(self._checker.log, start=1):
            if (record.entry.index, record.entry.term) == position:
                return count
        details = f"{event}, which is not an entry that it applied: store entry.index and entry.term as they are."
        raise Disagreement(_POSITION_CHECK, None, details)

    def _difference(self, machine: StateMachine[Any], count: int) -> str | None:
        """Compare with a state machine that has applied `count` entries one by one, and has never restarted."""
        if not can_be_compared(machine):
            return None
        if self._reference is None or self._reference.position > count:
            reference = upgrade_to_known_version(self.make_machine())
            self._reference = Replayer(reference, self._checker.log, "a replica that replayed the log")
        self._reference.advance_to(count)
        entry = self._entry_before(count)
        found = self._checker.state_of(machine, entry)
        expected = self._checker.state_of(self._reference.machine, entry)
        for difference in byte_differences(found, expected).values():
            return f"  {difference.one}, and not\n  {difference.other}."
        return None

    def _entry_before(self, count: int) -> Entry | None:
        return self._checker.log[count - 1].entry if count else None

    def _new_folder(self) -> pathlib.Path:
        return pathlib.Path(tempfile.mkdtemp(dir=self._root))

    def _close_nodes(self) -> None:
        for disk in self._disks.values():
            if disk.machine is not None:
                disk.machine.close_folder()


class DurableReplica(SimulatedReplica[R]):
    """A replica that restarts from its files.

    The simulated node delivers its whole log after each start, so this skips the entries that the state already has.
    """

    def continue_on(self, disk: Disk, count: int, rng: random.Random) -> None:
        """Call this before the first entry, with the results of `Disks.restart`."""
        self._disk, self._disk_rng = disk, rng
        self.position = self._to_skip = self._to_ignore = count

    def apply(self, entry: Entry) -> Any:
        if not self._to_skip:
            return super().apply(entry)
        self._to_skip -= 1
        return None

    def apply_batch(self, entries: Sequence[Entry]) -> Sequence[Any]:
        skipped = min(self._to_skip, len(entries))
        self._to_skip -= skipped
        return [*[None] * skipped, *(super().apply_batch(entries[skipped:]) if skipped < len(entries) else ())]

    def settle(self, value: R, error: BaseException | None) -> None:
        if self._to_ignore:
            self._to_ignore -= 1
            return
        super().settle(value, error)
        is_due = not self.is_mid_batch and self._disk_rng.randrange(_BATCHES_PER_COMPACTION) == 0
        if is_due and has_make_durable(self.machine):
            self._compact()

    def _compact(self) -> None:
        if (wait := self.machine.make_durable()) is not None:
            wait()
        self._disk.compacted_count, self._disk.promised = self.position, read_durable_applied(self.machine)
        self._disk.folder.note_durable()
