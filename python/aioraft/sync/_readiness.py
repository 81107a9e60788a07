"""`why_not_ready`: the check of `/readyz`, for a WSGI application's own view."""

from __future__ import annotations

from typing import Any

from .._web._report import why_not_serving
from ._names import Calls


def why_not_ready(node: Calls[Any]) -> str | None:
    """Return why this process should get no requests, or None if it is ready. Call it in a readiness view.

    It makes the same checks as `/readyz` of `aioraft.aiohttp.admin`, and normally returns within a second. Unlike
    `ready()`, it starts pending SQL migrations, detects a diverged replica, and tolerates a slow SQL write. The reason
    may name members and migrations, so log it rather than send it to an anonymous caller.

    As the first call of a process, it also connects, and raises if that fails.
    """
    reason: str | None = node._run(lambda calls: why_not_serving(calls, node))
    return reason
