"""The cluster's backoff after a slow migration has failed.

Each attempt delays all writes, and a bad release often restarts in a loop, so the backoff is stored in the database. A
caller writes it, because each node measures another duration.
"""

from __future__ import annotations

import contextlib
from typing import Any, Final

from ..._binding._cluster._calls import Calls
from ..._binding._errors import ProposalError
from ..._binding._runtime import runtime
from ._errors import SQLError
from ._format import decode_answer
from ._requests import RequestBuilder

_SLOW_S: Final = 0.25
"""A migration that fails sooner gets no backoff in the database."""
_BACKOFF_PER_DURATION: Final = 10
"""The backoff is this many times as long as the failed attempt."""

_READ: Final = "SELECT error FROM aioraft_migration_backoff WHERE command = ? AND until_s > ?"
_STORE: Final = """
    INSERT INTO aioraft_migration_backoff VALUES (?, ?, ?)
    ON CONFLICT (command) DO UPDATE SET until_s = max(until_s, excluded.until_s), error = excluded.error
"""


async def read_backoff(node: Calls[Any], command_digest: str) -> str | None:
    """Return the error of the last attempt if the next one must wait.

    `command_digest` identifies the migration's SQL, so an edited migration has no backoff.
    """
    request = RequestBuilder(is_write=False).add(_READ, [(command_digest, runtime.wall_ns() / 1e9)])
    [found] = decode_answer(await node.query(request.encode(), timeout=None))
    return str(found.rows[0][0]) if found.rows else None


async def store_backoff(node: Calls[Any], command_digest: str, failure: SQLError) -> None:
    """Make all processes delay their next attempt at this migration, if the failed one was slow."""
    if failure.duration_s < _SLOW_S:
        return
    until_s = failure.began_s + (1 + _BACKOFF_PER_DURATION) * failure.duration_s
    request = RequestBuilder(is_write=True).add(_STORE, [(command_digest, until_s, failure.text)])
    with contextlib.suppress(ProposalError):  # the migration's own error matters more
        await node.propose(request.encode(), timeout=None)
