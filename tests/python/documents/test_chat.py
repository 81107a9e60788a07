"""examples/chat.py: browsers get every message once, while processes are killed or frozen."""

import asyncio
import contextlib
import itertools
import os
import signal

import pytest
from aiohttp import ClientSession, ClientTimeout

import aioraft
from tests import ROOT
from tests.python.documents.terminals import interrupt, read, start
from tests.support.processes import DEADLINE_S, FAULT, reserved_addresses

CHAT = (ROOT / "examples/chat.py").read_text(encoding="utf-8")
COMMAND = "python examples/chat.py 1"


class Chat:
    """Each process has a port of its own, so that the test chooses the worker."""

    def __init__(self, folder, members, session, stack):
        self.folder, self.members, self.session, self.stack, self.urls = folder, members, session, stack, {}
        self.said = []
        program = CHAT
        changes = {f'"127.0.0.1:740{number}"': f'"{address}"' for number, address in members.items()}
        for given, here in (changes | {"8080 + number": "0"}).items():
            assert given in program
            program = program.replace(given, here)
        (folder / "examples").mkdir()
        (folder / "examples/chat.py").write_text(program, encoding="utf-8")

    async def start(self, number):
        process = await start(COMMAND, number, self.folder)
        self.urls[process] = None
        [said] = await read(process, 1)
        self.urls[process] = said.partition("Running on ")[2].split()[0]
        return process

    async def stop(self):
        remaining = [process for process in self.urls if process.returncode is None]
        for process in remaining:
            os.kill(process.pid, signal.SIGCONT)
            interrupt(process)
        ends = await asyncio.gather(*(asyncio.wait_for(process.communicate(), DEADLINE_S) for process in remaining))
        assert not [errors.decode() for _, errors in ends if FAULT.search(errors.decode())]
        assert [process.returncode for process in remaining] == [0] * len(remaining)

    async def post(self, process, room, text):
        data = {"id": text, "author": "ann", "text": text}
        async with self.session.post(f"{self.urls[process]}/{room}", data=data) as response:
            return response.status

    async def say(self, processes, count):
        """Each message is sent twice, as by a browser that has missed the answer."""
        ways = itertools.cycle(processes)
        for _ in range(count):
            self.said.append(text := str(len(self.said)))
            for room, line in ("lobby", text), ("lobby", text), ("lobby2", f"not {text}"):
                while (status := await self.post(next(ways), room, line)) != 204:
                    assert status in (503, 504)

    async def connect(self, process, after):
        return await self.stack.enter_async_context(
            self.session.ws_connect(f"{self.urls[process]}/lobby/live?after={after}")
        )


class Browser:
    def __init__(self, chat):
        self.chat, self.after, self.shown = chat, "", []

    async def connect(self, process):
        self.socket = await self.chat.connect(process, self.after)
        return self

    async def shows_all(self):
        while len(self.shown) < len(self.chat.said):
            if (message := await self.socket.receive()).data != "":
                self.after = message.json()["position"]
                self.shown.append(message.json()["text"])
        assert self.shown == self.chat.said


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("fault", ["killed", pytest.param("frozen", marks=pytest.mark.nightly)])
async def test_no_message_is_lost_or_repeated(tmp_path, fault):
    assert f"`{COMMAND}`" in CHAT
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(2 * DEADLINE_S):
        members = stack.enter_context(reserved_addresses(3))
        session = await stack.enter_async_context(ClientSession(timeout=ClientTimeout(DEADLINE_S)))
        stack.push_async_callback((chat := Chat(tmp_path, members, session, stack)).stop)
        nodes = await asyncio.gather(*map(chat.start, members))
        await chat.say(nodes, 2)
        async with aioraft.connect(members.values()) as client:
            leader = (await client.wait_for_leader()).leader
        victim = nodes.pop(leader - 1)
        others = [*nodes, await chat.start(leader)]
        staying, moving = [await Browser(chat).connect(it) for it in others], await Browser(chat).connect(victim)
        await moving.shows_all()

        working = others if fault == "killed" else nodes  # the workers of a frozen node wait for it
        saying = asyncio.create_task(chat.say(working, 10))
        await moving.socket.receive()  # which the browser loses with its connection
        os.kill(victim.pid, signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
        await saying
        await moving.connect(others[0])
        await asyncio.gather(*(it.shows_all() for it in (*staying[: len(working)], moving)))

        if fault == "killed":
            await victim.wait()
        else:
            os.kill(victim.pid, signal.SIGCONT)
            await moving.connect(victim)
        await chat.say(others, 2)
        await asyncio.gather(*(it.shows_all() for it in (*staying, moving)))
        assert await chat.post(others[0], "lobby", "x" * 2050) == 400
        lost = await chat.connect(others[0], "f" * 28)
        while (closing := await lost.receive()).data == "":
            pass
        assert closing.data == 4410
