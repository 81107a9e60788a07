"""`Access`: who may read what from the admin application.

Its pages show the names of locks, groups and objects, which often identify customers. So a request reads them only if
it has the token, or if the application has opened them with `open_to` or `dashboard_port`. Any other request is a
*stranger's*, and gets only the paths that are listed here.
"""

from __future__ import annotations

import dataclasses
import re
from typing import Final

from .._binding._config import is_loopback
from .._binding._errors import ConfigError, safe_repr
from ._messages import Request
from ._static_files import FILES
from ._token import Token

_PROBES: Final = ("healthz", "readyz")
_PROXY_HEADERS: Final = ("forwarded", "x-forwarded-", "x-real-ip", "via")


@dataclasses.dataclass(frozen=True, slots=True)
class Access:
    """The rules for one port."""

    token: Token | None
    open_to: str | None
    has_dashboard_port: bool = False
    """Whether the dashboard is on another port."""

    def __post_init__(self) -> None:
        """Raises `ConfigError`."""
        if self.open_to not in (None, "loopback", "anywhere"):
            raise ConfigError(f"open_to = {safe_repr(self.open_to)}: it must be 'loopback' or 'anywhere'")
        if self.has_dashboard_port and self.open_to is not None:
            raise ConfigError("with dashboard_port=, only this machine can reach the dashboard: omit open_to=")

    def admits(self, request: Request) -> bool:
        """Whether `request` may read everything.

        A proxy on this machine can make every visitor look local, so that counts only with `open_to="loopback"`.
        """
        if self.open_to == "anywhere" or (self.open_to == "loopback" and _is_local(request)):
            return True
        return self.token is not None and self.token.matches(request.headers)

    def is_public(self, path: str) -> bool:
        """Whether a stranger gets an answer at `path`, without any of the application's names."""
        if path in _PROBES:
            return True
        if path == "metrics":
            return self._is_default
        return self.asks_for_token and path in FILES

    @property
    def asks_for_token(self) -> bool:
        """Whether a stranger's browser gets the dashboard's empty page, with a field for the token."""
        return self._is_default and self.token is not None and not self.token.is_placeholder

    @property
    def refusal(self) -> str:
        """How to get in, for a stranger."""
        if self.has_dashboard_port:
            return (
                "only healthz and readyz are served here: open the dashboard_port on the server's machine, or send the "
                "token"
            )
        if self.open_to == "loopback":
            return "open this at 127.0.0.1 on the server's machine, for example through `ssh -L`, or send the token"
        if self.token is not None:
            return self.token.refusal
        return (
            "the dashboard is closed: its operator opens it on a loopback port with admin(node, dashboard_port=9400), "
            "or for those who have a secret with admin(node, token=...)"
        )

    @property
    def _is_default(self) -> bool:
        return self.open_to is None and not self.has_dashboard_port


def _is_local(request: Request) -> bool:
    """Whether the request seems to have been made on this machine.

    Another host name reveals a proxy, or a foreign page (DNS rebinding).
    """
    host = re.sub(r":\d+$", "", request.headers.get("host", "")).strip("[]")
    is_forwarded = any(name.startswith(_PROXY_HEADERS) for name in request.headers)
    return is_loopback(request.peer) and (host == "localhost" or is_loopback(host)) and not is_forwarded
