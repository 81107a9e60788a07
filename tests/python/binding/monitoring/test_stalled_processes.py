"""A stalled process logs its stall without the event loop, and records the entry on disk (rules H4, E4)."""

import asyncio
import contextlib
import signal
import sys

import pytest

from aioraft import _core
from aioraft._cli._command import ExitStatus
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.processes,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "win32", reason="needs signals and libc"),
]

PROGRAM = """
import asyncio, ctypes, logging, sys, time
import aioraft

case, folder = sys.argv[1:]
logging.basicConfig(filename=f"{folder}/log")

class Machine(aioraft.StateMachine):
    def apply(self, entry):
        if entry.data == b"hang":
            print(entry.index, flush=True)
            if case == "logging lock":
                logging.root.handlers[0].acquire()
            if case == "gil":
                ctypes.PyDLL(None).sleep(300)
            sys.stdin.readline()

    def apply_batch(self, entries):
        return [self.apply(entry) for entry in entries]

    def snapshot(self):
        return b""

    def restore(self, data):
        return lambda: time.sleep(13 if case == "restore" else 0)

def make_node():
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=f"{folder}/data", state_machine=Machine)

async def main():
    if case == "restore":
        async with make_node() as node:
            await node.propose(b"good")
    async with make_node() as node:
        log = await node.groups("rooms", Machine).open("lobby") if case == "group" else node
        await log.propose(b"good")
        if case in ("restore", "suspended"):
            print(0, flush=True)
            await asyncio.to_thread(sys.stdin.readline)
            return await asyncio.sleep(0.5)
        await log.propose_many([b"good", b"hang", b"good"] if case == "batch" else [b"hang"], timeout=None)
        await asyncio.Event().wait()

asyncio.run(main())
"""


@contextlib.asynccontextmanager
async def running(case, folder):
    """Yield the process, and the index of the entry in which it hangs."""
    folder.mkdir(exist_ok=True)
    with (folder / "stderr").open("w") as stderr:
        pipes = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE, "stderr": stderr}
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", PROGRAM, case, folder, **pipes)
    try:
        yield process, int(await process.stdout.readline())
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


def reports(folder):
    """Count the reports in the log, and on standard error."""
    return [(folder / name).read_text().count("is stalled in") for name in ("log", "stderr")]


def stops(folder):
    return [replay["stop"] for replay in _core.inspect(str(folder / "data"))["replays"]]


async def test_a_stall_is_logged_once_and_nothing_else_is(tmp_path):
    async def stall(case, expected):
        async with running(case, tmp_path / case):
            await until(lambda: any(reports(tmp_path / case)), case)
            await asyncio.sleep(3)  # no second report follows
        assert reports(tmp_path / case) == expected, case

    async def no_stall(case):
        async with running(case, tmp_path / case) as (process, _):
            if case == "suspended":
                process.send_signal(signal.SIGSTOP)
                await asyncio.sleep(13)
                process.send_signal(signal.SIGCONT)
            await process.communicate(b"\n")
        assert (process.returncode, reports(tmp_path / case)) == (0, [0, 0]), case

    stalls = stall("plain", [1, 0]), stall("gil", [0, 1]), stall("logging lock", [0, 1])
    await asyncio.gather(*stalls, no_stall("restore"), no_stall("suspended"))


async def test_the_record_of_a_stall_stays_until_its_entry_is_applied(tmp_path, capsys):
    async def until_recorded(folder, condition):
        await until(lambda: any(reports(folder)), "the stall")
        await until(lambda: any(map(condition, stops(folder))), "its record")

    async def finishes(case):
        async with running(case, tmp_path / case) as (process, index):
            await until_recorded(tmp_path / case, lambda stop: stop["index"] == index)
            await asyncio.sleep(3)  # the group goes to rest
            process.stdin.write(b"\n")
            await until(lambda: not stops(tmp_path / case), "the record to be removed")

    async def is_killed(folder):
        typed, data = Typed(capsys), str(folder / "data")
        async with running("batch", folder) as (_, index):
            await until_recorded(folder, lambda stop: not stop["is_exact"])
        assert "exact entry" in await typed("replay", data, "--skip", f"{index - 1}", status=ExitStatus.REFUSED)

        async with running("batch", folder):
            await asyncio.sleep(1)  # a liveness probe kills it after it has applied the first entry of the batch
        assert [stop["index"] for stop in stops(folder)] == [index - 1]

        (folder / "log").unlink()
        async with running("batch", folder):
            await until_recorded(folder, lambda stop: stop["is_exact"])
        assert f"stalled at entry {index} " in await typed("inspect", data)
        assert "--force" in await typed("replay", data, "--skip", f"{index}", status=ExitStatus.REFUSED)

    await asyncio.gather(finishes("plain"), finishes("group"), is_killed(tmp_path / "batch"))
