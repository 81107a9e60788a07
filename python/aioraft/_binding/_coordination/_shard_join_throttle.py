"""Lets a process join a share (`Node.share`) only once the previous newcomer is known to be alive, or has expired (rule
L8).

A dead member keeps its part of the shards until its `ttl` ends. So a process that crashes every second could hold ten
parts. Therefore each newcomer holds a presence under "joining:NAME", and waits until there is no older one. A live
newcomer releases that presence as soon as it sees a later one; that of a dead one must expire.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable

from .._errors import RaftError
from .._log._claims import JOINING, Tokens
from .._log._log import Log
from .._runtime._tasks import start_task
from ._presence import announce


@contextlib.asynccontextmanager
async def joining(log: Log, share: str, ttl: float) -> AsyncGenerator[None, None]:
    """Wait, for about `ttl` at most, until no earlier newcomer is present. The body then joins the share."""
    claim, is_over = await announce(log, JOINING, share, "", ttl)

    async def wait_for(condition: Callable[[Tokens], bool]) -> None:
        """Wait until the fencing tokens of the present newcomers meet `condition`. A later newcomer has a
        higher token.
        """
        tokens = None
        while tokens is None or not condition(tokens):
            tokens = tuple(token for _, token in await log.wait_holders(f"{JOINING}:{share}", tokens))

    async def answer_later_ones() -> None:
        """Release this process's presence when a later newcomer appears, which shows it that this process is alive."""
        with contextlib.suppress(RaftError):  # the body meets the same error
            await wait_for(lambda tokens: max(tokens, default=0) > claim.token)
        is_over.set()

    answering = start_task(answer_later_ones())
    leaving = start_task(is_over.wait())
    leaving.add_done_callback(lambda _: (answering.cancel(), claim.claims.drop(claim)))
    try:
        await wait_for(lambda tokens: min(tokens, default=claim.token) >= claim.token)
        # No presence is needed after `ttl`: processes that live this long leave only one dead member at a time.
        asyncio.get_running_loop().call_later(ttl, is_over.set)
        yield
    finally:
        is_over.set()
        await asyncio.wait([answering, leaving])
