"""What nodes and clients share when they create and remove groups in the cluster's table."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable

from .... import _core
from ..._errors import (
    AppliedWithoutResultError,
    ConfigError,
    OutcomeUnknownError,
    RaftError,
)


async def remove_group(
    table: _core.Groups,
    kind: str,
    name: str,
    seconds: float | None,
    *,
    force: bool,
    describe_node_failure: Callable[[], str] = lambda: "",
) -> None:
    """Remove a group, and wait until it is gone."""
    advice = (
        f"{kind} {name!r} may still be removed: call remove() again, with force=True if a majority of its replicas is "
        "permanently lost"
    )
    async with outcome_timeout(seconds, lambda: advice + describe_node_failure()):
        removing = table.remove(kind, name, force)
        while True:
            # This error means that the command was applied, but that its result is not known here.
            with contextlib.suppress(AppliedWithoutResultError):
                await removing
                return
            # The removal has begun. A second `remove` could hit a group that was created since.
            removing = table.wait_removed(kind, name)


def check_group_id(group_id: int) -> int:
    """Return `group_id`, a result of `_core.Groups.create`. Raise `ConfigError` for 0, which means too many groups."""
    if group_id == 0:
        raise ConfigError("the cluster has 10,000 groups already: remove some")
    return group_id


@contextlib.asynccontextmanager
async def outcome_timeout(seconds: float | None, explain: Callable[[], str]) -> AsyncGenerator[None]:
    """Raise `OutcomeUnknownError` if the body, which creates or removes a group, takes longer than `seconds`.

    The message ends with the text that `explain` returns: the reason, or what may still happen.
    """
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        # One of aioraft's own timeouts has come from the body, and already states its outcome.
        if isinstance(error, RaftError):
            raise
        raise OutcomeUnknownError(f"there was no response within {seconds:g} s, and {explain()}") from error
