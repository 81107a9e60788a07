"""`joining`: lets a process join a share only if the last one that has joined is alive (rule L8).

A dead member keeps its part of the shards until its `ttl` ends. A process that crashes every second would so hold ten
parts. Therefore a newcomer is present under "joining:NAME" until it sees a later one there, which waits for that.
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
    """Wait, for about `ttl` at most, until the body may join."""
    claim, is_over = await announce(log, JOINING, share, "", ttl)

    async def wait_for(condition: Callable[[Tokens], bool]) -> None:
        tokens = None
        while tokens is None or not condition(tokens):
            tokens = tuple(token for _, token in await log.wait_holders(f"{JOINING}:{share}", tokens))

    async def answer_later_ones() -> None:
        with contextlib.suppress(RaftError):  # the body meets the same error
            await wait_for(lambda tokens: max(tokens, default=0) > claim.token)
        is_over.set()

    answering, leaving = start_task(answer_later_ones()), start_task(is_over.wait())
    leaving.add_done_callback(lambda _: (answering.cancel(), claim.claims.drop(claim)))
    try:
        await wait_for(lambda tokens: min(tokens, default=claim.token) >= claim.token)
        asyncio.get_running_loop().call_later(ttl, is_over.set)  # longer lives leave one dead member at a time
        yield
    finally:
        is_over.set()
        await asyncio.wait([answering, leaving])
