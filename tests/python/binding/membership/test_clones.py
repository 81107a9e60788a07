"""Two copies of one data directory (rule M9)."""

import asyncio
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

WARNING = "was copied or moved"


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


async def test_a_directory_that_has_moved_warns_once_and_works(three, caplog):
    await three.nodes[2].aclose()
    await (await three.start(3)).aclose()
    assert WARNING not in caplog.text
    three.copy_third()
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
