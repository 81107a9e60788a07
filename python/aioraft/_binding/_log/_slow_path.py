"""`SlowPath`: everything that a request may have to wait for before `Log.send` can submit it. Most never wait."""

from __future__ import annotations

from ..._core import ProposalOptions
from .._runtime._deadline import Deadline
from ._backpressure import wait_for_capacity
from ._proposal import PlainCommand, Proposal, Request
from ._route import Route
from ._subscription_start import PENDING_STARTS, SubscribedLog


class SlowPath:
    """The waits of one request on one route. They share the request's deadline."""

    def __init__(self, log: SubscribedLog, route: Route, request: Request, deadline: Deadline) -> None:
        self._log = log
        self.route = route
        self._request = request
        self.deadline = deadline
        self.key = request.key if type(request) is PlainCommand else None
        """The idempotency key of a state machine's command."""

    async def wait_until_ready(self, proposal: Proposal | None) -> Proposal:
        """Return the request's proposal when it may be submitted, which the caller must do before its next await.

        `proposal` is the result of encoding the request without waiting, if there is one.
        """
        driver = self.route.started_driver()
        if proposal is None:
            proposal = await self._negotiate(declined=None)
        elif proposal.is_declined:
            proposal = await self._negotiate(declined=bytes(proposal.data))

        # Other proposals may take the memory during the next two waits, so it is reserved again after them.
        if PENDING_STARTS and self._log.held_writes.must_wait(self._log, self._request):
            await self._log.held_writes.wait(self._log, self._request, self.deadline)
            proposal.memory_bytes = None
        if driver.full:
            await wait_for_capacity(driver, self.deadline)
            proposal.memory_bytes = None

        if proposal.memory_bytes is None:
            proposal.memory_bytes = await self._reserve_memory(proposal)
        return proposal

    async def _negotiate(self, declined: bytes | None) -> Proposal:
        """Encode a request that depends on the cluster: on the lifetime of keys, or on the members' versions."""
        request = self._request
        # The objects layer waits until all members can apply the request in some version, and encodes it in that one.
        if type(request) is not PlainCommand:
            return await self.route.required_backend().negotiate(request, declined, self.deadline)
        key = None if request.key is None else request.key.encode(await self.route.key_lifetime(self.deadline))
        return Proposal(request, request.data, ProposalOptions(key=key, encode_result=request.has_typed_result))

    async def _reserve_memory(self, proposal: Proposal) -> int:
        """Wait until all voters have memory for a proposal, and return how many bytes it counts for."""
        if type(self._request) is PlainCommand:
            return 0  # how much a state machine keeps of a command is unknown
        return await self.route.required_backend().reserve_memory(proposal, self.deadline)
