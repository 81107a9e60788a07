"""Logs the undeclared exceptions of commands and queries that no caller in the node's own process receives.

A client or worker gets a copy of such an exception, which may be all that its own handler shows. So its node logs the
original, and sends the frames along.
"""

from __future__ import annotations

import dataclasses
import logging
import sys
from collections.abc import Hashable, Mapping
from typing import Final

from .._errors import FatalError, MemoryLimitError, NodeClosedError, ReadTimeoutError, UnreadableValueError
from .._runtime import runtime
from .._wire._outcomes import of_error
from .._wire._remote_tracebacks import Origin, application_frames, encode_trailer, format_origin, origin_of

_INTERVAL_S: Final = 60.0
"""How often an exception with one class and one traceback is logged, if clients keep causing it."""

_ORIGINS_MAX: Final = 256
"""How many of these are remembered."""

_NO_BUGS: Final = (FatalError, MemoryLimitError, NodeClosedError, ReadTimeoutError, UnreadableValueError)
"""Errors about the node or its data, which aioraft may raise below a correct query."""

_ADVICE: Final = "If this exception is meant to reject the %s, declare its class with raises=, and it is not logged"

_log: Final = logging.getLogger("aioraft.apply")


def log_apply_error(error: BaseException, index: int, suffix: str = "") -> None:
    """Log that `apply` has raised an undeclared exception for the entry at `index`. The driver calls this by name."""
    extra = {"aioraft": {"index": index}}
    if (summary := _sql_summary(error)) is not None:
        message = (
            "the SQL of the entry at index %d has failed (%s), and has changed nothing: `aioraft log --sql` shows it%s"
        )
        _log.error(message, index, summary, suffix, extra=extra)
    else:
        message = f"apply raised for the entry at index %d; the entry counts as applied. {_ADVICE}%s"
        _log_with_traceback(error, message, (index, "command", suffix), extra)


def _log_with_traceback(
    error: BaseException, message: str, arguments: tuple[object, ...], extra: Mapping[str, object] | None = None
) -> None:
    """Log an error with its traceback. That of an `sqlite3.Error` lacks its text, which may quote a parameter."""
    if isinstance(error, getattr(sys.modules.get("sqlite3"), "Error", ())):
        code = getattr(error, "sqlite_errorname", "no error code")
        _log.error(f"{message}\n%s (%s)", *arguments, format_origin(origin_of(error)), code, extra=extra)
    else:
        # A tuple, because `logging` would skip an exception that is false, such as an empty collection of errors.
        _log.error(message, *arguments, exc_info=(type(error), error, error.__traceback__), extra=extra)


def _sql_summary(error: BaseException) -> str | None:
    """Return what to log instead of a `Database`'s error, whose text may quote a parameter. Otherwise None."""
    summarize = getattr(type(error), "_aioraft_log_summary", None)
    return None if summarize is None else str(summarize(error))


class QueryBug(Exception):
    """Wraps a query's exception on its way to `ClientExceptionLog`, which does not know what the query declares."""

    def __init__(self, what: str, error: Exception) -> None:
        super().__init__(what, error)
        self.what = what
        self.error = error


def wrap_if_bug(error: Exception, what: str, declared: tuple[type[Exception], ...]) -> Exception:
    """Return a `QueryBug` for an exception of the query `what`, or the exception itself if it is an ordinary one."""
    is_ordinary = (
        isinstance(error, (declared, _NO_BUGS)) or _sql_summary(error) is not None or not application_frames(error)
    )
    return error if is_ordinary else QueryBug(what, error)


def raise_if_bug(error: Exception, what: str, declared: tuple[type[Exception], ...]) -> None:
    """Raise the result of `wrap_if_bug`, if that is a `QueryBug`."""
    if (wrapped := wrap_if_bug(error, what, declared)) is not error:
        raise wrapped from error


@dataclasses.dataclass(slots=True)
class _Repeats:
    """The exceptions with one class and one traceback."""

    logged_at: float
    unlogged: int = 0


class ClientExceptionLog:
    """Logs the undeclared exceptions that a node sends to clients, at a limited rate. All its replicas share one."""

    def __init__(self) -> None:
        self._origins: dict[Hashable, _Repeats] = {}

    def on_command_error(self, error: BaseException, index: int) -> bytes:
        """Log the exception of a client's command, and return the trailer for its answer. The driver calls this."""
        origin = origin_of(error)
        if (suffix := self._take_turn(error, origin)) is not None:
            log_apply_error(error, index, suffix)
        return encode_trailer(error, origin)

    def encode_query_error(self, error: Exception) -> bytes:
        """Return the outcome for the exception of a client's query. A `QueryBug` is logged, and gets its frames."""
        if not isinstance(error, QueryBug):
            return of_error(error)
        origin = origin_of(error.error)
        if (suffix := self._take_turn(error.error, origin)) is not None:
            message = f"%s raised for a client or worker. {_ADVICE}%s"
            _log_with_traceback(error.error, message, (error.what, "query", suffix))
        return of_error(error.error) + encode_trailer(error.error, origin)

    def _take_turn(self, error: BaseException, origin: Origin) -> str | None:
        """Return the end of the log message for `error`, or None if one like it was logged recently."""
        # A set, so that the depth of a recursion does not count.
        key = origin.class_name, _sql_summary(error), frozenset(origin.frames)
        now = runtime.monotonic()
        repeats = self._origins.get(key)
        if repeats is not None and now < repeats.logged_at + _INTERVAL_S:
            repeats.unlogged += 1
            return None
        if repeats is None and len(self._origins) >= _ORIGINS_MAX:
            oldest = min(self._origins, key=lambda other: self._origins[other].logged_at)
            if now < self._origins[oldest].logged_at + _INTERVAL_S:
                return None
            del self._origins[oldest]
        self._origins[key] = _Repeats(now)
        if repeats is None or not repeats.unlogged:
            return ""
        return f" ({repeats.unlogged} more like it were not logged)"
