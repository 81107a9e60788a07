"""This release's `aioraft recover` and `aioraft backup`, with the nodes and backups of the former release."""

import shutil

import pytest

from tests.upgrade.releases import FORMER
from tests.upgrade.scripted import NODES

pytestmark = pytest.mark.asyncio


async def test_recover_recognizes_the_running_members(run):
    data_dir = str(run.folder / "3")
    await run.start(NODES, FORMER)
    await run.stop(3)
    refusal = await run.tool("recover", data_dir, "--yes", node=None, status=5)
    assert "still running (" in refusal
    assert all(run.members[number] in refusal for number in (1, 2))
    for number in (1, 2):
        await run.stop(number)
    await run.tool("recover", data_dir, "--yes", node=None)


async def test_a_backup_is_replaced_by_its_own_cluster_only(run):
    file = run.folder / "nightly"
    await run.start(NODES, FORMER)
    await run.tool("backup", str(file), release=FORMER)
    await run.tool("backup", str(file))
    assert not list(run.folder.glob("nightly.*"))
    await run.tool("backup", str(file), release=FORMER)
    good = file.read_bytes()
    for number in NODES:
        await run.stop(number)
        shutil.rmtree(run.folder / str(number))
    await run.start(NODES, FORMER)
    await run.tool("backup", str(file))
    assert file.with_suffix(".kept-1").read_bytes() == good
