"""Recognizes a shortage of threads or file descriptors, as during a surge of connections. It usually passes, so work
that has changed nothing waits and runs again.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
from collections.abc import Callable
from typing import Final, TypeVar

T = TypeVar("T")

RETRY_S: Final = 0.05

_DESCRIPTOR_ERRNOS: Final = (errno.EMFILE, errno.ENFILE)
_SQLITE_CANTOPEN: Final = 14
_FEW_DESCRIPTORS: Final = 8
_UNEXPLAINED_RETRIES: Final = 3

_log: Final = logging.getLogger("aioraft.node")


class ThreadShortage(RuntimeError):
    """The operating system has refused to start a thread."""


class DescriptorShortage(BlockingIOError):
    """Work has failed for lack of file descriptors, and can safely run again.

    The Rust side checks for the base class.
    """


class ShortageWarning:
    """Logs once that something waits, however often it is retried."""

    def __init__(self, subject: str) -> None:
        """`subject` names the work that waits, such as "a snapshot"."""
        self._subject = subject
        self._is_logged = False

    def log(self, shortage: ThreadShortage | DescriptorShortage) -> None:
        """Log that the subject waits because of `shortage`, unless that was logged since the last `reset`."""
        if not self._is_logged:
            self._is_logged = True
            _log.warning("%s waits, because %s", self._subject, shortage)

    def reset(self) -> None:
        """Let the next shortage be logged again, because the work has succeeded."""
        self._is_logged = False


def is_out_of_descriptors() -> bool:
    """Whether this process can open only a few more files. SQLite may have closed some since it has failed."""
    with contextlib.ExitStack() as opened:
        try:
            for _ in range(_FEW_DESCRIPTORS):
                opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            return error.errno in _DESCRIPTOR_ERRNOS
    return False


def may_lack_descriptor(raised: BaseException) -> bool:
    """Whether a shortage may have caused this exception. SQLite does not say why it cannot open a file."""
    error: BaseException | None = raised
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if isinstance(error, OSError) and error.errno in _DESCRIPTOR_ERRNOS:
            return True
        code = getattr(error, "sqlite_errorcode", None)
        if isinstance(code, int) and code & 0xFF == _SQLITE_CANTOPEN:
            return True
        error = error.__cause__
    return False


def raise_if_out_of_descriptors(error: Exception) -> None:
    """Raise `DescriptorShortage` if a shortage explains `error`."""
    if may_lack_descriptor(error) and is_out_of_descriptors():
        raise DescriptorShortage(
            "no file descriptor is free: raise the limit on open files (LimitNOFILE, ulimit -n)"
        ) from error


def retry_or_raise(error: Exception, work: Callable[[], T]) -> T:
    """Retry `work`, which has raised `error`, if a lack of file descriptors may have caused that. Return its result.

    Raises `DescriptorShortage` if descriptors are still lacking, and any unrelated error as it is. If descriptors are
    free, another thread may just have closed them, so `work` gets a few more attempts.
    """
    for _ in range(_UNEXPLAINED_RETRIES):
        if not may_lack_descriptor(error):
            break
        raise_if_out_of_descriptors(error)
        try:
            return work()
        except Exception as next_error:
            error = next_error
    raise_if_out_of_descriptors(error)
    raise error


def run_retryable(work: Callable[[], T]) -> T:
    """Call `work`, which must be safe to retry, and return its result. Its errors go to `retry_or_raise`."""
    try:
        return work()
    except Exception as error:
        return retry_or_raise(error, work)


def mentions_shortage(error: Exception) -> bool:
    """Whether the error of a failed start is due to a lack of threads or file descriptors.

    The Rust side reports the system's errors only as text, so that text is searched too.
    """
    if isinstance(error, ThreadShortage) or isinstance(error.__cause__, ThreadShortage):
        return True
    if may_lack_descriptor(error) and is_out_of_descriptors():
        return True
    return any(os.strerror(code) in str(error) for code in (*_DESCRIPTOR_ERRNOS, errno.EAGAIN))
