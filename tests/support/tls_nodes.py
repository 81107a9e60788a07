"""Nodes with mutual TLS, and the reasons that they give when they refuse each other."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Mapping

import aioraft
from tests.support.machines import Adder
from tests.support.processes import reserved_addresses


def config(tls: aioraft.TLS | None) -> aioraft.Config:
    return aioraft.Config(election_timeout=0.3, heartbeat_interval=0.03, close_timeout=1.0, tls=tls)


@contextlib.asynccontextmanager
async def nodes(certificates: Mapping[int, aioraft.TLS | None]) -> AsyncIterator[list[aioraft.Node[int]]]:
    """Run a node for each id, with its TLS settings."""
    with reserved_addresses(len(certificates)) as members:
        async with contextlib.AsyncExitStack() as stack:
            yield [
                await stack.enter_async_context(
                    aioraft.Node(id=number, members=members, data_dir=None, state_machine=Adder(), config=config(tls))
                )
                for number, tls in certificates.items()
            ]


REFUSALS = {
    "plain": ("it does not support TLS", "accepts connections with TLS only"),
    "another CA": ("is not from a CA that is trusted here", "is not from a CA that it trusts"),
    "expired": ("its certificate has expired", "has expired, or is not valid yet"),
    "another name": ("is for 127.0.0.9, and the node is known at 127.0.0.1",) * 2,
    "another role": ("the certificate of node 2 is limited to other roles",) * 2,
}
