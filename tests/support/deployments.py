"""A cluster whose nodes are restarted with other builds."""

import contextlib
import itertools
from collections.abc import Callable

import aioraft
from aioraft.objects import Objects
from aioraft.testing import Cluster


class Deployment(Cluster):
    """A build is given as the classes of its objects, by their names."""

    def __init__(self, data_dir, size=1, **build):
        self.build = build
        super().__init__(size, lambda: Objects({name: it() for name, it in self.build.items()}), data_dir=data_dir)

    def __getitem__(self, number):
        return self.nodes[number - 1].objects.get("it")

    async def deploy(self, number=1, *, snapshot=True, **build):
        """Return the object "it" of the new node. Without `snapshot`, that replays its log."""
        if snapshot:
            await self.nodes[number - 1].snapshot()
        self.build = build
        await (await self.restart(number)).ready()
        return self[number]


@contextlib.asynccontextmanager
async def side_by_side(old, new):
    """Yield a node's object of the class `old`, and a client's of the class `new`."""
    async with Deployment(None, it=old) as cluster, cluster.connect(objects={"it": new()}) as client:
        yield cluster[1], client.objects["it"]


def builds(*kinds: Callable[[], aioraft.StateMachine[int]]) -> Callable[[], aioraft.StateMachine[int]]:
    """Return a factory that uses `kinds` in order, and the last one for all further calls."""
    left = itertools.chain(kinds, itertools.repeat(kinds[-1]))
    return lambda: next(left)()


def ways_to_put(calls, items, value, timeout):
    return [
        items.put("plain", value, timeout=timeout),
        aioraft.using(items, key=repr(value)).put("keyed", value, timeout=timeout),
        calls.transact(lambda t: t.on(items).put("transacted", value), timeout=timeout),
    ]
