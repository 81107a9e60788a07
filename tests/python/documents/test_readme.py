"""README.md, and that of the examples: their programs do what they say, and their commands are tested."""

from __future__ import annotations

import asyncio
import pathlib
import re
import shutil

import pytest
from aiohttp import ClientSession

from tests import ROOT
from tests.python.documents.terminals import interrupt, read, running
from tests.support.documents import commands
from tests.support.processes import DEADLINE_S, reserved_addresses

SHOP, REPORT = ((ROOT / f"examples/{name}.py").read_text() for name in ("shop", "one_of_three"))
COMMANDS = commands("README.md") + commands("examples/README.md")
PUT, GET = (command for command in COMMANDS if command.startswith("curl "))


def test_every_command_is_known_and_tested() -> None:
    demo, test, from_clone = COMMANDS[:3]
    assert test == "make test"
    assert demo == "make demo"  # test_examples.py tests the program that this command starts
    assert from_clone == "pip install ."  # as `make wheel` does
    processes = [command for command in COMMANDS[3:] if command not in (PUT, GET)]
    examples = ("shop", "one_of_three")
    assert processes == [f".venv/bin/python examples/{name}.py {number}" for name in examples for number in (1, 2, 3)]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_another_process_takes_over_the_job_when_its_process_ends(tmp_path: pathlib.Path) -> None:
    async with running("examples/README.md", REPORT, "examples/one_of_three.py", tmp_path) as processes:
        reading = {asyncio.create_task(read(process, 2)): process for process in processes}
        for _ in range(2):  # the third one alone is no majority
            [first], _ = await asyncio.wait(reading, return_when=asyncio.FIRST_COMPLETED)
            worker = reading.pop(first)
            assert first.result() == [f"process {processes.index(worker) + 1} writes the report"] * 2
            interrupt(worker)
        for waiting in reading:
            waiting.cancel()


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.skipif(shutil.which("curl") is None, reason="the README asks its service with curl")
async def test_the_shop_example_serves_a_price_and_the_dashboard(tmp_path: pathlib.Path) -> None:
    with reserved_addresses(3) as web, reserved_addresses(3) as dashboards:
        ports = {number: int(address.rpartition(":")[2]) for number, address in web.items()}
        program = SHOP.replace("port=8080 + number", f"port={ports}[number]")
        assert program != SHOP
        own_ports = {number: int(address.rpartition(":")[2]) for number, address in dashboards.items()}
        program = program.replace("port=9400 + number", f"port={own_ports}[number]")

        def here(text: str) -> str:
            text = re.sub(r"127\.0\.0\.1:940(\d)\b", lambda found: dashboards[int(found[1])], text)
            return re.sub(r"127\.0\.0\.1:808(\d)", lambda found: web[int(found[1])], text)

        async with running("examples/README.md", program, "examples/shop.py", tmp_path) as processes:
            for [said] in await asyncio.gather(*(read(process, 1) for process in processes)):
                assert "Running on" in said
            assert await run(here(PUT)) == "done\n"
            assert await run(here(GET)) == '{"bolt": 0.25}'
            (page,) = re.findall(r"<(http://127\.\S+)>", (ROOT / "examples/README.md").read_text())
            async with ClientSession() as session, session.get(here(page)) as response:
                assert response.status == 200
                assert '<table id="nodes">' in await response.text()


async def run(command: str) -> str:
    """Run a command of the README."""
    process = await asyncio.create_subprocess_shell(f"{command} --silent", stdout=asyncio.subprocess.PIPE)
    output, _ = await asyncio.wait_for(process.communicate(), DEADLINE_S)
    assert process.returncode == 0
    return output.decode()
