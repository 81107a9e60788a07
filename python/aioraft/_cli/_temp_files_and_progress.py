"""What the commands that read or write data share: temporary files, and progress on a terminal."""

from __future__ import annotations

import contextlib
import os
import signal
import stat
import sys
import threading
import time
from collections.abc import Callable, Generator
from typing import Final

from aioraft._binding._errors import format_bytes
from aioraft._binding._system.signals import DuplicateFilter

from ._command import CommandError, ExitStatus

PIPE: Final = "-"
"""The file name that stands for standard input or standard output."""

_PROGRESS_INTERVAL_S: Final = 1.0


@contextlib.contextmanager
def signals_as_exceptions() -> Generator[None, None, None]:
    """Let Ctrl-C and SIGTERM end the command by an exception, after which temporary files are removed."""
    duplicates = DuplicateFilter()

    def exit_on_signal(number: int, _: object) -> None:
        if duplicates.is_duplicate(number):  # it would interrupt the removal
            return
        raise SystemExit(128 + number)  # the status that a shell reports for a process that this signal has killed

    handlers = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: exit_on_signal}
    if threading.current_thread() is not threading.main_thread():
        handlers = {}
    previous_handlers = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


@contextlib.contextmanager
def temporary_path(command: str) -> Generator[str, None, None]:
    """Yield a path for a file that only this user can read. It is removed at the end, also after Ctrl-C or SIGTERM."""
    import tempfile  # most commands do not need it

    with signals_as_exceptions():
        try:
            # An interrupted download may still write briefly.
            folder = tempfile.TemporaryDirectory(prefix=f"aioraft-{command}-", ignore_cleanup_errors=True)
        except OSError as error:
            raise CommandError(
                f"cannot create a temporary file ({error}): set TMPDIR", ExitStatus.UNREADABLE
            ) from error
        with folder:
            yield os.path.join(folder.name, "backup")


@contextlib.contextmanager
def as_regular_file(file: str) -> Generator[str, None, None]:
    """Yield `file`, or a temporary copy if it is a pipe: a backup is read from its end first."""
    if not is_pipe(file):
        yield file
        return
    if file == PIPE and sys.stdin.isatty():
        raise CommandError("a backup is not read from a terminal: add a pipe, or name a file", ExitStatus.USAGE)
    with temporary_path("backup") as path:
        import shutil  # most commands do not need it

        try:
            with (
                contextlib.nullcontext(sys.stdin.buffer) if file == PIPE else open(file, "rb") as source,
                open(path, "wb") as copy,
                progress(lambda: f"{format_bytes(size_of(path))} read"),
            ):
                shutil.copyfileobj(source, copy)
        except OSError as error:
            raise CommandError(
                f"{display_name(file)} cannot be copied to {path}: {error.strerror}; set TMPDIR to another directory",
                ExitStatus.UNREADABLE,
            ) from error
        yield path


def is_pipe(path: str) -> bool:
    if path == PIPE:
        return True
    try:
        return stat.S_ISFIFO(os.stat(path).st_mode)
    except OSError:  # reading the file reports it
        return False


def display_name(file: str) -> str:
    return "standard input" if file == PIPE else file


def size_of(path: str) -> int:
    """Return the size of a file, or 0 if there is none yet."""
    try:
        return os.stat(path).st_size
    except OSError:
        return 0


@contextlib.contextmanager
def progress(describe: Callable[[], str]) -> Generator[None, None, None]:
    """While the body runs, show the result of `describe` every second, if standard error is a terminal."""
    if not sys.stderr.isatty():
        yield
        return
    is_over, began = threading.Event(), time.monotonic()

    def show() -> None:
        width = 0
        while not is_over.wait(_PROGRESS_INTERVAL_S):
            line = f"{time.monotonic() - began:.0f} s: {describe()}".ljust(width)
            width = len(line)
            sys.stderr.write(f"{line}\r")
            sys.stderr.flush()
        if width:
            sys.stderr.write(f"{' ' * width}\r")
            sys.stderr.flush()

    thread = threading.Thread(target=show, name="aioraft-progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
