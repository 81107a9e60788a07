"""Creates and locks the folder in which a state machine with `folder=True` keeps its database (rule D6)."""

from __future__ import annotations

import asyncio
import logging
import os
import pathlib
import shutil
import sys
import tempfile
import weakref
from typing import Any, Final

from ..._core import leak
from .._errors import ConfigError, FatalError, RaftError, exception_for_log
from .._runtime import runtime
from .._state_machine import StateMachine, has_database
from .._system import files
from ._inherited_databases import INHERITED_DATABASE, has_inherited_database

FOLDER_NAME: Final = "state-machine"

_LOCK_NAME: Final = "state-machine.lock"
"""The node's own lock comes too late: the driver takes it, and needs the position in the database for its start."""

_LOCK_ATTEMPTS: Final = 20
_LOCK_RETRY_S: Final = 0.05
"""The time between attempts. A node that stops by itself notifies its callers a moment before it unlocks the folder."""

_log: Final = logging.getLogger("aioraft.node")

_folders: Final[weakref.WeakSet[StateFolder]] = weakref.WeakSet()
"""The folders that this process has opened."""
_abandoned_databases: Final[set[pathlib.Path]] = set()
"""The folders whose `EmbeddedDatabase` was open at a fork. These are known even if no descriptors could be listed."""


class StateFolder:
    """Only one state machine at a time has the folder, from its `open_folder` until its `close_folder`."""

    def __init__(self, machine: StateMachine[Any], path: pathlib.Path, release: weakref.finalize[..., Any]) -> None:
        """Made by `open_state_folder`. `release` unlocks or deletes the folder, even if the node is never closed."""
        self.machine = machine
        self.path = path
        self.release = release
        self.is_open = True

    def close(self) -> None:
        """Call the state machine's `close_folder`, then unlock or delete the folder. Raises nothing, and may be
        repeated.

        The node calls no other method of its state machine after this.
        """
        if not self.is_open:
            return
        self.is_open = False
        try:
            self.machine.close_folder()
        except Exception as error:
            _log.exception("close_folder() raised %s", exception_for_log(error))
        finally:
            self.release_now()

    def release_now(self) -> None:
        """Unlock or delete the folder.

        A call of the finalizer itself does nothing once `weakref` has run its `atexit` handler. `aioraft.sync` closes
        its nodes in such a handler too, and the next worker must not have to wait for the end of this process.
        """
        if (pending := self.release.detach()) is not None:
            _, function, args, _ = pending
            function(*args)

    def abandon(self) -> None:
        """In a forked child: leave the folder to the parent. Nothing closes its files here, even at exit (rule D10)."""
        self.is_open = False
        leak(self)
        if has_database(self.machine):
            _abandoned_databases.add(self.path.resolve())
            self.machine._aioraft_database().abandon()


def is_any_folder_open() -> bool:
    """Return whether a state machine of this process has its folder open."""
    return any(folder.is_open for folder in _folders)


def is_folder_inherited(data_dir: str) -> bool:
    """Return whether this process must not open the folder in `data_dir`, because of a fork (rule D10)."""
    path = pathlib.Path(data_dir, FOLDER_NAME)
    return has_inherited_database(path) or any(path.resolve() == other for other in _abandoned_databases)


def _abandon_folders() -> None:
    """In a forked child: abandon all open folders."""
    for folder in list(_folders):
        if folder.is_open:
            folder.abandon()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_abandon_folders)


async def open_state_folder(machine: StateMachine[Any], data_dir: str | None) -> StateFolder:
    """Create and lock the folder in `data_dir`, or a temporary one for None, and pass it to `machine.open_folder`.

    Raises `ConfigError` if the folder is in use, inherited or cannot be made, and `FatalError` if `open_folder` raises.
    """
    if data_dir is None:
        return open_temporary_folder(machine)
    if is_folder_inherited(data_dir):
        raise ConfigError(f"data_dir = {data_dir!r}: {INHERITED_DATABASE}")
    path = pathlib.Path(data_dir, FOLDER_NAME)
    lock = await _create_and_lock(data_dir, path)
    return _open(machine, path, weakref.finalize(machine, runtime.close_file, lock))


def open_temporary_folder(machine: StateMachine[Any]) -> StateFolder:
    """Give `machine` a temporary folder, which is deleted on close. Raises `FatalError` if `open_folder` raises."""
    path = pathlib.Path(tempfile.mkdtemp(prefix="aioraft-"))
    return _open(machine, path, weakref.finalize(machine, shutil.rmtree, path, True))


def _open(machine: StateMachine[Any], path: pathlib.Path, release: weakref.finalize[..., Any]) -> StateFolder:
    """Pass `path` to `machine.open_folder`, and return the open folder. If that raises, `release` the
    folder at once.
    """
    release.atexit = False  # a forked child would delete its parent's folder at its own exit
    folder = StateFolder(machine, path, release)
    # This is a hook for simulations, which track the folders of their processes. It does nothing in production.
    runtime.note_state_folder(folder)
    try:
        machine.open_folder(path)
    except BaseException as error:
        folder.release_now()
        if isinstance(error, RaftError) or not isinstance(error, Exception):
            raise
        raise FatalError(f"open_folder raised {exception_for_log(error)} for {path}: see the cause") from error
    _folders.add(folder)
    return folder


async def _create_and_lock(data_dir: str, path: pathlib.Path) -> int:
    """Create the folder `path`, and return the descriptor that holds its lock. Raises `ConfigError` if it
    stays in use.
    """
    try:
        files.create_durably(path.parent)
        files.create_durably(path)
        for _ in range(_LOCK_ATTEMPTS):
            lock = runtime.open_file(str(path.with_name(_LOCK_NAME)), os.O_RDWR | os.O_CREAT, 0o600)
            try:
                runtime.lock_file(lock)
                return lock
            except BlockingIOError:
                runtime.close_file(lock)
            await asyncio.sleep(_LOCK_RETRY_S)
    except OSError as error:
        raise ConfigError(f"data_dir = {data_dir!r}: {error}: use a directory that this user can write to") from error
    raise ConfigError(
        f"data_dir = {data_dir!r} is in use by another node: close that node, or give each node a separate directory"
    )
