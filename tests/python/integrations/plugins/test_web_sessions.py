"""The storage for aiohttp-session: lifetimes, renewals and logouts. tests/frameworks has it in a real service."""

import asyncio
import json
import math
import time
from unittest import mock

import msgspec
import pytest
from aiohttp import web

import aioraft
from aioraft.aiohttp_session import Storage
from aioraft.objects import Dict
from tests.support.deployments import Deployment

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual(always=True)]

DAY = 86400


class Browser:
    """Makes requests as the library's middleware does, and keeps the cookie."""

    def __init__(self, sessions, cookie=None, **options):
        self.storage = Storage(sessions, cookie_name="s", **options)
        self.cookie = cookie

    async def begin(self, *, is_new=False):
        """Return the session of a new request, and a function that ends that request."""
        request = mock.Mock(cookies={"s": self.cookie} if self.cookie else {})
        session = await (self.storage.new_session() if is_new else self.storage.load_session(request))

        async def end():
            response = web.Response()
            await self.storage.save_session(request, response, session)
            if "s" in response.cookies:
                self.cookie = response.cookies["s"].value
            return response

        return session, end

    async def write(self, **items):
        session, end = await self.begin()
        session.update(items)
        return await end()

    async def read(self):
        session, _ = await self.begin()
        return dict(session)


async def days_left(sessions):
    [key] = await sessions.keys()
    return round(await sessions.ttl(key) / DAY)


async def test_a_session_has_no_cookie_of_the_visitors_choice():
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1], "chosen\udcff")
        await browser.write(user="ann")
        assert browser.cookie.isalnum()
        assert browser.cookie not in str(await cluster[1].items())


async def test_use_renews_the_default_lifetime_once_in_half_of_it():
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1])
        response = await browser.write(user="ann")
        assert not response.cookies["s"].get("max-age")
        for days, left in [(6, 8), (2, 14), (6, 8), (7, 14)]:
            await cluster.advance(days * DAY)
            assert await browser.read() == {"user": "ann"}
            assert await days_left(cluster[1]) == left
        await cluster.advance(14 * DAY + 1)
        assert await cluster[1].size() == 0


@pytest.mark.parametrize("owner", ["storage", "session"])
async def test_an_explicit_max_age_is_not_renewed(owner):
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1], max_age=10 * DAY if owner == "storage" else None)
        session, end = await browser.begin()
        session["user"] = "ann"
        if owner == "session":
            session.max_age = 10 * DAY
        await end()
        await cluster.advance(9 * DAY)
        assert await browser.read() == {"user": "ann"}
        await cluster.advance(DAY + 1)
        assert await cluster[1].size() == 0


async def test_a_session_is_read_if_its_renewal_is_refused():
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1])
        await browser.write(user="ann")
        await cluster.advance(8 * DAY)
        with mock.patch.object(browser.storage, "_replace", side_effect=aioraft.MemoryLimitError("full")) as renewal:
            assert await browser.read() == {"user": "ann"}
        assert renewal.called


@pytest.mark.parametrize(("ttl", "max_age", "left"), [(None, None, 14), (DAY, None, 1), (None, DAY, math.inf)])
async def test_a_session_of_the_previous_release_is_read_and_gets_a_missing_lifetime(ttl, max_age, left):
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1], "old", max_age=max_age)
        key = browser.storage._key_of("old")
        await cluster[1].put(key, json.dumps({"created": int(time.time()), "session": {"user": "ann"}}), ttl)
        assert await browser.read() == {"user": "ann"}
        assert await cluster[1].ttl(key) / DAY == pytest.approx(left, abs=0.01)
        assert json.loads(await cluster[1].get(key))["session"] == {"user": "ann"}


@pytest.mark.parametrize("logout", ["invalidate", "clear", "invalidate and write", "new session", "remove the user"])
async def test_a_slow_request_does_not_undo_a_logout(logout):
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1])
        await browser.write(user={"name": "ann"}, theme="dark")
        thief = Browser(cluster[1], browser.cookie)
        slow, end_slow = await browser.begin()

        session, end = await browser.begin(is_new=logout == "new session")
        if logout == "remove the user":
            del session["user"]
        elif logout == "clear":
            session.clear()
        else:
            session.invalidate()
        if logout in ("invalidate and write", "new session"):
            session["message"] = "bye"
        await end()
        cookie = browser.cookie

        slow["user"]["uploads"] = 1
        slow["upload"] = "done"
        await end_slow()
        assert browser.cookie == cookie
        assert "user" not in await browser.read()
        assert await thief.read() == ({"theme": "dark", "upload": "done"} if logout == "remove the user" else {})


async def test_concurrent_requests_keep_each_others_changes_with_two_writes_each():
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1])
        await browser.write(read=[1], changed="old", removed=1)
        requests = [await browser.begin() for _ in range(10)]
        for number, (session, _) in enumerate(requests):
            session[str(number)] = number
        requests[0][0].update(read=[2], changed="first")
        requests[1][0]["changed"] = "second"
        del requests[2][0]["removed"]
        with mock.patch.object(browser.storage, "_replace", wraps=browser.storage._replace) as writes:
            await asyncio.gather(*(end() for _, end in requests))
        assert await browser.read() == {"read": [2], "changed": "second"} | {str(it): it for it in range(10)}
        assert writes.call_count < 20


async def test_a_login_is_kept_beside_another_request_if_the_library_has_hidden_the_old_items():
    async with Deployment(None, it=Dict[str]) as cluster:
        browser = Browser(cluster[1], "old", max_age=60)
        await cluster[1].put(browser.storage._key_of("old"), json.dumps({"created": 1, "session": {"user": "ann"}}))
        login, end_login = await browser.begin()
        await browser.write(theme="dark")
        login["user"] = "ann"
        await end_login()
        assert await browser.read() == {"theme": "dark", "user": "ann"}


class WithoutDates(Dict[str]):
    @aioraft.command
    def touch(self) -> None:
        pass


@pytest.mark.parametrize("kind", [Dict[str], Dict[bytes], WithoutDates])
async def test_a_session_from_an_encoder_of_bytes_expires_while_the_cluster_is_down(kind, tmp_path):
    async with Deployment(tmp_path, it=kind) as cluster:
        browser = Browser(cluster[1], encoder=msgspec.json.encode)
        await browser.write(user="ann")
        session, end = await browser.begin()
        session["user"] = "zoë"
        session.max_age = 60
        await end()
        assert await browser.read() == {"user": "zoë"}
        await cluster.nodes[0].aclose()
        await asyncio.sleep(61)
        sessions = await cluster.deploy(snapshot=False, it=kind)
        assert await Browser(sessions, browser.cookie).read() == {}
        await cluster.advance(1)
        assert await sessions.size() == (kind is WithoutDates)
        await cluster.advance(60)
        assert await sessions.size() == 0
