"""A call that the log repeats gets what is left of its timeout."""

import dataclasses
import time
from typing import Any

import pytest

import aioraft
from aioraft._binding._wire._moved import CopyMovedError
from aioraft._binding._wire._outcomes import DeclinedError
from aioraft.objects import Dict, Objects
from aioraft.testing import Cluster
from tests.support.machines import Kept

pytestmark = pytest.mark.asyncio

TIMEOUT_S, SLOW_S = 30, 0.02


@dataclasses.dataclass
class RefusingOnce:
    """A driver whose `method` fails once, slowly. It records the timeout of each call."""

    driver: object
    method: str
    error: Exception
    timeouts: list = dataclasses.field(default_factory=list)

    def __getattr__(self, name):
        return self.call if name == self.method else getattr(self.driver, name)

    def call(self, *args):
        self.timeouts.append(args[{"read_barrier_in_task": 0, "query_in_task": 3}.get(self.method, 1)])
        if len(self.timeouts) == 1:
            time.sleep(2 * SLOW_S)
            raise self.error
        return getattr(self.driver, self.method)(*args)


def make():
    return Objects({"keys": Dict[int]()}, Kept())


def writes(calls):
    keys = Dict[int].on(calls, "keys")
    yield "propose_in_task", lambda **it: keys.put("a", 1, **it)
    yield "propose_in_task", lambda **it: aioraft.using(keys, key="k").put("a", 1, **it)
    yield "propose_in_task", lambda **it: calls.transact(lambda t: t.on(keys).put("a", 1), **it)


async def check_repeat(calls, method, call, error):
    route = calls._log.route
    route.driver = refusing = RefusingOnce(route.driver, method, error)
    try:
        await call(timeout=TIMEOUT_S)
    finally:
        route.driver = refusing.driver
    assert refusing.timeouts[1] < TIMEOUT_S - SLOW_S


async def test_after_a_move():
    async with Cluster(1, make) as cluster:
        group = await cluster.nodes[0].groups("g", make).open("a")
        await group.objects["keys"].put("a", 0)
        for method, call in [
            *writes(group),
            ("propose_in_task", lambda **it: group.propose(b"1", **it)),
            ("propose_many", lambda **it: group.propose_many([b"1"], **it)),
            ("read_barrier_in_task", group.objects["keys"].size),
            ("read_barrier_in_task", group.read_barrier),
        ]:
            await check_repeat(group, method, call, CopyMovedError("it has moved", False))
        with pytest.raises(aioraft.OutcomeUnknownError):
            await check_repeat(group, *next(writes(group)), CopyMovedError("it has moved with the command"))

        def run(seconds, begin):
            if begin is not None:
                raise CopyMovedError("it has moved", False)
            return seconds

        left_s = group._log.propose_from_thread(b"1", run, iter([0, 1]).__next__)
        assert left_s == group.config.propose_timeout - 1


async def test_after_a_refusal_of_the_host():
    async with Cluster(1, make) as cluster, cluster.connect() as client:
        for method, call in writes(client):
            await check_repeat(client, method, call, DeclinedError("declined"))
        other_generation = aioraft.ApplyError("the query has raised", 1)
        other_generation.__cause__ = aioraft.ConfigError("other types", "generation", 1)
        await check_repeat(client, "query_in_task", Dict[Any].on(client, "keys").size, other_generation)
