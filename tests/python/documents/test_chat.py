"""examples/chat.py: its rooms have every message when one of the three processes is killed."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
from collections.abc import AsyncIterator

import pytest
from aiohttp import ClientSession, ClientTimeout

from documents import ROOT
from processes import DEADLINE_S, FAULT, reserved_addresses
from terminals import interrupt, read, start

CHAT = (ROOT / "examples/chat.py").read_text(encoding="utf-8")
COMMAND = "python examples/chat.py 1"


@contextlib.asynccontextmanager
async def running_chat(folder: pathlib.Path, urls: dict[int, str]) -> AsyncIterator[list[asyncio.subprocess.Process]]:
    """Run the example three times, with web servers at these URLs. Processes that are not killed must exit cleanly."""
    program = CHAT
    with reserved_addresses(3) as members:
        ports = {number: int(url.rpartition(":")[2]) for number, url in urls.items()}
        changes = {f'"127.0.0.1:740{number}"': f'"{address}"' for number, address in members.items()}
        for given, here in (changes | {"8080 + int(sys.argv[1])": f"{ports}[int(sys.argv[1])]"}).items():
            assert given in program
            program = program.replace(given, here)
        (folder / "examples").mkdir()
        (folder / "examples/chat.py").write_text(program, encoding="utf-8")
        processes = [await start(COMMAND, number, folder) for number in members]
        try:
            for [said] in await asyncio.gather(*(read(process, 1) for process in processes)):
                assert "Running on" in said
            yield processes
        finally:
            remaining = [process for process in processes if process.returncode is None]
            for process in remaining:
                interrupt(process)
            ends = await asyncio.gather(*(asyncio.wait_for(process.communicate(), DEADLINE_S) for process in remaining))
    assert [process.returncode for process in remaining] == [0] * len(remaining)
    assert not [errors.decode() for _, errors in ends if FAULT.search(errors.decode())]


@pytest.mark.asyncio
async def test_rooms_survive_a_killed_process(tmp_path: pathlib.Path) -> None:
    assert f"`{COMMAND}`" in CHAT
    async with contextlib.AsyncExitStack() as stack:
        addresses = stack.enter_context(reserved_addresses(3))
        urls = {number: f"http://{address}" for number, address in addresses.items()}
        session = await stack.enter_async_context(ClientSession(timeout=ClientTimeout(DEADLINE_S)))
        first, *_ = await stack.enter_async_context(running_chat(tmp_path, urls))

        async def say(node: int, room: str, text: str) -> int:
            async with session.post(f"{urls[node]}/{room}", data={"author": f"user {node}", "text": text}) as response:
                return response.status

        async def after(node: int, room: str, number: int = 0) -> list[tuple[int, str]]:
            async with session.get(f"{urls[node]}/{room}/after/{number}") as response:
                return [(message["number"], message["text"]) for message in await response.json()]

        for node, room, text in (
            (1, "lobby", "hello"),
            (2, "lobby", "<b>hi</b>"),
            (3, "attic", "so quiet"),
            (1, "attic", "!"),
        ):
            assert await say(node, room, text) == 204
        first.kill()
        await first.wait()
        for node in (2, 3):
            assert [text for _, text in await after(node, "lobby")] == ["hello", "<b>hi</b>"]
            assert [text for _, text in await after(node, "attic")] == ["so quiet", "!"]
        newest, _ = (await after(3, "lobby"))[-1]
        waiting = asyncio.create_task(after(3, "lobby", newest))
        assert await say(2, "lobby", "still here?") == 204
        assert [text for _, text in await waiting] == ["still here?"]
        assert await say(3, "cellar", "a new room") == 204
        assert [text for _, text in await after(2, "cellar")] == ["a new room"]
        assert await say(2, "lobby", "x" * 2001) == 400
