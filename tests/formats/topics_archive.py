"""The archive `topics-6`: a topic that has dropped messages, both in a snapshot and in the log after it."""

import dataclasses
import shutil
from typing import Any

from aioraft.objects import Topic


@dataclasses.dataclass
class Event:
    number: int


def objects() -> dict[str, Any]:
    return {"events": Topic[Event](keep=4, max_age=10**9)}


async def read(events: Any, after: str) -> list[Any]:
    messages = events.subscribe(after=after)
    return [[(it := await anext(messages)).value.number, *it[1:]] for _ in range(await events.size())]


async def fill(home: Any, node_with: Any) -> dict[str, Any]:
    async def publish(t, *numbers):
        for number in numbers:
            await t.on(events).publish(Event(number), f"room/{number % 2}")

    async with node_with(home / "running", **objects()) as node:
        events = node.objects["events"]
        await events.publish(Event(0), "quiet")
        first = await events.position()
        await node.transact(publish, 1, 2, 3, 4, 5)
        await node.snapshot()
        await node.transact(publish, 6, 7)
        await events.publish(Event(8), "quiet", "a context")
        shutil.copytree(home / "running", home / "data")  # closing would take another snapshot
        return {"first": first, "kept": await read(events, "")}
