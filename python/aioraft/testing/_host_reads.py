"""Intercepts what `apply` reads from its host: its name, its environment, and the working directory with its files.

The process keeps its real directory and environment. Only the application's own calls inside `apply` can get other
results, so other threads, subprocesses, imports, logging, debuggers and coverage see no change.
"""

from __future__ import annotations

import builtins
import contextlib
import dataclasses
import enum
import errno
import io
import os
import platform
import socket
import sys
import traceback
from collections.abc import Callable, Collection, Generator, Sequence
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, cast

from ._application_code import Line, is_application_code, package_name
from ._clocks import module_variables

_WRAPPER_PACKAGES: Final = frozenset(
    {"codecs", "collections", "configparser", "getpass", "ntpath", "os", "pathlib", "posixpath", "socket"}
)
"""The parts of the standard library that read for their caller, and keep nothing, as `os.getenv` and `Path.cwd` do."""

_TOOL_PREFIXES: Final = (
    "importlib.",
    "_frozen_importlib",
    "logging.",
    "bdb.",
    "coverage.",
    "pydev",
    "_pydev",
    "debugpy.",
)
"""The modules that run code during `apply` for their own purposes. What that code reads is never varied."""


class Kind(enum.Enum):
    HOST_NAME = "the host name"
    DIRECTORY = "the working directory"
    FILE = "the file"
    VARIABLE = "the environment variable"


class Source(NamedTuple):
    """Something that may differ between hosts."""

    kind: Kind
    name: str = ""
    """The name of the variable, or the relative path of the file."""

    def __str__(self) -> str:
        return f"{self.kind.value} {self.name}".rstrip()


@dataclasses.dataclass(frozen=True)
class Variation:
    """Another value for one source. None means that the variable or the file does not exist."""

    source: Source
    value: str | None


class _Substitute:
    """Passes each call of `real` to a handler. Like a builtin function, it does not become a method in a class."""

    def __init__(self, real: Callable[..., Any], handler: Callable[..., Any]) -> None:
        self.__wrapped__ = real
        self._handler = handler

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._handler(self.__wrapped__, *args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)


class HostReads:
    """Records what the application reads from its host while one of the functions `apply_callers` runs."""

    def __init__(self, apply_callers: Collection[CodeType], *, discards_writes: bool = False) -> None:
        """With `discards_writes`, the files that `apply` opens for writing stay as they are."""
        self.found: dict[tuple[Source, Line], None] = {}
        """What was read where, in the order of the first reads."""
        self.variation: Variation | None = None
        self._apply_callers = apply_callers
        self._discards_writes = discards_writes
        self._packages: set[str] = set()

    @contextlib.contextmanager
    def installed(self, machines: Sequence[object]) -> Generator[None, None, None]:
        """Replace the functions in their modules, and where the modules of `machines` have imported them by name."""
        modules = list(module_variables(machines))
        self._packages = {package_name(names) for names in modules}
        handlers: list[tuple[object, str, Callable[..., Any]]] = [
            (socket, "gethostname", self._host_name),
            (platform, "node", self._host_name),
            (platform, "uname", self._uname),
            (os, "uname", self._uname),
            (os, "getcwd", self._directory),
            (builtins, "open", self._open),
            (io, "open", self._open),
        ]
        with contextlib.ExitStack() as stack:
            for module, name, handler in handlers:
                if (real := getattr(module, name, None)) is None:  # Windows has no `os.uname`
                    continue
                bindings = [(names, key) for names in modules for key, value in names.items() if value is real]
                for names, key in [(vars(module), name), *bindings]:
                    stack.callback(names.update, {key: real})
                    names[key] = _Substitute(real, handler)
            stack.enter_context(self._intercepting_variables())
            yield

    @contextlib.contextmanager
    def _intercepting_variables(self) -> Generator[None, None, None]:
        """Replace the one method through which `os.getenv` and all reads of `os.environ` go."""
        kind: Any = os._Environ
        real = kind.__getitem__

        def read(environment: object, name: object) -> object:
            variation = self._read(Source(Kind.VARIABLE, name)) if isinstance(name, str) else None
            if variation is None:
                return real(environment, name)
            if variation.value is None:
                raise KeyError(name)
            return variation.value

        kind.__getitem__ = read
        try:
            yield
        finally:
            kind.__getitem__ = real

    def _host_name(self, real: Callable[[], str]) -> str | None:
        variation = self._read(Source(Kind.HOST_NAME))
        return real() if variation is None else variation.value

    def _uname(self, real: Callable[[], Any]) -> Any:
        variation = self._read(Source(Kind.HOST_NAME))
        result = real()
        if variation is None:
            return result
        if isinstance(result, platform.uname_result):
            return result._replace(node=str(variation.value))
        return type(result)((result[0], variation.value, *result[2:]))

    def _directory(self, real: Callable[[], str]) -> str | None:
        variation = self._read(Source(Kind.DIRECTORY))
        return real() if variation is None else variation.value

    def _open(self, real: Callable[..., Any], /, file: Any, *args: Any, **kwargs: Any) -> Any:
        if not isinstance(file, str | os.PathLike):
            return real(file, *args, **kwargs)
        path = os.fsdecode(cast("os.PathLike[str]", file))
        mode = str(args[0] if args else kwargs.get("mode", "r"))
        if set(mode).isdisjoint("wax+"):
            if not os.path.isabs(path) and self._read(Source(Kind.FILE, path)) is not None:
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        elif self._discards_writes and self._reading_line() is not None:
            kwargs.pop("mode", None)
            return real(os.devnull, mode.replace("x", "w"), *args[1:], **kwargs)
        return real(file, *args, **kwargs)

    def _read(self, source: Source) -> Variation | None:
        """Record a read, if the application makes it in `apply`. Return the variation that applies to it."""
        if (line := self._reading_line()) is None:
            return None
        self.found[source, line] = None
        return self.variation if self.variation is not None and self.variation.source == source else None

    def _reading_line(self) -> Line | None:
        """Return the line that has called a substitute, if it is the application's, and runs as a part of `apply`."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_globals is globals():
            frame = frame.f_back
        while frame is not None and package_name(frame.f_globals) in _WRAPPER_PACKAGES:
            frame = frame.f_back
        # A library's reads are left alone, because it may cache them beyond the simulation.
        if frame is None or not is_application_code(frame.f_code.co_filename, frame.f_globals, self._packages):
            return None
        for caller, _ in traceback.walk_stack(frame):
            if caller.f_code in self._apply_callers:
                return Line(frame.f_code.co_filename, frame.f_lineno)
            if f"{package_name(caller.f_globals)}.".startswith(_TOOL_PREFIXES):
                break
        return None
