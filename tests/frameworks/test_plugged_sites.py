"""aiohttp-session, Flask-Limiter and python-socketio in a service of three processes, whose leader is killed."""

import asyncio
import collections
import contextlib
import os
import pathlib
import subprocess
import sys

import aiohttp
import pytest
import socketio

import aioraft
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

SITE = pathlib.Path(__file__).with_name("plugged_site.py")


@contextlib.asynccontextmanager
async def service(kind, folder):
    """Yield a browser, the three URLs, and a function that kills the leader and removes its URL."""

    async def kill_leader():
        async with aioraft.connect(members.values()) as client:
            leader = (await client.wait_for_leader()).leader
        processes[leader].kill()
        del urls[leader]

    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(2 * DEADLINE_S):
        members, sites = (stack.enter_context(reserved_addresses(3)) for _ in range(2))
        processes, urls = {}, {number: f"http://{site}" for number, site in sites.items()}
        for number, site in sites.items():
            settings = {
                "NODE_ID": number,
                "NODE_MEMBERS": ",".join(f"{at}={address}" for at, address in members.items()),
                "NODE_DATA_DIR": folder / str(number),
                "CONFIG_PROPOSE_TIMEOUT": DEADLINE_S,
                "CONFIG_READ_TIMEOUT": DEADLINE_S,
            }
            environment = os.environ | {f"AIORAFT_SERVE_{name}": str(it) for name, it in settings.items()}
            command = sys.executable, SITE, kind, site.rpartition(":")[2]
            processes[number] = stack.enter_context(subprocess.Popen(command, env=environment))
            stack.callback(processes[number].kill)
        browser = await stack.enter_async_context(aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)))
        for number, url in urls.items():
            while True:
                assert processes[number].poll() is None
                with contextlib.suppress(aiohttp.ClientConnectionError):
                    await browser.head(url)
                    break
                await asyncio.sleep(0.05)
        yield browser, urls, kill_leader


async def test_a_session_goes_on_at_every_process(tmp_path):
    async with service("aiohttp", tmp_path) as (browser, urls, kill_leader):

        async def visits():
            return [await (await browser.get(f"{url}/visit")).json() for url in [*urls.values()] * 2]

        assert await visits() == [1, 2, 3, 4, 5, 6]
        await kill_leader()
        assert await visits() == [7, 8, 9, 10]


async def test_each_strategy_allows_exactly_its_limit(tmp_path):
    async with service("flask", tmp_path) as (browser, urls, kill_leader):

        async def statuses(strategy, rounds):
            answers = await asyncio.gather(*(browser.head(f"{url}/{strategy}") for url in [*urls.values()] * rounds))
            return collections.Counter(it.status for it in answers)

        strategies = "fixed-window", "moving-window", "sliding-window-counter"
        assert await asyncio.gather(*(statuses(it, 3) for it in strategies)) == [{200: 9}] * 3
        await kill_leader()
        assert await asyncio.gather(*(statuses(it, 10) for it in strategies)) == [{200: 11, 429: 9}] * 3


@pytest.mark.parametrize("kind", ["aiohttp", "flask"])
async def test_the_clients_of_all_servers_get_every_event_once(tmp_path, kind):
    async with service(kind, tmp_path) as (browser, urls, kill_leader), contextlib.AsyncExitStack() as stack:
        clients, got, said = {}, {number: [] for number in urls}, []
        for number, url in urls.items():
            clients[number] = client = socketio.AsyncClient(
                reconnection=False, handle_sigint=False, http_session=browser
            )
            client.on("said", got[number].append)
            client.on("name", lambda number=number: number)
            await client.connect(url, transports=["websocket"], wait_timeout=DEADLINE_S)
            stack.push_async_callback(client.disconnect)

        async def talk():
            for number in urls:
                for _ in range(10):
                    said.append({"number": len(said), "binary": b"\xff"})
                    await clients[number].call("say", said[-1])
                await until(lambda: all(len(got[it]) >= len(said) for it in urls), "all have the events")
            assert [got[it] for it in urls] == [said] * len(urls)
            assert await clients[min(urls)].call("ask", clients[max(urls)].get_sid()) == max(urls)

        await talk()
        await kill_leader()
        await talk()
