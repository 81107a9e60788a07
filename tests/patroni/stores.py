"""Creates aioraft stores as Patroni does: from the section `raft:` of its configuration."""

from __future__ import annotations

import contextlib
import pathlib
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from patroni.dcs import get_dcs

from aioraft._patroni import raft
from tests.support.processes import DEADLINE_S, reserved_addresses

T = TypeVar("T")

sys.modules.setdefault("patroni.dcs.raft", raft)  # as `aioraft-patroni` does


def make_store(name: str, section: dict[str, Any], **general: Any) -> Any:
    """Return the store that Patroni creates for this configuration."""
    return get_dcs({"scope": "shop", "name": name, "ttl": 20, "retry_timeout": 5, "raft": section, **general})


@contextlib.contextmanager
def stores(folder: pathlib.Path, count: int, **general: Any) -> Iterator[list[Any]]:
    """Yield the stores of `count` Patroni members, each with its own node."""
    with reserved_addresses(count) as addresses, contextlib.ExitStack() as stack:
        created = []
        for number, own in addresses.items():
            partners = [address for address in addresses.values() if address != own]
            section = {"data_dir": str(folder), "self_addr": own, "partner_addrs": partners, "password": "secret"}
            created.append(make_store(f"pg-{number}", section, **general))
            stack.callback(created[-1].close)
        for one in created:
            wait_for(one.get_cluster)
        yield created


def wait_for(call: Callable[[], T]) -> T:
    """Call `call` until it raises no `StoreError`, and return its result."""
    deadline = time.monotonic() + 4 * DEADLINE_S
    while True:
        try:
            return call()
        except raft.StoreError:
            assert time.monotonic() < deadline
