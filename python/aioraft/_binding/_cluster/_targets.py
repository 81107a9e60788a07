"""`Target`: where a request goes if a DNS name stands for several nodes."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

LOOKUP_TIMEOUT_S: Final = 15.0
"""How long a one-time check waits for a name. The system waits 5 seconds for each name server that is down."""


class Target(NamedTuple):
    """One node that an address leads to."""

    address: str
    """The "host:port" that was configured. With TLS, the node's certificate must be for this host."""
    endpoint: str | None = None
    """One of the host's IP addresses, with the port. With None, the first that accepts a connection is used."""

    def __str__(self) -> str:
        return self.address if self.endpoint is None else f"{self.address} at {self.endpoint}"


def endpoints_in(found: Iterable[Any]) -> list[str]:
    """Return the distinct addresses in a result of `socket.getaddrinfo`, as "ip:port"."""
    endpoints: list[str] = []
    for family, *_, (host, port, *ipv6_fields) in found:
        if family == socket.AF_INET6:
            _, scope = ipv6_fields
            ip = host.partition("%")[0]
            endpoints.append(f"[{ip}%{scope}]:{port}" if scope else f"[{ip}]:{port}")
        else:
            endpoints.append(f"{host}:{port}")
    return list(dict.fromkeys(endpoints))
