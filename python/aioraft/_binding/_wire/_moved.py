"""`CopyMovedError`: notifies a call that this node's replica of its group has moved, so that it continues elsewhere."""

from __future__ import annotations

from .._errors import FatalError, NotCommittedError, Outcome, OutcomeUnknownError, ProposalError


class CopyMovedError(FatalError):
    """This node's replica of a group has moved to another node, or was replaced. The group itself keeps running.

    The name of this class is sent to other processes, and so keeps the older word for a replica.
    """

    def raise_if_sent(self) -> None:
        """Raise `OutcomeUnknownError` if the proposal may have been sent, so that it must not be retried.

        A replica waits for its proposals before it leaves (rule G8), but not on a node that the others could not reach.
        """
        # `outcome` says what has become of the proposal that was in flight when the replica left.
        if self.outcome is Outcome.UNKNOWN:
            raise self.for_caller() from None

    def for_caller(self) -> ProposalError:
        """Return the error that the application gets for a proposal that is not retried.

        It is a `ProposalError`: this class is a `FatalError`, which would claim that the node has stopped.
        """
        if self.outcome is Outcome.NOT_COMMITTED:
            return NotCommittedError(f"the proposal was not sent, because {self}: propose it again")
        return OutcomeUnknownError(f"the proposal may be applied now, later, or never: {self} meanwhile")
