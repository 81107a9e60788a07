"""Helpers for tests of `Node.groups`: a replicated object as a group's state, and functions that act on all nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

import aioraft
from tests.support.waiting import until

S = TypeVar("S")


class Room(aioraft.Replicated):
    """A chat room: a list of lines."""

    lines: list[str]

    def __init__(self) -> None:
        self.lines = []

    @aioraft.command
    def say(self, text: str) -> int:
        self.lines.append(text)
        return len(self.lines)

    @aioraft.query
    def read(self) -> list[str]:
        return self.lines


def groups_of(nodes: Iterable[aioraft.Node[Any]], kind: str, make: Callable[[], S]) -> list[aioraft.Groups[S]]:
    """Return the groups of this kind on each node."""
    return [node.groups(kind, make) for node in nodes]


async def open_on_all(groups: Iterable[aioraft.Groups[S]], name: str) -> list[aioraft.Group[S]]:
    """Open the same group on all nodes at the same time."""
    return await asyncio.gather(*(of_node.open(name) for of_node in groups))


def has_copy(groups: aioraft.Groups[Any], name: str) -> bool:
    try:
        groups[name]
    except KeyError:
        return False
    return True


async def until_connected(nodes: Sequence[aioraft.Node[Any]]) -> None:
    """Wait until these voters are connected to each other, and to no further one. New groups are placed by that."""
    await until(lambda: all(node.status().voters_connected == len(nodes) for node in nodes), "the connections")
