"""Restores a backup into a state machine and replays its commands, without a node, for debugging and tests."""

from __future__ import annotations

import dataclasses
import io
import itertools
import os
from collections.abc import Iterator
from typing import Any, Generic, Self, TypeVar, cast

from ... import _core
from ..._core import Entry, copy_result
from .. import _objects_layer
from .._errors import ConfigError, FatalError, exception_for_log, safe_repr
from .._paths import expand_path
from .._replica._snapshots import OBJECTS_MAGIC
from .._state_machine import (
    StateMachine,
    call_upgrade,
    claim,
    has_batch,
    has_folder,
    has_snapshot,
    read_durable_applied,
    restore_at_once,
)
from .._wire._entries import APPLICATION, UPGRADE
from ._state_machine_folder import StateFolder, open_temporary_folder

R = TypeVar("R")


@dataclasses.dataclass(frozen=True, slots=True)
class ReplayedEntry(Generic[R]):
    """A command from a point-in-time backup, and the outcome of applying it."""

    entry: Entry
    """The entry that was passed to `apply`."""
    result: R | None
    """The return value of `apply`; None if it raised. It is copied, as for `Node.propose`."""
    error: Exception | None
    """The exception that `apply` raised, which the proposer received as the `__cause__` of an `ApplyError`."""


class BackupReplay(Iterator[ReplayedEntry[R]]):
    """The iterator returned by `replay_backup`. Each step of the iteration applies one command."""

    def __init__(self, machine: StateMachine[R], entries: Iterator[Entry], folder: StateFolder | None) -> None:
        """Private: see `replay_backup`."""
        self._machine = machine
        self._entries = entries
        self._folder = folder

    def __next__(self) -> ReplayedEntry[R]:
        """Apply the next command, and any version upgrade before it, and return the command's outcome.

        Raises the errors that would stop a node: a fault in `apply`, and `FatalError` if an upgrade fails.
        """
        for entry in self._entries:
            if entry.kind == APPLICATION:
                return self._apply(entry)
            if entry.kind == UPGRADE:
                self._upgrade(entry)
        raise StopIteration

    def _apply(self, entry: Entry) -> ReplayedEntry[R]:
        """Apply one command, and return its result or its exception. An exception that would stop a node is raised
        instead.
        """
        machine = self._machine
        if has_batch(machine):
            (outcome,) = machine.apply_batch([entry])
            error = outcome if isinstance(outcome, Exception) else None
        else:
            try:
                outcome = machine.apply(entry)
                error = None
            except Exception as raised:
                outcome = error = raised
        if error is None:
            return ReplayedEntry(entry, cast("R", copy_result(outcome)), None)
        # The base class's rule applies, even if the subclass has a method of this name for another purpose.
        if StateMachine[R].is_fault(machine, error, None if self._folder is None else self._folder.path):
            raise error
        return ReplayedEntry(entry, None, error)

    def _upgrade(self, entry: Entry) -> None:
        """Run the version upgrade in `entry`. A backup has only upgrades that succeeded, so a failure raises
        `FatalError`.
        """
        if entry.version > self._machine._aioraft_version:
            raise FatalError(f"at entry {entry.index} {_describe_older_build(self._machine, entry.version)}")
        try:
            call_upgrade(self._machine, entry)
        except Exception as error:
            raise FatalError(
                f"upgrade({entry.version}) raised {exception_for_log(error)} at entry {entry.index}, where it "
                "succeeded in the cluster: see the cause"
            ) from error

    def close(self) -> None:
        """Close the backup, and delete the state machine's temporary directory, if it has one."""
        self._entries = iter(())
        if self._folder is not None:
            self._folder.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def replay_backup(
    path: str | os.PathLike[str], machine: StateMachine[R], *, group: str | None = None
) -> BackupReplay[R]:
    """Restore a backup into `machine`, a new instance, without a node or the network.

    ```python
    stock = Stock()
    for replayed in aioraft.replay_backup("before.backup", stock):
        print(replayed.entry.data, replayed.result, replayed.error)
    print(stock.items)
    ```

    For a plain backup, `machine` holds the backed-up state when the call returns. For a point-in-time backup, it holds
    the state of the base backup; iterating then applies each later command, and calls `upgrade` at each version
    upgrade. Any replicated objects in the backup are skipped. `group` selects a group as "kind/name"; the default is
    the main log.

    It never touches a live database. A state machine with `folder=True` gets a temporary directory, which lasts until
    the result's `close()`, the end of its `with` block, or the end of the state machine's lifetime.

    Raises `ConfigError` if `machine` was used before, has no `restore`, has a `durable_applied()` that is not None, or
    does not support the backup's version, and if the backup does not contain the group. Raises `RaftError` if the file
    cannot be read, and propagates exceptions from `restore`.
    """
    kind, _, name = ("" if group is None else group).partition("/")
    if group is not None and not name:
        raise ConfigError(f'group = {safe_repr(group)}: it must be "kind/name", such as "rooms/lobby"')
    state, is_chunked, version, tail = _core.open_backup(
        expand_path("path", os.fspath(path)), None if group is None else (kind, name)
    )
    # As for a node, the instance must be a valid state machine that was never used before.
    claim(machine)
    if _objects_layer.is_loaded() and isinstance(machine, _objects_layer.Objects):
        raise ConfigError("replay_backup takes your own state machine: read objects with `aioraft export --from`")
    if version > machine._aioraft_version:
        raise ConfigError(f"before this backup, {_describe_older_build(machine, version)}")
    folder = open_temporary_folder(machine) if has_folder(machine) else None
    replay = BackupReplay(machine, iter(()) if tail is None else tail, folder)
    try:
        if (position := read_durable_applied(machine)) is not None:
            raise ConfigError(
                f"{type(machine).__name__}.durable_applied() is {position}, so its database may belong to a node, and "
                "the backup would overwrite it: give it a new, empty one"
            )
        if state is not None:
            _restore(machine, state, is_chunked=is_chunked)
    except BaseException:
        replay.close()
        raise
    if folder is not None:
        folder.release.atexit = True  # a script need not close it
    return replay


def _describe_older_build(machine: StateMachine[Any], version: int) -> str:
    """Return the error text for a state machine whose class is older than the `version` that the backup needs."""
    known = f"{type(machine).__name__} knows only version {machine._aioraft_version}"
    return f"the state machine was upgraded to version {version}, and {known}: use a build whose class has that version"


def _restore(machine: StateMachine[Any], chunks: Iterator[bytes], *, is_chunked: bool) -> None:
    """Pass the snapshot in a backup to `machine.restore`, skipping any replicated objects in it.

    `is_chunked` says that `snapshot()` returned chunks. Otherwise `chunks` are parts of one value, and are joined.
    """
    if not has_snapshot(machine):
        raise ConfigError(
            f"{type(machine).__name__} has no snapshot() and restore(), so a backup cannot be restored into it"
        )
    first = list(itertools.islice(chunks, 1))
    # On a node with replicated objects, a snapshot begins with this marker and the objects. The state machine's part
    # follows them, and has its own flag for whether it is chunked.
    if is_chunked and first and first[0].startswith(OBJECTS_MAGIC):
        if (is_single_value := _objects_layer.skip_to_state_machine(chunks)) is None:
            return  # its state machine came later, or never, and has begun with its initial state
        first = []
        is_chunked = not is_single_value
    if is_chunked:
        restore_at_once(machine, itertools.chain(first, chunks))
        return
    value = io.BytesIO()
    value.writelines(itertools.chain(first, chunks))
    restore_at_once(machine, value.getvalue())
