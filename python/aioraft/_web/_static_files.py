"""Serves the dashboard's static files, which are in `page/`."""

from __future__ import annotations

import functools
import html
import importlib.resources
from collections.abc import Iterable
from typing import Final

from ._messages import Answer

_ICONS: Final = ("icon.svg", "icon-bad.svg", "icon-late.svg", "icon-well.svg")
_SCRIPTS: Final = (
    "access",
    "choices",
    "contents",
    "dashboard",
    "format",
    "groups",
    "locks",
    "machine",
    "names",
    "plot",
    "rows",
    "series",
    "streams",
    "tables",
    "verdict",
    "view",
)

FILES: Final = {
    "dashboard.css": "text/css; charset=utf-8",
    **dict.fromkeys(_ICONS, "image/svg+xml"),
    **{f"{name}.js": "text/javascript; charset=utf-8" for name in _SCRIPTS},
}
"""Content types by file name."""

_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'; connect-src 'self'"
)


def answer_page(mount: str, nodes: Iterable[str]) -> Answer:
    """Return the dashboard. It contains the path of this application, which is the same on the other nodes."""
    return _page(200, mount, "open", sorted({_as_source(node) for node in nodes}))


def answer_locked_page(mount: str) -> Answer:
    """Return the dashboard for a stranger, which first asks for the token. Its policy must not name the members."""
    answer = _page(401, mount, "locked", ["http:", "https:"])
    answer.headers["WWW-Authenticate"] = "Bearer"
    return answer


def _page(status: int, mount: str, access: str, sources: list[str]) -> Answer:
    page = _read("dashboard.html").replace(b"{{ access }}", access.encode())
    page = page.replace(b"{{ mount }}", html.escape(mount).encode())
    policy = " ".join([_POLICY, *sources])
    return Answer(status, page, _headers("text/html; charset=utf-8") | {"Content-Security-Policy": policy})


def _as_source(url: str) -> str:
    """Return the source expression with which a Content-Security-Policy permits requests to the origin `url`."""
    # The policy's grammar has no IPv6 addresses, and browsers ignore them. So such an origin can be permitted only
    # by permitting its whole scheme, such as "http:".
    scheme, _, host = url.partition("//")
    return scheme if host.startswith("[") else url


def answer_file(name: str) -> Answer:
    return Answer(200, _read(name), _headers(FILES[name]))


def _headers(content_type: str) -> dict[str, str]:
    # Browsers must ask for the files again each time, because they change with the version of aioraft. They are small.
    return {
        "Content-Type": content_type,
        "Cache-Control": "no-cache",
        "X-Content-Type-Options": "nosniff",
        "Referrer-Policy": "no-referrer",
    }


@functools.cache
def _read(name: str) -> bytes:
    return (importlib.resources.files("aioraft._web") / "page" / name).read_bytes()
