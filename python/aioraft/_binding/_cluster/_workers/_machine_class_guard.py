"""`MachineClassGuard`: keeps two programs in one folder from sharing the default directory.

A state machine would apply the other one's commands, and replace its snapshot. So the directory records the name of its
class. The module is no part of the name: a script is `__main__` when it runs, and has another name when it is imported.
"""

from __future__ import annotations

import contextlib
import functools
import pathlib
from collections.abc import Callable
from typing import Final

from ..._errors import ConfigError
from ..._system import files

_FILE: Final = "STATE_MACHINE_CLASS"


class MachineClassGuard:
    """Checks and records the state machine class of a default directory, for one worker."""

    def __init__(self, data_dir: str, variable: str) -> None:
        """`variable` is the environment variable that names another directory."""
        self._path = pathlib.Path(data_dir, _FILE)
        self._variable = variable
        self._class: type | None = None
        """The class of this worker's state machine, once it is known."""
        self._has_called_factory = False

    def check_worker(self, make_machine: Callable[[], object], *, has_other_host: bool) -> None:
        """Raise `ConfigError` if a worker with this class or factory belongs to another program.

        `has_other_host` says that a process with different code runs the node. Only then is a factory called to learn
        its class, because it may open files that the node's own instance needs. Otherwise `check_machine` decides.
        """
        if self._class is None:
            self._class = _class_without_call(make_machine)
        if self._class is None and has_other_host and not self._has_called_factory and self._read() is not None:
            self._has_called_factory = True
            with contextlib.suppress(Exception):  # the running node may hold a file that the factory needs
                self._class = type(make_machine())
        self._check()

    def check_machine(self, machine: object) -> None:
        """Raise `ConfigError` if the node must not start with this state machine."""
        self._class = type(machine)
        self._check()

    def record(self) -> None:
        """Store the class, unless the directory has one. If the disk is full, the next start tries again.

        Call this once the node has started, so that a program that cannot read the data does not become its owner.
        """
        with contextlib.suppress(OSError):
            if self._class is not None and not self._path.exists():
                files.replace_durably(self._path, f"{self._class.__name__}\n".encode())

    def _check(self) -> None:
        recorded = self._read()
        if self._class is None or recorded in (None, self._class.__name__):
            return
        raise ConfigError(
            f"the default data directory {self._path.parent} belongs to the state machine {recorded}, and this program "
            f"has {self._class.__name__}: give it a directory of its own, with data_dir= or {self._variable}. If the "
            f"class was only renamed, delete the file {self._path}"
        )

    def _read(self) -> str | None:
        """Return the recorded name; None if there is none, as in a directory of a release before 0.7.0."""
        try:
            return self._path.read_bytes().decode(errors="replace").strip()
        except OSError:
            return None


def _class_without_call(make_machine: object) -> type | None:
    """Return the class whose instances `make_machine` returns; None if it is a function."""
    target = make_machine.func if isinstance(make_machine, functools.partial) else make_machine
    return target if isinstance(target, type) else None
