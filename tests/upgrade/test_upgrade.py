"""This build beside the former release, in real processes under load (rule R1).

`make test-upgrade` builds the former release from git, and names the folder of its package in `AIORAFT_FORMER`.
"""

import asyncio
import contextlib
import itertools
import json
import os
import pathlib
import subprocess
import sys

import pytest

import aioraft
from aioraft import _core
from aioraft.objects import Dict, Queue
from processes import DEADLINE_S, reserved_addresses
from waiting import until

pytestmark = pytest.mark.asyncio

PROGRAM = pathlib.Path(__file__).with_name("upgraded_process.py")
FORMER, THIS = "former", "this"
STEPS = {"key", "shops", "rooms", "lock", "queued", "worked"}


def environment_of(release):
    return os.environ | ({"PYTHONPATH": os.environ["AIORAFT_FORMER"]} if release == FORMER else {})


class Processes:
    """Nodes 1 to 3, and a client of each release."""

    def __init__(self, folder, members):
        self.folder, self.members = folder, members
        self.running = {}
        (folder / "ledger").touch()

    def start(self, name, release):
        number = [str(name)] if name in self.members else []
        command = [sys.executable, PROGRAM, self.folder, json.dumps(self.members), *number]
        with self.errors(name).open("a") as errors:
            self.running[name] = subprocess.Popen(command, env=environment_of(release), stderr=errors)

    def errors(self, name):
        return self.folder / f"{name}.log"

    async def stop(self, name, *, kills=False):
        process = self.running.pop(name)
        assert process.poll() is None, self.errors(name).read_text()
        process.kill() if kills else process.terminate()
        status = await asyncio.to_thread(process.wait, DEADLINE_S)
        assert kills or status == 0, self.errors(name).read_text()

    async def restart(self, name, release, *, kills=False):
        await self.stop(name, kills=kills)
        self.start(name, release)
        await self.all_make_progress()

    def ledger(self, after=0):
        return [json.loads(line) for line in (self.folder / "ledger").read_bytes()[after:].split(b"\n")[:-1]]

    async def all_make_progress(self):
        after = (self.folder / "ledger").stat().st_size
        wanted = {(step, process.pid) for step in STEPS for process in self.running.values()}

        def have_progressed():
            for name, process in self.running.items():
                assert process.poll() is None, self.errors(name).read_text()
            return wanted <= {(step, pid) for step, pid, *_ in self.ledger(after)}

        await until(have_progressed, "each process has succeeded with each kind of call")

    def formats(self):
        return {_core.inspect(str(self.folder / str(number)))["format"] for number in self.members}


@contextlib.asynccontextmanager
async def former_cluster(folder):
    with reserved_addresses(3) as members:
        processes = Processes(folder, members)
        try:
            for name in (*members, "former client"):
                processes.start(name, FORMER)
            processes.start("new client", THIS)
            await processes.all_make_progress()
            yield processes
        finally:
            for process in processes.running.values():
                process.kill()
                process.wait()


async def check_ledger(processes):
    """All that was acknowledged is there, and each lock had one holder at a time."""
    ledger = processes.ledger()

    def noted(what):
        return [details for step, _, *details in ledger if step == what]

    async with aioraft.connect(processes.members.values()) as client:
        assert {key for [key] in noted("key")} <= set(await Dict[int].on(client, "keys").keys())
        for kind in ("shops", "rooms"):
            groups = client.groups(kind, Dict[int])
            for name, puts in itertools.groupby(sorted(noted(kind)), key=lambda put: put[0]):
                assert {key for _, key in puts} <= set(await (await groups.open(name)).state.keys())
        jobs, missing = Queue[str].on(client, "jobs"), {job for [job] in noted("queued")}

        async def take():
            with contextlib.suppress(TimeoutError):
                missing.discard((await jobs.get(timeout=1)).item)

        async with asyncio.timeout(3 * DEADLINE_S):
            while missing:
                await asyncio.gather(*(take() for _ in range(100)))
                missing -= {line[2] for line in processes.ledger() if line[0] == "worked"}
    for where in ("cluster", "group"):
        holds = sorted((began, ended, token) for at, token, began, ended in noted("lock") if at == where)
        for (_, ended, token), (began, _, next_token) in itertools.pairwise(holds):
            assert ended <= began
            assert token < next_token


async def test_the_two_releases_are_different_builds():
    program = "import aioraft, zlib; print(zlib.crc32(open(aioraft._core.__file__, 'rb').read()))"
    found = {
        subprocess.check_output([sys.executable, "-c", program], env=environment_of(release))
        for release in (FORMER, THIS)
    }
    assert len(found) == 2


async def test_objects_have_the_same_results_and_digests_and_read_each_others_snapshots(tmp_path):
    def printed_by(*releases):
        command = [sys.executable, PROGRAM.with_name("applied_objects.py"), tmp_path / "snapshot"]
        parts = [subprocess.check_output([*command, str(n)], env=environment_of(it)) for n, it in enumerate(releases)]
        return b"".join(parts).splitlines()

    assert printed_by(FORMER, THIS, FORMER) == printed_by(FORMER, FORMER, FORMER)


@pytest.mark.parametrize("kills", [False, True], ids=["closed", "killed"])
async def test_an_unchanged_program_is_upgraded_and_goes_back_under_load(tmp_path, kills):
    async with former_cluster(tmp_path) as processes:
        for release in (THIS, FORMER):
            for number in processes.members:
                await processes.restart(number, release, kills=kills)
        await check_ledger(processes)
        for name in list(processes.running)[::-1]:
            await processes.stop(name)
        assert processes.formats() == {2}


async def test_new_kinds_of_entries_wait_for_the_last_upgrade_and_end_the_way_back(tmp_path):
    async with former_cluster(tmp_path) as processes:
        for number in (1, 2):
            await processes.restart(number, THIS)
        await processes.stop(3)
        async with aioraft.connect(processes.members.values()) as client:
            shops = client.groups("shops", Dict[int])
            shop = await shops.open("created while node 3 is down")
            await shop.state.put("a", 1)
            with pytest.raises(aioraft.NotCommittedError, match="node 3"):
                await shops.remove(shop.name)
            for keys in (Dict[int].on(client, "keys"), shop.state):
                with pytest.raises(aioraft.NotCommittedError, match="node 3"):
                    await keys.increment("a", timeout=2)
            processes.start(3, FORMER)
            await processes.all_make_progress()

            await processes.restart(3, THIS)
            assert await shop.state.increment("a") == 2
            await shops.remove(shop.name)
        await processes.all_make_progress()  # the former release's client too
        await check_ledger(processes)
        await processes.stop(3)
        processes.start(3, FORMER)
        assert await asyncio.to_thread(processes.running[3].wait, DEADLINE_S) != 0
        assert "has format 3" in processes.errors(3).read_text()
        processes.start(3, THIS)
        await processes.all_make_progress()
