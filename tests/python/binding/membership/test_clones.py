"""Two copies of one data directory (rule M9)."""

import asyncio
import json
import os
import shutil

import pytest
import pytest_asyncio

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Adder
from tests.support.processes import reserved_addresses
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

WARNING = "its original was not found"


class Three:
    """Three members, and a fourth address for a copy of the third one's directory."""

    def __init__(self, folder, addresses):
        self.folder, self.addresses, self.nodes = folder, addresses, []

    async def start(self, number, *, on_copy=False):
        members = {it: self.addresses[4 if on_copy and it == 3 else it] for it in (1, 2, 3)}
        data_dir = self.folder / ("copy" if on_copy else str(number))
        node = aioraft.Node(id=number, members=members, data_dir=data_dir, state_machine=Adder(), config=TEST_CONFIG)
        self.nodes.append(node)
        await node.start()
        return node

    def copy_third(self):
        shutil.copytree(self.folder / "3", self.folder / "copy")

    async def stop_and_copy_third(self):
        await self.nodes[2].propose(b"1")
        await self.nodes[2].aclose()
        self.copy_third()

    def edit_location(self, name, **changes):
        path = self.folder / name / "LOCATION"
        path.write_text(json.dumps(json.loads(path.read_text()) | changes))


@pytest_asyncio.fixture
async def three(tmp_path):
    with reserved_addresses(4) as addresses:
        three = Three(tmp_path, addresses)
        try:
            for node in [await three.start(number) for number in (1, 2, 3)]:
                await node.ready()
            await until(lambda: all(it.status().failures_tolerated for it in three.nodes), "all members to meet")
            yield three
        finally:
            await asyncio.gather(*(node.aclose() for node in three.nodes))


async def test_the_copy_of_a_running_member_does_not_start(three):
    three.copy_third()
    for _ in range(2):
        with pytest.raises(aioraft.ConfigError, match=f"a node that is still running at {three.addresses[3]}"):
            await three.start(3, on_copy=True)
    assert await three.nodes[2].propose(b"1") == 1


async def test_the_copy_of_a_stopped_member_starts_only_once_its_original_is_renamed(three):
    await three.stop_and_copy_third()
    with pytest.raises(aioraft.ConfigError, match="rename") as error:
        await three.start(3, on_copy=True)
    assert str(three.folder / "3") in str(error.value)
    (three.folder / "3").rename(three.folder / "retired")
    assert await (await three.start(3, on_copy=True)).propose(b"1") == 2


@pytest.mark.slow
async def test_the_original_of_a_refused_copy_is_still_the_member(three):
    await three.stop_and_copy_third()
    with pytest.raises(aioraft.ConfigError, match="still in place"):
        await three.start(3, on_copy=True)
    assert await (await three.start(3)).propose(b"1") == 2
    await three.nodes[-1].aclose()
    with pytest.raises(aioraft.ConfigError, match="still in place"):
        await three.start(3, on_copy=True)


@pytest.mark.slow
async def test_a_copy_is_refused_if_its_original_belongs_to_another_user(three, monkeypatch):
    await three.stop_and_copy_third()
    (three.folder / "3" / "LOCATION").unlink()  # as if it could not be read
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(aioraft.ConfigError, match="still in place"):
        await three.start(3, on_copy=True)


@pytest.mark.slow
@pytest.mark.parametrize("at_old_path", ["nothing", "an emptied directory", "another node", "a copy", "a link"])
async def test_a_copy_starts_if_its_original_is_gone(three, at_old_path):
    await three.stop_and_copy_third()
    original = three.folder / "3"
    if at_old_path in ("an emptied directory", "another node"):  # these keep the inode
        for path in original.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    else:
        original.rename(three.folder / "retired")
    if at_old_path == "another node":
        async with aioraft.Node(id=3, members={3: "127.0.0.1:0"}, data_dir=original):
            pass
    elif at_old_path == "a copy":
        shutil.copytree(three.folder / "copy", original)
    elif at_old_path == "a link":
        original.symlink_to(three.folder / "copy")
    assert await (await three.start(3, on_copy=True)).propose(b"1") == 2


