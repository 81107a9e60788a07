"""The static types of `Node.groups`; checked by mypy and pyright, never run."""

from __future__ import annotations

from typing import Any, assert_type

import aioraft
import aioraft.sync
from aioraft.objects import Dict


class Room(aioraft.Replicated):
    lines: list[str]

    @aioraft.command
    def say(self, text: str) -> int:
        return len(text)

    @aioraft.query
    def read(self) -> list[str]:
        return self.lines


class BlockingRoom(aioraft.sync.Blocking, Room):
    """`Room` with blocking methods, for threads."""


class Stock(aioraft.StateMachine[int]):
    total: int

    def apply(self, entry: aioraft.Entry) -> int:
        return len(entry.data)


async def the_groups(node: aioraft.Node[bytes]) -> None:
    rooms = node.groups("rooms", Room)
    assert_type(rooms, aioraft.Groups[Room])
    lobby = await rooms.open("lobby", timeout=None)
    assert_type(lobby, aioraft.Group[Room])
    assert_type(lobby.state, Room)
    assert_type(await lobby.state.say("hello"), int)
    assert_type(await lobby.state.read(), list[str])
    assert_type(rooms["lobby"], aioraft.Group[Room])
    for name in rooms:
        assert_type(name, str)
    assert_type(await rooms.remove("lobby"), None)

    stocks = node.groups("stocks", lambda: Stock())
    assert_type((await stocks.open("north")).state.total, int)
    assert_type(await stocks["north"].propose(b"5"), Any)
    assert_type(await stocks["north"].read_barrier(), int)
    async with stocks["north"].lock("it") as grant:
        assert_type(grant.token, int)
    prices = node.groups("prices", Dict[float])
    assert_type(await prices["bolts"].state.get("M4"), float | None)
    either: aioraft.Calls[Any] = lobby
    assert_type(either.status(), aioraft.Status)

    node.groups("rooms", Room())  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
    await rooms.open(5)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]


def threads(node: aioraft.sync.Node[bytes]) -> None:
    rooms = node.groups("rooms", BlockingRoom)
    assert_type(rooms, aioraft.sync.Groups[BlockingRoom])
    lobby = rooms.open("lobby", timeout=5)
    assert_type(lobby, aioraft.sync.Group[BlockingRoom])
    assert_type(lobby.state.say("hello"), int)
    assert_type(lobby.state.read(), list[str])
    for name in rooms:
        assert_type(name, str)
    assert_type(node.groups("stocks", Stock).open("north").state, Stock)
    assert_type(node.groups("prices", aioraft.sync.Dict[float])["bolts"].state.get("M4"), float | None)
    assert_type(node.groups("plain", Room)["lobby"].state, Any)
    node.groups("rooms", BlockingRoom())  # type: ignore[call-overload]  # pyright: ignore
