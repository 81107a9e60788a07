"""Each subject's messages are numbered by transactions. Subscribers get every number once, or an error that is due."""

import asyncio
from unittest import mock

import aioraft
from aioraft.objects import Dict, Topic
from aioraft.testing import World

from . import config_of, despite_faults, in_small_steps, node_or_client

BUGS = {
    "new-node-not-caught-up": (mock.patch("aioraft.objects._topics._feed.Feed._detach", lambda *_: None), "gap|behind"),
    "snapshot-not-noticed": (
        mock.patch("aioraft.objects._topics._replica_listeners.Subscribers.reset", lambda _: None),
        "gap|behind",
    ),
    "drops-not-noticed": (mock.patch("aioraft.objects._topics._topic.Topic._has_dropped", lambda *_: False), "gap"),
    "any-drop-counts": (mock.patch("aioraft.objects._topics._topic._DROPPED_SUBJECTS_MAX", 0), "has missed nothing"),
}

KEPT = 30
SUBJECTS = "room/1", "room/10", "hall"


@in_small_steps
def run(seed):
    readers = {}

    async def publish(process, calls, events, last):
        async def two(t, subject):
            for _ in range(2):
                await t.on(events).publish(await t.on(last).increment(subject), subject)

        count = 0
        async for _ in process.rounds(1.5):
            with despite_faults():
                await calls.transact(two, SUBJECTS[(count := count + 1) % 3])

    async def follow(calls, events, last, seen, pause_s, **which):
        async def read(t):
            return await t.on(last).get_many([*seen]), await t.on(events).position()

        position = None
        while True:
            while position is None:
                with despite_faults():
                    state, position = await calls.transact(read)
                    seen |= state
            try:
                async with events.subscribe(after=position, **which) as messages:
                    async for value, subject, at, _ in messages:
                        assert value == seen[subject] + 1, f"a gap or a repeat after {seen}: {subject} {value}"
                        assert at > position
                        seen[subject], position = value, at
                        if pause_s and value % 11 == 0:
                            break
                    else:
                        return
            except aioraft.MissedMessagesError:
                assert "quiet" not in seen, "a subscriber got an error, and has missed nothing"
                position = None
            except aioraft.NodeClosedError:
                return
            await asyncio.sleep(pause_s)

    async def main(process):
        events, last = Topic[int](keep=KEPT), Dict[int]()
        calls = node_or_client(process, config_of(seed), {"events": events, "last": last})
        async with calls, asyncio.TaskGroup() as tasks:
            views = {"room/1": 0}, {"room/1": 0, "room/10": 0}, {"quiet": 0}
            readers[process.machine] = process, last, views
            tasks.create_task(follow(calls, events, last, views[0], 0, subject="room/1"))
            tasks.create_task(follow(calls, events, last, views[1], 5, prefix="room/"))
            tasks.create_task(follow(calls, events, last, views[2], 0, subject="quiet"))
            tasks.create_task(publish(process, calls, events, last))

    async def compare(last, views):
        state = await last.items()
        assert all(at == state.get(key, 0) for it in views for key, at in it.items()), f"{views} is behind {state}"

    async def all_have_caught_up():
        await asyncio.sleep(40)
        for process, last, views in readers.values():
            if process in process.machine.processes:
                await process.call(compare, last, views)

    return World(seed, processes=3, clients=2, main=main).run(seconds=40, check=all_have_caught_up)
