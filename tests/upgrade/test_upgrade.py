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
from aioraft import _core
from aioraft._binding._cluster._notice import Notice
from aioraft.objects import Dict, Queue
from processes import DEADLINE_S, reserved_addresses
from releases import FORMER, FORMER_FORMAT, THIS, beside_format_2, environment_of
from upgraded_worker import SHOP, order_of
from waiting import until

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
        return {_core.inspect(str(self.folder / str(number)))["format"] for number in self.members}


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


async def test_objects_have_the_same_results_and_digests_and_read_each_others_snapshots(tmp_path):
    def printed_by(*releases):
        command = [sys.executable, PROGRAM.with_name("applied_objects.py"), tmp_path / "snapshot"]
        parts = [subprocess.check_output([*command, str(n)], env=environment_of(it)) for n, it in enumerate(releases)]
        return b"".join(parts).splitlines()

    assert printed_by(FORMER, THIS, FORMER) == printed_by(FORMER, FORMER, FORMER)


@pytest.mark.parametrize("kills", [False, True], ids=["closed", "killed"])
async def test_a_program_without_jobs_is_upgraded_and_goes_back_under_load(tmp_path, kills, monkeypatch):
    monkeypatch.setenv("WITHOUT_JOBS", "1")
    monkeypatch.setattr(Processes, "steps", STEPS - {"queued", "worked"})
    async with former_cluster(tmp_path) as processes:
        for release in (THIS, FORMER):
            for number in processes.members:
                await processes.restart(number, release, kills=kills)
        await check_ledger(processes)
        for name in ("former client", "new client", *processes.members):  # without nodes, a client closes slowly
            await processes.stop(name)
        assert max(processes.formats()) <= FORMER_FORMAT


async def check_orders(workers):
    """The copy of each node has every acknowledged order, once."""
    sold = [details for step, _, *details in workers.ledger() if step == "sold"]
    for number in workers.members:
        address = "unix:" + Notice.read(str(workers.folder / str(number))).socket  # over TCP, it would go to the leader
        async with aioraft.connect([address]) as client:
            shop = {name: kind.on(client, name) for name, kind in SHOP.items()}
            orders, numbered, history = [await shop[name].items() for name in ("orders", "numbered", "history")]
            names = await shop["names"].all()
        appended = {order.name: order for order in history}
        assert len(appended) == len(history)
        for name, number in sold:
            assert orders[name] == numbered[number] == appended[name] == order_of(name)
            assert name in names


@pytest.mark.skipif(FORMER_FORMAT < 6, reason="needs FORMER=a25c7c7c or later")
async def test_an_application_under_from_env_goes_back_before_its_last_node_and_is_upgraded_under_load(tmp_path):
    async with former_cluster(tmp_path, Workers) as workers:
        first = 1, 2, "second worker"
        for release, names, killed in (THIS, first, [1]), (FORMER, first, first[1:]), (THIS, (*first, 3), [3]):
            for name in names:
                await workers.restart(name, release, kills=name in killed)
            await check_orders(workers)
        await check_ledger(workers)
        for name in list(workers.running)[::-1]:
            await workers.stop(name)


@beside_format_2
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


def calls_of_level_5(calls, keys, grant):
    async def copy(t):
        await t.on(keys).put("new/copy", await t.on(keys).get("none") or 0)

    return [
        lambda: calls.transact(copy, timeout=None),
        lambda: calls.transact(lambda t: t.on(keys).put("new/blind", 1), timeout=None),
        lambda: calls.transact(copy, key="once", timeout=None),
        lambda: aioraft.using(keys, key="once").put("new/keyed", 1, timeout=None),
        lambda: keys.put("new/fenced", 1, holding=grant, timeout=None),
    ]


async def check_refusals(calls, keys):
    """The calls have no timeout, so they must not wait for the upgrade."""
    async with asyncio.timeout(DEADLINE_S), calls.lock("fence") as grant:
        for call in (*calls_of_level_5(calls, keys, grant), lambda: calls.propose(b"", holding=grant, timeout=None)):
            with pytest.raises(aioraft.NotCommittedError, match="upgrade"):
                await call()
    assert await keys.keys("new/") == []


@beside_format_2
async def test_transactions_keys_and_fences_are_refused_until_the_last_upgrade(tmp_path):
    async def check_client_of(number):
        async with aioraft.connect([processes.members[number]]) as client:
            await check_refusals(client, Dict[int].on(client, "keys"))
            shop = await client.groups("shops", Dict[int]).open("0")
            await check_refusals(shop, shop.state)

    async with former_cluster(tmp_path) as processes:
        await check_client_of(1)
        await processes.stop(1)
        objects = {"keys": Dict[int](), "jobs": Queue[str]()}
        async with aioraft.Node(id=1, members=processes.members, data_dir=tmp_path / "1", objects=objects) as node:
            node.groups("rooms", Dict[int], replicas=2)
            shop = await node.groups("shops", Dict[int]).open("0")
            for leader in (2, 1):
                if (present := (await node.wait_for_leader()).leader) != leader:
                    admin = _core.AdminClient(processes.members[present], cluster=node.cluster)
                    await asyncio.to_thread(admin.transfer_leader, leader, DEADLINE_S)
                await check_refusals(node, objects["keys"])
                await check_refusals(shop, shop.state)
                await check_client_of(leader)
        processes.start(1, FORMER)  # the refused calls have not raised the format
        await processes.all_make_progress()

        for number in processes.members:
            await processes.restart(number, THIS)
        async with aioraft.connect(processes.members.values()) as client, client.lock("fence") as grant:
            keys = Dict[int].on(client, "keys")
            for call in calls_of_level_5(client, keys, grant):
                await call()
            assert await keys.keys("new/") == ["new/blind", "new/copy", "new/fenced", "new/keyed"]
        await processes.all_make_progress()  # the former release's client too
        await check_ledger(processes)
