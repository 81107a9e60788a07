"""Decides which web pages may read the responses of the admin application.

The dashboard of one node also reads from the other nodes, so that it continues when its own node is gone. A browser
permits this only if the other nodes agree (CORS). They allow the origins that the members have as "http" and
"admin" in their metadata, and those that the application passes as `origins`. Other pages in the same browser can
read nothing.
"""

from __future__ import annotations

import ipaddress
import re
import urllib.parse
from typing import Any, Final

from .._binding._cluster._calls import Calls
from .._binding._errors import RaftError
from ._messages import Answer

_ORIGIN: Final = re.compile(r"https?://[a-z0-9._-]+(:\d+)?|https?://\[[0-9a-f:.]+\](:\d+)?")
_IPV6: Final = re.compile(r"^\[(.*)\]")
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}


def origin(url: str) -> str | None:
    """Return the origin of an HTTP URL (scheme, host and port) as browsers write it, or None for other text."""
    try:
        parts = urllib.parse.urlsplit(url.lower())
        host = parts.netloc.rpartition("@")[2].removesuffix(_DEFAULT_PORTS.get(parts.scheme, " "))
        host = _IPV6.sub(lambda found: f"[{ipaddress.IPv6Address(found[1]).compressed}]", host)
    except ValueError:
        return None
    found = f"{parts.scheme}://{host}"
    return found if _ORIGIN.fullmatch(found) else None


def member_urls(node: Calls[Any]) -> dict[int, str]:
    """Return the HTTP addresses in the members' metadata, by the members' ids, without a slash at the end."""
    urls = {number: metadata.get("http", "").rstrip("/") for number, metadata in _metadata(node).items()}
    return {number: url for number, url in urls.items() if origin(url)}


def member_origins(node: Calls[Any]) -> set[str]:
    urls = (metadata.get(key, "") for metadata in _metadata(node).values() for key in ("http", "admin"))
    return {found for url in urls if (found := origin(url))}


def is_allowed_origin(node: Calls[Any], request_origin: str, extra_origins: frozenset[str]) -> bool:
    """Whether the origin `request_origin` belongs to the cluster, or is one of `extra_origins`."""
    known = member_origins(node) | extra_origins
    # A page that was opened at localhost counts as the one at 127.0.0.1 or [::1].
    return any(
        request_origin.replace("//localhost", local, 1) in known for local in ("//localhost", "//127.0.0.1", "//[::1]")
    )


def answer_preflight(allowed_origin: str) -> Answer:
    """Allow the pages of an origin to send the token."""
    headers = {
        "Access-Control-Allow-Origin": allowed_origin,
        "Access-Control-Allow-Headers": "Authorization",
        "Access-Control-Max-Age": "600",
        "Vary": "Origin",
    }
    return Answer(200, b"", headers)


def _metadata(node: Calls[Any]) -> dict[int, dict[str, str]]:
    try:
        status = node.status()
    except RaftError:  # it is not started
        return {}
    return {status.id: status.metadata} | {peer.id: peer.metadata for peer in status.peers}
