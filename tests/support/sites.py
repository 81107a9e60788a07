"""Up to six nodes in one process that join by name. The first three are the seeds."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
from collections.abc import AsyncIterator
from typing import Any

import aioraft
from tests.support.machines import Adder
from tests.support.processes import reserved_addresses

CONFIG = aioraft.Config(election_timeout=0.2, heartbeat_interval=0.02, propose_timeout=30, close_timeout=20)


class Site:
    """Starts nodes whose names are their numbers."""

    def __init__(self, addresses: list[str], folder: pathlib.Path) -> None:
        self.addresses, self.folder = addresses, folder
        self.nodes: list[aioraft.Node[int]] = []

    def settings(self, number: int) -> dict[str, Any]:
        place = {"name": str(number), "seeds": self.addresses[:3], "advertise": self.addresses[number]}
        return {**place, "data_dir": self.folder / str(number), "state_machine": Adder(), "config": CONFIG}

    async def start(self, *numbers: int, **settings: Any) -> list[aioraft.Node[int]]:
        nodes = [aioraft.Node.join(**self.settings(number) | settings) for number in numbers]
        self.nodes += nodes
        await asyncio.gather(*(node.start() for node in nodes))
        return nodes

    async def aclose(self) -> None:
        nodes, self.nodes = self.nodes, []
        await asyncio.gather(*(node.aclose() for node in nodes))


@contextlib.asynccontextmanager
async def open_site(folder: pathlib.Path) -> AsyncIterator[Site]:
    with reserved_addresses(6) as addresses:
        site = Site(list(addresses.values()), folder)
        yield site
        await site.aclose()


def voters(node: aioraft.Node[int]) -> str:
    return "".join(sorted(it.metadata.get("name", "?") for it in node.members().values() if it.votes))
