"""examples/follow_sqlite.py books each command once, through kills of both its processes and through compaction."""

import asyncio
import contextlib
import os
import sqlite3
import subprocess
import sys

import pytest

import aioraft
from tests import ROOT
from tests.support.processes import DEADLINE_S, make_random, reserved_addresses
from tests.support.waiting import until

PROGRAM = str(ROOT / "examples/follow_sqlite.py")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_file_ends_with_the_state(tmp_path):
    rng, path, printed = make_random(), tmp_path / "reports.db", tmp_path / "feed.out"

    def stored():
        with contextlib.suppress(sqlite3.OperationalError), contextlib.closing(sqlite3.connect(path)) as db:
            return dict(db.execute("SELECT * FROM account"))
        return None

    with reserved_addresses(1) as addresses, contextlib.ExitStack() as stack:
        environment = os.environ | {"PORT": addresses[1].rpartition(":")[2]}
        output = stack.enter_context(printed.open("a"))

        def start(*arguments):
            process = subprocess.Popen([sys.executable, PROGRAM, *arguments], env=environment, stdout=output)
            stack.callback(kill, process)
            return process

        def kill(process):
            process.kill()
            process.wait()

        node, feed = start("node", str(tmp_path / "bank")), start("feed", str(path))
        async with aioraft.connect(addresses[1], timeout=DEADLINE_S) as client:

            async def pay(count):
                commands = [f"{rng.choice('abc')} {rng.randrange(-40, 50)}".encode() for _ in range(count)]
                await client.propose_many([b"d -1", *commands], timeout=DEADLINE_S, return_exceptions=True)

            async def catch_up():
                balances = (await client.query(b"", timeout=DEADLINE_S))["balances"]
                await until(lambda: stored() == balances, "the file has the state")

            for _ in range(3):
                await pay(30)
                await catch_up()
                paying = asyncio.create_task(pay(30))
                await asyncio.sleep(rng.uniform(0, 0.02))
                kill(feed)
                await paying
                feed = start("feed", str(path))
            await catch_up()
            assert "was refused" in printed.read_text()

            kill(feed)
            for _ in range(8):
                await pay(100)
            kill(node)
            start("node", str(tmp_path / "bank"))
            start("feed", str(path))
            await catch_up()
            await until(lambda: "began again" in printed.read_text(), "the feed says that it has begun again")
            await pay(30)
            await catch_up()
        assert await asyncio.to_thread(start("pay", "e", "-5").wait, DEADLINE_S) == 0
        assert "refused: the balance is 0" in printed.read_text()
