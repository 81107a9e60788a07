"""Reads the parameters and the bodies of requests to `aioraft serve`."""

from __future__ import annotations

import math
import re
from typing import Final

from aiohttp import web

from aioraft._binding._memory import check_spare

from ._openapi import INT_MAX, INT_MIN

_FLAGS: Final = {
    **dict.fromkeys(("", "1", "true", "yes", "on"), True),
    **dict.fromkeys(("0", "false", "no", "off"), False),
}
_INT_PATTERN: Final = re.compile(r"-?[0-9]{1,19}")

_BODY_STEP_BYTES: Final = 256 * 1024
"""The free memory is checked each time this much of a body has arrived."""
_BODY_COPIES: Final = 4
"""The memory that a body needs, as a multiple of its size.

It is copied as bytes, as text of up to four bytes a character, and as a command. Some of these exist at once.
"""


def check_parameter_names(request: web.Request, *known: str) -> None:
    """Refuse unknown parameters. If a misspelt `ttl` were ignored, for example, the key would never expire."""
    for name in request.query:
        if name not in known:
            takes = f"only {', '.join(known)}" if known else "no parameters"
            raise web.HTTPBadRequest(text=f"there is no {name}= here: {request.method} takes {takes}")


def bool_parameter(request: web.Request, name: str) -> bool:
    """Return a boolean parameter: `?stale` means true, and a missing one false."""
    given = request.query.get(name)
    if given is None:
        return False
    if given.lower() not in _FLAGS:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be true or false")
    return _FLAGS[given.lower()]


def int_parameter(request: web.Request, name: str, *, minimum: int = INT_MIN, maximum: int = INT_MAX) -> int | None:
    """Return a parameter that is a whole number, or None if it is missing."""
    given = request.query.get(name)
    if given is None:
        return None
    if not _INT_PATTERN.fullmatch(given) or not minimum <= int(given) <= maximum:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be an integer from {minimum} to {maximum}")
    return int(given)


def seconds_parameter(request: web.Request, name: str) -> float | None:
    """Return a parameter that is a number of seconds, or None if it is missing."""
    given = request.query.get(name)
    if given is None:
        return None
    try:
        value = float(given)
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be a positive number of seconds")
    return value


async def read_body(request: web.Request) -> bytes:
    """Read the body as `request.read` does. Raises `MemoryLimitError` if concurrent requests have taken the memory."""
    body, checked_bytes = bytearray(), 0
    async for chunk in request.content.iter_any():
        body += chunk
        if len(body) > request.client_max_size:
            raise web.HTTPRequestEntityTooLarge(request.client_max_size, len(body))
        if len(body) > checked_bytes + _BODY_STEP_BYTES:
            checked_bytes = len(body)
            check_spare(_BODY_COPIES * len(body), "the request", keeps_reserve=True)
    return bytes(body)
