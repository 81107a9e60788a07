"""What tells this machine from a clone of it."""

from __future__ import annotations

import contextlib
import pathlib


def hardware_addresses() -> frozenset[str]:
    """Return the MAC addresses of the network cards, without bridges, tunnels and the like. Only Linux lists them."""
    found: set[str] = set()
    for device in pathlib.Path("/sys/class/net").glob("*/device"):
        with contextlib.suppress(OSError):
            found.add(device.with_name("address").read_bytes().decode(errors="replace").strip())
    return frozenset(found)