@pytest.mark.slow
async def test_a_copy_starts_at_the_path_of_its_original(three):
    await three.stop_and_copy_third()
    (three.folder / "3").rename(three.folder / "retired")
    (three.folder / "copy").rename(three.folder / "3")
    assert await (await three.start(3)).propose(b"1") == 2


@pytest.mark.slow
async def test_a_copy_starts_on_another_machine_that_has_the_same_paths(three):
    await three.stop_and_copy_third()
    three.edit_location("copy", hardware=["02:00:00:00:00:99"])
    assert await (await three.start(3, on_copy=True)).propose(b"1") == 2


@pytest.mark.slow
@pytest.mark.parametrize("how", ["renamed", "mounted twice"])
async def test_the_same_directory_starts_at_another_path_without_a_warning(three, how, monkeypatch, caplog):
    await three.nodes[2].aclose()
    if how == "renamed":
        (three.folder / "3").rename(three.folder / "copy")
    else:  # a bind mount looks like a link that cannot be resolved
        (three.folder / "copy").symlink_to(three.folder / "3")
        monkeypatch.setattr(os.path, "realpath", os.path.abspath)
    assert await (await three.start(3, on_copy=True)).propose(b"1") == 1
    assert WARNING not in caplog.text


@pytest.mark.slow
async def test_a_recovered_copy_starts_beside_its_original(three):
    await three.stop_and_copy_third()
    await asyncio.gather(*(node.aclose() for node in three.nodes))
    assert await asyncio.to_thread(_cli.main, ["recover", str(three.folder / "copy"), "--yes"]) == ExitStatus.OK
    assert await (await three.start(3, on_copy=True)).propose(b"1") == 2


@pytest.mark.slow
@pytest.mark.parametrize("has_grown", [False, True])
async def test_the_copy_of_a_node_that_began_alone_starts_unless_its_cluster_has_grown(tmp_path, has_grown):
    def node(name):
        return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=tmp_path / name, state_machine=Adder())

    with reserved_addresses(1) as addresses:
        async with node("original") as original:
            await original.propose(b"1")
            if has_grown:
                await original.add_learner(2, addresses[1])
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    if has_grown:
        with pytest.raises(aioraft.ConfigError, match="still in place"):
            await node("copy").start()
    else:
        async with node("copy") as copy:
            assert await copy.propose(b"1") == 2


@pytest.mark.slow
async def test_a_directory_that_has_moved_warns_once_and_works(three, caplog):
    await three.nodes[2].aclose()
    await (await three.start(3)).aclose()
    assert WARNING not in caplog.text
    three.copy_third()
    (three.folder / "3").rename(three.folder / "retired")
    # Another node has taken over the former address.
    async with aioraft.Node(id=3, members={3: three.addresses[3]}, data_dir=None):
        for total in 1, 2:
            moved = await three.start(3, on_copy=True)
            assert await moved.propose(b"1") == total
            await moved.aclose()
    assert caplog.text.count(WARNING) == 1


@pytest.mark.slow
async def test_members_that_have_admitted_different_twins_say_so_until_that_member_is_removed(three, caplog):
    await asyncio.gather(*(node.aclose() for node in three.nodes))
    three.copy_third()
    three.edit_location("copy", hardware=["02:00:00:00:00:99"])  # on another machine
    for number, on_copy in (1, False), (2, True):
        pair = [await three.start(number), await three.start(3, on_copy=on_copy)]
        await until(lambda: pair[0].status().voters_connected == 2, "the admission")  # noqa: B023
        await asyncio.gather(*(node.aclose() for node in pair))
    first, second = await three.start(1), await three.start(2)
    found = "two different copies of the data directory of node 3"
    await until(lambda: all(found in (it.status().difference or "") for it in (first, second)), "both to notice")
    await until(lambda: sum(found in it and "aioraft recover" in it for it in caplog.messages) == 2, "both to log it")
    await first.ready()
    assert await asyncio.to_thread(_cli.main, ["status", "--node", first.address]) == ExitStatus.PROBLEM_FOUND
    await first.remove(3)
    await until(lambda: not any(found in (it.status().difference or "") for it in (first, second)), "the end")
