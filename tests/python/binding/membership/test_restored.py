"""A restore is whole or known to be unfinished, and makes no second cluster (rules M7 and M8)."""

import asyncio
import contextlib
import os
import subprocess
import sys

import pytest
import pytest_asyncio

import aioraft
from aioraft import _core
from aioraft._binding._cluster._split_brain_guard import SplitBrainGuard
from aioraft.objects import Dict
from aioraft.testing import TEST_CONFIG
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@pytest.fixture
def members():
    with reserved_addresses(3) as addresses:
        yield addresses


def node_of(number, members, folder):
    objects = {"seats": Dict[bytes]()}
    return aioraft.Node(id=number, members=members, data_dir=folder, objects=objects, config=TEST_CONFIG)


async def back_up(folder, mebibytes):
    async with node_of(1, {1: "127.0.0.1:0"}, folder / "lost") as node:
        await node.objects["seats"].put("1", b"ann")
        for number in range(mebibytes):
            await node.objects["seats"].put(f"large {number}", os.urandom(1 << 20), timeout=DEADLINE_S)
        admin = _core.AdminClient(node.address, cluster="default")
        await asyncio.to_thread(admin.backup, str(folder / "night"), False, True, DEADLINE_S)
    return folder / "night"


@pytest_asyncio.fixture
async def restore(tmp_path):
    backup = await back_up(tmp_path, 0)

    def restore(number):
        _core.restore(str(backup), str(tmp_path / str(number)), id=number, cluster="default")
        return tmp_path / str(number)

    return restore


async def test_m8_a_backup_that_is_restored_on_every_machine_makes_one_cluster_at_most(restore, members):
    nodes = [node_of(number, members, restore(number)) for number in members]
    try:
        errors = [*filter(None, await asyncio.gather(*(it.start() for it in nodes), return_exceptions=True))]
    finally:
        await asyncio.gather(*(it.aclose() for it in nodes))
    assert len(errors) >= 2
    assert all(isinstance(it, aioraft.ConfigError) and "on one machine only" in str(it) for it in errors)


@pytest.mark.slow
async def test_c14_a_restored_directory_is_readable_before_its_first_election(restore, members):
    async with node_of(1, members, restore(1)) as node:
        assert await node.objects["seats"].get("1", stale=True) == b"ann"
        assert node._core.readable_from == 0


async def test_m8_it_asks_until_it_has_first_served_and_not_afterwards(restore, members, tmp_path):
    folder = restore(1)
    async with node_of(2, {2: members[2]}, None) as other:
        await other.ready()
        for _ in range(2):
            with pytest.raises(aioraft.ConfigError, match=f"node 2 at {members[2]} belongs to another cluster"):
                await node_of(1, members, folder).start()
    async with node_of(3, members, tmp_path / "empty"), node_of(1, members, folder) as node:
        assert await node.objects["seats"].get("1") == b"ann"
    async with node_of(2, {2: members[2]}, None) as other:
        await other.ready()
        async with node_of(1, members, folder) as node:
            assert await node.objects["seats"].get("1") == b"ann"


async def test_m8_no_call_is_served_while_it_asks(restore, members, monkeypatch):
    asked, answer = asyncio.Event(), asyncio.get_running_loop().create_future()

    async def has_cluster(self, address):
        asked.set()
        return await answer

    monkeypatch.setattr(SplitBrainGuard, "has_cluster", has_cluster)
    node = node_of(1, members, restore(1))
    starting = asyncio.create_task(node.start())
    await asked.wait()
    client = aioraft.connect(members[1], objects={"seats": Dict[bytes]()})
    connecting = asyncio.create_task(client.start())
    try:
        for call in node.read_barrier, lambda: node.objects["seats"].put("3", b"eve"):
            with pytest.raises(aioraft.RaftError):
                await call()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.5):
                await asyncio.shield(connecting)
                await client.objects["seats"].put("2", b"bob")
        answer.set_result(False)
        await asyncio.gather(starting, connecting)
        assert await client.objects["seats"].keys() == ["1"]
    finally:
        await client.aclose()
        await node.aclose()


@pytest.mark.slow
@pytest.mark.parametrize("killed_at", ["RESTORED", "snapshots/*.part", "reading its pipe"])
async def test_m7_a_killed_restore_is_refused_by_a_node_and_can_be_repeated(killed_at, members, tmp_path):
    backup, folder = await back_up(tmp_path, 30), tmp_path / "new"
    is_piped = killed_at == "reading its pipe"
    command = [sys.executable, "-m", "aioraft", "restore", "-" if is_piped else backup, folder]

    def kill_restore():
        with subprocess.Popen(command, stdin=subprocess.PIPE, env=os.environ | {"TMPDIR": str(tmp_path)}) as process:
            if is_piped:
                process.stdin.write(bytes(1 << 20))  # more than a pipe holds, so it is being read
            while not is_piped and process.poll() is None and not any(folder.glob(killed_at)):
                pass
            process.kill()

    await asyncio.to_thread(kill_restore)
    if not is_piped and not any(folder.glob("snapshots/*.part")) and any(folder.glob("snapshots/*")):
        pytest.skip("the restore was quicker than the kill")
    (folder / "notes").write_text("keep")
    joining = aioraft.Node.join(name="a", seeds=[members[2]], advertise=members[1], data_dir=folder)
    for node in node_of(1, {1: members[1]}, folder), joining:
        with pytest.raises(aioraft.ConfigError, match="has not finished"):
            await node.start()
    await asyncio.to_thread(_core.restore, str(backup), str(folder), id=1, cluster="default")
    async with node_of(1, {1: members[1]}, folder) as node:
        assert await node.objects["seats"].size(timeout=DEADLINE_S) == 31
        await until(lambda: not any(folder.glob("snapshots/*.part")), "the end of the unfinished file")
    assert (folder / "notes").read_text() == "keep"
