"""`Template`: makes scratch instances of an application's state machine, whose constructor only `main` can call."""

from __future__ import annotations

import contextlib
import io
import os
import pathlib
import pickle
import struct
import sys
import tempfile
import threading
import types
from collections.abc import Generator
from typing import Any, Final, NoReturn

import msgspec

from ..._binding._cluster._node import Node
from ..._binding._state_machine import StateMachine, has_folder, is_durable
from ._loop import Loop
from ._machines import Machine, Process
from ._os_patches import on_this_thread

_CODE: Final = (type, types.FunctionType, types.ModuleType)
_CODECS: Final = (
    struct.Struct,
    msgspec.json.Encoder,
    msgspec.json.Decoder,
    msgspec.msgpack.Encoder,
    msgspec.msgpack.Decoder,
)
_LOCK_FACTORIES: Final[dict[type, object]] = {
    type(threading.Lock()): threading.Lock,
    type(threading.RLock()): threading.RLock,
}
_SHARED: Final[tuple[type, ...]] = (*_CODE, *_CODECS, Process, Machine, Loop, Node)
"""What an instance shares with the original. Everything else is cloned."""

_FILE_FUNCTIONS: Final = ("open", "remove", "unlink", "rename", "replace", "mkdir", "rmdir", "truncate")


class NotIsolated(BaseException):
    """Says why no scratch instance can be used. It is no `Exception`, which the application's code might catch."""


class Template:
    """A state machine as it was before its first entry.

    It is pickled: `copy.deepcopy` cannot share values by their type, and would share the target of a callback such as
    `events.append`.
    """

    def __init__(self, machine: StateMachine[Any], process: Process) -> None:
        self.version = machine._aioraft_version
        self.name = f"{type(machine).__name__} (version {self.version})"
        self.obstacle: str | None = None
        """Why it cannot make instances."""
        self._process = process
        self._shared: list[object] = []
        self._pickled = io.BytesIO()
        if is_durable(machine) and not has_folder(machine):
            self.obstacle = f"{self.name} is durable without folder=True, so restore() would overwrite its storage"
            return
        try:
            _Pickler(self._pickled, self._shared).dump(machine)
        except Exception as error:
            self.obstacle = f"{self.name} cannot be cloned: {error}"

    @contextlib.contextmanager
    def instance(self) -> Generator[StateMachine[Any]]:
        """Yield a new instance, with the modules of the original's process. Raises `NotIsolated`."""
        if self.obstacle is not None:
            raise NotIsolated(self.obstacle)
        scheduler = self._process._scheduler
        with contextlib.ExitStack() as stack:
            scheduler.on_enter(self._process.pid)
            stack.callback(scheduler.on_enter, scheduler.current.pid)
            machine: StateMachine[Any] = _Unpickler(self._pickled.getvalue(), self._shared).load()
            if has_folder(machine):
                folder = stack.enter_context(tempfile.TemporaryDirectory(dir=self._process._context.folder))
                machine.open_folder(pathlib.Path(folder))
                stack.callback(machine.close_folder)
            else:
                self._forbid_file_changes(stack)
            yield machine

    def _forbid_file_changes(self, stack: contextlib.ExitStack) -> None:
        """Make file operations raise `NotIsolated`, because a clone has the same paths as the original."""

        def refuse(*_: object, **__: object) -> NoReturn:
            raise NotIsolated(f"{self.name} uses files, and does not have folder=True")

        stack.enter_context(on_this_thread(io, "open", refuse))
        for name in _FILE_FUNCTIONS:
            stack.enter_context(on_this_thread(os, name, refuse))
        if "sqlite3" in sys.modules:
            stack.enter_context(on_this_thread(sys.modules["sqlite3"], "connect", refuse))


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO, shared: list[object]) -> None:
        super().__init__(file)
        self._shared = shared

    def persistent_id(self, obj: object) -> int | None:
        is_sentinel = type(obj) is object
        if not is_sentinel and not issubclass(type(obj), _SHARED):
            return None
        self._shared.append(obj)
        return len(self._shared) - 1

    def reducer_override(self, obj: object) -> Any:
        """A killed process may still hold its locks, so an instance gets new ones."""
        factory = _LOCK_FACTORIES.get(type(obj))
        return NotImplemented if factory is None else (factory, ())


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, shared: list[object]) -> None:
        super().__init__(io.BytesIO(data))
        self._shared = shared

    def persistent_load(self, pid: int) -> object:
        return self._shared[pid]
