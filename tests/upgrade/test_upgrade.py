"""This build beside the former release, in real processes under load (rule R1)."""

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
from aioraft._binding._cluster._endpoint_file import EndpointFile
from aioraft.objects import Dict, Queue
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until
from tests.upgrade.releases import FORMER, THIS, environment_of
from tests.upgrade.scripted import NODES, ROLLOUTS
from tests.upgrade.upgraded_worker import SHOP, order_of

pytestmark = pytest.mark.asyncio

PROGRAM = pathlib.Path(__file__).with_name("upgraded_process.py")
STEPS = {"key", "shops", "rooms", "lock", "queued", "worked"}


def read_lines(file):
    """Return the further lines of a growing file, except one that is still being written."""
    *lines, rest = file.read().split(b"\n")
    file.seek(-len(rest), os.SEEK_CUR)
    return lines


class Processes:
    """Nodes 1 to 3, and a client of each release."""

    steps = STEPS
    others = (("former client", FORMER), ("new client", THIS))

    def __init__(self, folder, members):
        self.folder, self.members = folder, members
        self.running = {}
        (folder / "ledger").touch()

    def program(self, name):
        """Return the arguments and the variables of a process."""
        number = [str(name)] if name in self.members else []
        return [PROGRAM, self.folder, json.dumps(self.members), *number], {}

    def start(self, name, release):
        arguments, variables = self.program(name)
        with self.errors(name).open("a") as errors:
            environment = environment_of(release) | variables
            self.running[name] = subprocess.Popen([sys.executable, *arguments], env=environment, stderr=errors)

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

    def ledger(self):
        return [json.loads(line) for line in (self.folder / "ledger").read_bytes().split(b"\n")[:-1]]

    async def all_make_progress(self):
        wanted = {(step, process.pid) for step in self.steps for process in self.running.values()}

        def have_progressed():
            for name, process in self.running.items():
                assert process.poll() is None, self.errors(name).read_text()
            lines = read_lines(ledger)
            wanted.difference_update((step, pid) for step, pid, *_ in map(json.loads, lines))
            return not wanted

        with (self.folder / "ledger").open("rb") as ledger:
            read_lines(ledger)
            await until(have_progressed, "each process has succeeded with each kind of call")

    def formats(self):
        return {int((self.folder / str(number) / "FORMAT").read_text().split()[-1]) for number in self.members}


class Workers(Processes):
    """Machines 1 to 3 under `Node.from_env`. The first has a second worker, so that two releases share its node."""

    steps = STEPS | {"sold", "mailed"}
    others = (("second worker", FORMER),)

    def program(self, name):
        number = name if name in self.members else 1
        return [PROGRAM.with_name("upgraded_worker.py"), self.folder], {
            "AIORAFT_SERVE_NODE_ID": str(number),
            "AIORAFT_SERVE_NODE_MEMBERS": ",".join(f"{id}={address}" for id, address in self.members.items()),
            "AIORAFT_SERVE_NODE_DATA_DIR": str(self.folder / str(number)),
        }


@contextlib.asynccontextmanager
async def former_cluster(folder, kind=Processes):
    with reserved_addresses(3) as members:
        processes = kind(folder, members)
        try:
            for name in members:
                processes.start(name, FORMER)
            for name, release in kind.others:
                processes.start(name, release)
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


async def test_first_calls_of_a_client_keep_their_order_at_former_nodes(run):
    await run.start(NODES, FORMER)
    await run.start(["client"], THIS)
    calls = "[(asyncio.ensure_future(keys.increment('a')), await asyncio.sleep(n % 2 / 1000))[0] for n in range(200)]"
    assert await run("client", f"await asyncio.gather(*{calls})") == [*range(1, 201)]


async def test_objects_have_the_same_results_and_digests_and_read_each_others_snapshots(tmp_path):
    def printed_by(*releases):
        command = [sys.executable, PROGRAM.with_name("applied_objects.py"), tmp_path / "snapshot"]
        parts = [subprocess.check_output([*command, str(n)], env=environment_of(it)) for n, it in enumerate(releases)]
        return b"".join(parts).splitlines()

    assert printed_by(FORMER, THIS, FORMER) == printed_by(FORMER, FORMER, FORMER)


@pytest.mark.parametrize("kills", [False, True], ids=["closed", "killed"])
async def test_a_program_is_upgraded_and_goes_back_under_load(tmp_path, kills):
    async with former_cluster(tmp_path) as processes:
        for release, numbers in ROLLOUTS:
            assert max(processes.formats()) <= 7  # only a version upgrade needs format 8
            for number in numbers:
                await processes.restart(number, release, kills=kills)
        await check_ledger(processes)
        for name in ("former client", "new client", *processes.members):  # without nodes, a client closes slowly
            await processes.stop(name)
        assert processes.formats() == {10}


async def check_orders(workers):
    """The copy of each node has every acknowledged order, once."""
    sold = [details for step, _, *details in workers.ledger() if step == "sold"]
    for number in workers.members:
        address = (
            "unix:" + EndpointFile.read(str(workers.folder / str(number))).socket
        )  # over TCP, it would go to the leader
        async with aioraft.connect([address]) as client:
            shop = {name: kind.on(client, name) for name, kind in SHOP.items()}
            orders, numbered, history = [await shop[name].items() for name in ("orders", "numbered", "history")]
            names = await shop["names"].all()
        appended = {order.name: order for order in history}
        assert len(appended) == len(history)
        for name, number in sold:
            assert orders[name] == numbered[number] == appended[name] == order_of(name)
            assert name in names


async def test_an_application_under_from_env_is_upgraded_and_goes_back_under_load(tmp_path):
    async with former_cluster(tmp_path, Workers) as workers:
        all_but_last = 1, 2, "second worker"
        for release, names, killed in (
            (THIS, all_but_last, [1]),
            (FORMER, all_but_last, [2, "second worker"]),
            (THIS, (*all_but_last, 3), [3]),
        ):
            for name in names:
                await workers.restart(name, release, kills=name in killed)
            await check_orders(workers)
        await check_ledger(workers)
        for name in list(workers.running)[::-1]:
            await workers.stop(name)
