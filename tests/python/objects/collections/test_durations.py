"""The caller checks a `ttl`, a `delay` and a lease, so that no invalid one reaches the log."""

import datetime
import math

import pytest

import aioraft
from aioraft.objects import Dict
from tests.support.deployments import Deployment
from tests.support.shops import shops

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


@pytest.mark.parametrize("place", ["node", pytest.param("client's group", marks=pytest.mark.slow)])
async def test_a_delay_in_the_past_means_now(place):
    async with shops(place) as it:
        mails = it.own.mails
        await mails.put("put", delay=-1.5)
        await mails.submit("submit", delay=datetime.timedelta(days=-1))
        await it.own.calls.transact(lambda t: t.on(mails).put("transact", delay=-1))
        assert await mails.give_back((await mails.take()).lease, -1)
        assert [(await mails.take()).item for _ in range(3)] == ["put", "submit", "transact"]


async def test_an_invalid_ttl_raises_before_anything_is_sent():
    async with Deployment(None, it=Dict[int]) as cluster:
        keys = cluster[1]
        for ttl in 0, -1.0, math.inf, -math.inf, math.nan, datetime.timedelta(seconds=-1):
            for call in keys.put, keys.setdefault, keys.increment, aioraft.using(keys, key="request").put:
                with pytest.raises(TypeError, match=r"ttl.*nothing was sent"):
                    await call("a", 1, ttl)
        assert await keys.size() == 0


async def test_an_invalid_duration_of_a_queue_raises_before_anything_is_sent():
    async with shops() as it:
        mails = it.own.mails
        for name, call in [
            ("delay", lambda: mails.put("a", delay=math.inf)),
            ("delay", lambda: mails.submit("a", delay=math.nan)),
            ("keep", lambda: mails.submit("a", keep=-1)),
            ("lease", lambda: mails.take(0)),
            ("seconds", lambda: mails.renew(1, -1.0)),
        ]:
            with pytest.raises(TypeError, match=rf"{name}.*nothing was sent"):
                await call()
