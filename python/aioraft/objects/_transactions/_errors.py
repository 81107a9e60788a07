"""`TransactionErrors`: builds the errors of a transaction, which must state accurately what was written."""

from __future__ import annotations

from ..._binding._errors import (
    KeyReusedError,
    NotCommittedError,
    Outcome,
    ProposalTimeoutError,
    ProposalTooLargeError,
    UnreadableValueError,
    exception_for_log,
)
from ..._binding._runtime._deadline import Deadline


class TransactionErrors:
    """All attempts at one transaction share one instance."""

    def __init__(self, deadline: Deadline) -> None:
        self._deadline = deadline

    def failed_step(self, cause: BaseException) -> KeyReusedError | NotCommittedError | UnreadableValueError:
        """Return the error for a transaction one of whose commands has raised `cause` in a dry run."""
        if isinstance(cause, KeyReusedError):  # the ID of a job is reused, and not the transaction's own key
            cause.outcome = Outcome.NOT_COMMITTED
            return cause
        if isinstance(cause, NotCommittedError | UnreadableValueError):
            return cause
        error = NotCommittedError(
            f"a command of the transaction raised {exception_for_log(cause)}; nothing was written"
        )
        error.__cause__ = cause
        return error

    def too_large(self, what: str, remedy: str) -> ProposalTooLargeError:
        return ProposalTooLargeError(f"the transaction has {what}: split it, or {remedy}; nothing was sent")

    def raise_if_expired(self) -> None:
        """Raise `ProposalTimeoutError` if the function has used up the transaction's time."""
        self.raise_if_begun_too_late(self._deadline.seconds())

    def raise_if_begun_too_late(self, left_s: float | None) -> None:
        """A request has timed out, and had `left_s` when it began. Blame the function if that was no time at all.

        The request's own error would name a timeout of 0, which the user has not given.
        """
        if left_s == 0 and self._deadline.timeout:
            raise ProposalTimeoutError(
                f"the transaction did not finish within {self._deadline.timeout:g} s; nothing was written: make its "
                "function finish sooner, or raise the timeout"
            ) from None
