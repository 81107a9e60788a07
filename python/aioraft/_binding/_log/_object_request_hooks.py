"""`Backend`: the steps of `Log.send` that the objects layer provides for the requests of replicated objects.

The binding never looks into such a request. The back end encodes it, reserves memory for it, and decodes its result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from .._errors import ApplyError
from .._runtime._deadline import Deadline
from ._proposal import Proposal

if TYPE_CHECKING:
    from .._objects_layer import ObjectRequest, Replicated

HostResult: TypeAlias = tuple[int, bytes]
"""What a host sends for a request of replicated objects: the index of its entry, and the encoded result."""


class Backend(Protocol):
    """Connects replicated objects to one `Route`. Each route has its own back end, which ends with that route."""

    @property
    def objects(self) -> Mapping[str, Replicated]:
        """The replicated objects by name, as `Calls.objects` returns them."""
        ...

    def unfinished_calls(self) -> set[asyncio.Task[None]]:
        """Return the calls that continue although their callers were cancelled. A closing node waits for them."""
        ...

    # The steps of `Log.send`, in their order

    def pin(self, request: ObjectRequest) -> ObjectRequest:
        """Return a request whose later encodings have the present values of its arguments."""
        ...

    def encode(self, request: ObjectRequest) -> Proposal | None:
        """Encode a request without waiting. Return None if only `negotiate` can encode it."""
        ...

    async def negotiate(self, request: ObjectRequest, declined: bytes | None, deadline: Deadline) -> Proposal:
        """Wait until all serving members can apply a request in some version, and encode it in that version.

        `declined` is the data of the request's previous proposal, if the host has declined one.
        """
        ...

    def subjects_of(self, request: ObjectRequest) -> Mapping[str | None, Replicated]:
        """Return the objects that a request writes to, by name. It waits for new subscriptions to these objects."""
        ...

    async def reserve_memory(self, proposal: Proposal, deadline: Deadline) -> int:
        """Wait until all voters have memory for a proposal, and return its `memory_bytes`."""
        ...

    def decode(self, proposal: Proposal, result: HostResult) -> Any:
        """Return the result that a host has sent for a proposal, with the type that its command declares."""
        ...

    def complete_error(self, proposal: Proposal, error: ApplyError) -> None:
        """Give the cause of `error`, which the command of a proposal has raised, the class that it declares."""
        ...
