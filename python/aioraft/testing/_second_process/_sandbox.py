"""Keeps a second process from changing anything that the test suite uses.

That process imports the application's modules and calls `apply`, without the test's fixtures. This guards against their
ordinary side effects. It is no defense against hostile code, and does not see what a C extension does by itself.
"""

from __future__ import annotations

import builtins
import io
import os
import pathlib
import sys
from collections.abc import Callable
from typing import Any, Final, NoReturn

_PROGRAM_EVENTS: Final = frozenset(
    {"os.exec", "os.fork", "os.kill", "os.posix_spawn", "os.spawn", "os.system", "subprocess.Popen"}
)
_NETWORK_EVENTS: Final = frozenset({"socket.connect", "socket.sendmsg", "socket.sendto"})
_PATH_COUNTS: Final = {
    "os.chmod": 1,
    "os.chown": 1,
    "os.link": 2,
    "os.mkdir": 1,
    "os.remove": 1,
    "os.rename": 2,
    "os.rmdir": 1,
    "os.symlink": 2,
    "os.truncate": 1,
    "os.utime": 1,
    "shutil.rmtree": 1,
    "sqlite3.connect": 1,
}
"""The audit events that may change files, and how many of their first arguments are paths."""

_WRITE_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


class Sandbox:
    """Lets this process write only in one folder."""

    def __init__(self, folder: pathlib.Path, give_up: Callable[[str], NoReturn]) -> None:
        """`give_up` ends the process, with what it was about to do. The application could catch an exception."""
        self._folder = folder.resolve()
        self._give_up = give_up
        self._real_open = builtins.open

    def enter(self) -> None:
        """Restrict the process for the rest of its life."""
        for module in builtins, io:
            module.__dict__["open"] = self._open
        sys.addaudithook(self._audit)

    def _open(self, file: Any, mode: str = "r", *args: Any, **kwargs: Any) -> Any:
        """Discard what is written to other folders, so that a log file is no obstacle."""
        if not set(mode).isdisjoint("wax") and "opener" not in kwargs and self._is_outside(file):
            return self._real_open(os.devnull, mode.replace("x", "w"), *args, **kwargs)
        return self._real_open(file, mode, *args, **kwargs)

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _PROGRAM_EVENTS:
            self._give_up("it would start or signal another program")
        if event in _NETWORK_EVENTS:
            self._give_up("it would use the network")
        for path in _changed_paths(event, arguments):
            if self._is_outside(path):
                self._give_up(f"it would change {os.fsdecode(path)}")

    def _is_outside(self, path: Any) -> bool:
        if isinstance(path, int) or os.fsdecode(path) == os.devnull:
            return False
        return not pathlib.Path(os.path.realpath(os.fsdecode(path))).is_relative_to(self._folder)


def _changed_paths(event: str, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    if event == "open":
        return arguments[:1] if arguments[2] & _WRITE_FLAGS else ()
    if event == "os.mkdir" and os.path.isdir(arguments[0]):
        return ()
    if event in ("os.remove", "os.rmdir") and arguments[1] not in (None, -1):
        return ()  # this is a step of `shutil.rmtree`, which has its own event
    if event == "sqlite3.connect":
        path = os.fsdecode(arguments[0]).removeprefix("file:").partition("?")[0]
        return () if path in ("", ":memory:") else (path,)
    return arguments[: _PATH_COUNTS.get(event, 0)]
