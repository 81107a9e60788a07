"""`refusal_for` turns an error of aioraft that a handler of the web application has not caught into an HTTP answer. The
status gives the outcome of the failed call. 503 means that the call has changed nothing, and a later attempt may
succeed. 504 means that it may have changed something, or may still do so. The text goes to the web application's
clients, so it names no node and no address. Only the error itself, which is logged, names them.
"""

from __future__ import annotations

import dataclasses
import logging
from typing import Final, cast

from .._binding._errors import (
    AppliedWithoutResultError,
    Compacted,
    FatalError,
    JobError,
    KeyReusedError,
    LockLostError,
    LockTimeoutError,
    MembershipError,
    MembershipTimeoutError,
    MemoryLimitError,
    MissedMessagesError,
    NodeClosedError,
    NotCommittedError,
    Outcome,
    OutcomeUnknownError,
    ProposalTooLargeError,
    RaftError,
    ReadTimeoutError,
    SnapshotError,
    SnapshotTimeoutError,
    TransferError,
    TransferTimeoutError,
    UnknownFieldError,
    UpgradeError,
)

RETRY_AFTER_S: Final = 1
"""The value of Retry-After. An election takes about as long."""

_log: Final = logging.getLogger("aioraft.web")

_TRY_AGAIN: Final = "the cluster is temporarily unavailable: try again"
_CHECK_FIRST: Final = "the outcome of this request is not known yet: check before retrying"

STATUSES: Final[tuple[tuple[type[RaftError], int, str], ...]] = (
    (OutcomeUnknownError, 504, _CHECK_FIRST),
    (LockLostError, 504, _CHECK_FIRST),
    (SnapshotTimeoutError, 504, _CHECK_FIRST),
    (TransferTimeoutError, 504, _CHECK_FIRST),
    (ProposalTooLargeError, 413, "this request is larger than the cluster accepts"),
    (MemoryLimitError, 507, "the cluster has no space for this data"),
    (MissedMessagesError, 410, "these messages are no longer stored: read the current state, then subscribe again"),
    (Compacted, 410, "these entries are no longer stored: read the current state, then continue from there"),
    (MembershipTimeoutError, 503, _TRY_AGAIN),
    (AppliedWithoutResultError, 409, "this request was already processed, and its result is unavailable"),
    (KeyReusedError, 422, "this idempotency key belongs to another request, which was already processed"),
    (JobError, 409, "this job has no result: it failed, was cancelled, or is unknown"),
    (SnapshotError, 409, "a snapshot cannot be taken now"),
    (TransferError, 409, "this node cannot transfer leadership now"),
    (MembershipError, 409, "this membership change is not possible now"),
    (LockTimeoutError, 503, "a lock that this request needs is held: try again"),
    (UnknownFieldError, 503, "this version of the application cannot change this data"),
    (UpgradeError, 503, "this request needs a version upgrade or schema migration, which has failed"),
    (NotCommittedError, 503, _TRY_AGAIN),
    (ReadTimeoutError, 503, _TRY_AGAIN),
    (NodeClosedError, 503, _TRY_AGAIN),
    (FatalError, 503, _TRY_AGAIN),
)
"""The status and the text for each error. The first class that matches counts, except that an unknown outcome is always
504. Any other error is a mistake of the application: for that the web server answers 500, and logs the traceback."""


@dataclasses.dataclass(frozen=True, slots=True)
class Refusal:
    """The answer to an error, independent of the web framework."""

    status: int
    text: str
    """One sentence and a newline."""
    headers: dict[str, str]


def _leaf_exceptions(error: BaseException) -> list[BaseException]:
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for it in cast("BaseExceptionGroup[BaseException]", error).exceptions for leaf in _leaf_exceptions(it)]


def describe_unknown_field(error: UnknownFieldError) -> str:
    """Return the error with the very line that ends it. Its own text is an entry's result, and so cannot change."""
    record, _, field = error.field.partition(".")
    if not field or "aioraft.removed(" in str(error):
        return f"UnknownFieldError: {error}"
    return f'UnknownFieldError: {error}. The declaration is aioraft.removed({record}, "{field}")'


def refusal_for(raised: BaseException) -> Refusal | None:
    """Return the answer for an error that no handler has caught, and log the error. None if the web server must handle
    it, as it must if a task group has also raised an error without a status.
    """
    leaves = _leaf_exceptions(raised)
    known = tuple(kind for kind, _, _ in STATUSES)
    errors = [it for it in leaves if isinstance(it, RaftError) and (it._lacks_object or isinstance(it, known))]
    if len(errors) < len(leaves):
        return None
    error = max(errors, key=lambda it: (it._lacks_object, it.outcome is Outcome.UNKNOWN))
    if error._lacks_object:
        _log.error("a request failed with status 500: %s", error, exc_info=error)
        return Refusal(500, "the application uses an object that is missing from objects= of its node or client\n", {})
    found = next((status, text) for kind, status, text in STATUSES if isinstance(error, kind))
    status, text = (504, _CHECK_FIRST) if error.outcome is Outcome.UNKNOWN else found
    if isinstance(error, AppliedWithoutResultError) and error.accepted is False:
        text = "this request was rejected earlier, and the reason is unavailable"
    if isinstance(error, UnknownFieldError):
        # It is no outage: the same request fails until the application is changed. So it gets no Retry-After.
        _log.error(
            "a request failed with status %d, as will all similar requests with these builds: %s",
            status,
            describe_unknown_field(error),
        )
        return Refusal(status, f"{text}\n", {})
    _log.warning("a request failed with status %d: %s: %s", status, type(error).__name__, error)
    return Refusal(status, f"{text}\n", {"Retry-After": str(RETRY_AFTER_S)} if status == 503 else {})
