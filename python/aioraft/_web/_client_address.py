"""Where a request for the admin application comes from."""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from .._binding._config import is_loopback
from ._messages import Request

_PROXY_HEADERS: Final = ("forwarded", "x-forwarded-", "x-real-ip", "via")


def is_local(request: Request) -> bool:
    """Whether it was made on this machine. Another host name reveals a proxy, or a foreign page (DNS rebinding)."""
    host = re.sub(r":\d+$", "", request.headers.get("host", "")).strip("[]")
    return is_loopback(request.peer) and (host == "localhost" or is_loopback(host)) and not _is_forwarded(request)


def may_be_stranger(request: Request) -> bool:
    try:
        return _is_forwarded(request) or ipaddress.ip_address(request.peer).is_global
    except ValueError:
        return False


def _is_forwarded(request: Request) -> bool:
    return any(name.startswith(_PROXY_HEADERS) for name in request.headers)
