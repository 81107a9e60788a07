"""A file that raft-engine would mistake for one of the log's is refused, with advice that loses no data."""

import asyncio
import os
import shutil
import sys

import pytest
import pytest_asyncio

import aioraft
from aioraft import _cli, _core
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Adder, Kept

pytestmark = pytest.mark.asyncio

OWN = "0000000000000001.raftlog"
COPY = "0000000000000001-backup.raftlog"


async def add_one(data_dir):
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=Adder(), config=TEST_CONFIG)
    async with node:
        return await node.propose(b"1")


async def refusal(log):
    """Return the error of a start, which must change no file of the log."""
    before = {path: path.read_bytes() for path in log.iterdir()}
    with pytest.raises(aioraft.FatalError, match="stray file") as error:
        await add_one(log.parent)
    assert {path: path.read_bytes() for path in log.iterdir()} == before
    return str(error.value)


@pytest_asyncio.fixture
async def log(tmp_path):
    await add_one(tmp_path / "data")
    return tmp_path / "data" / "log"


@pytest.mark.mostly_slow()
@pytest.mark.parametrize(
    "name",
    [
        COPY,
        "0000000000000001 (copy).raftlog",
        "00000000000000012.raftlog",
        "+000000000000001.raftlog",
        "0000000000000000-old.raftlog",
        "2027010812000000-backup.raftlog",
        "0000000000000007-backup.rewrite",
        "0000000000000001.raftlog.reserved",
        "0000000000000001-backup.raftlog.reserved",
        "Sicherung vom März.raftlog",  # raft-engine would split the "ä"
    ],
)
async def test_a_copy_is_refused_until_it_is_moved_away(log, name):
    shutil.copy(log / OWN, log / name)
    error = await refusal(log)
    assert name in error
    assert "needs nothing" in error
    (log / name).unlink()
    assert await add_one(log.parent) == 2


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems allow no such name")
async def test_a_name_that_is_not_utf_8_is_named(log):
    (log / os.fsdecode(b"notes-\xff")).touch()
    assert "notes-" in await refusal(log)


@pytest.mark.slow
async def test_an_outdated_copy_is_not_needed(log, tmp_path):
    shutil.copy(log / OWN, tmp_path / COPY)
    await add_one(log.parent)
    shutil.move(tmp_path / COPY, log)
    assert "needs nothing" in await refusal(log)


@pytest.mark.slow
@pytest.mark.parametrize("preallocated", [0, 1 << 16])
async def test_a_copy_that_an_earlier_release_has_written_to_replaces_its_original(log, preallocated):
    outdated = (log / OWN).read_bytes()
    await add_one(log.parent)
    (log / OWN).rename(log / COPY)
    (log / OWN).write_bytes(outdated + bytes(preallocated))
    assert f"depends on it: move the outdated {OWN}" in await refusal(log)
    assert COPY in _core.inspect(str(log.parent))["damage"][0]
    (log / COPY).replace(log / OWN)
    assert await add_one(log.parent) == 3


@pytest.mark.slow
@pytest.mark.parametrize("suffix", [".raftlog", ".rewrite"])
async def test_a_renamed_file_gets_its_name_back(log, suffix):
    own = (log / OWN).with_suffix(suffix)
    stray = own.rename((log / COPY).with_suffix(suffix))
    assert f"depends on it: rename it to {own.name}" in await refusal(log)
    stray.rename(own)
    assert await add_one(log.parent) == 2


@pytest.mark.slow
async def test_neither_of_two_different_files_is_called_unneeded(log):
    (log / COPY).write_bytes((log / OWN).read_bytes()[:100] + b"other batches")
    assert "may depend on it" in await refusal(log)


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", [["inspect"], ["recover", "--yes"], ["replay", "--skip", "3"]], ids=lambda it: it[0]
)
async def test_offline_commands_name_the_file(log, command, capsys):
    shutil.copy(log / OWN, log / COPY)
    assert await asyncio.to_thread(_cli.main, [*command, str(log.parent)]) != 0
    assert COPY in "".join(capsys.readouterr())


async def test_files_that_raft_engine_ignores_block_no_start(log):
    for name in (f"{OWN}.bak", f"{OWN}~", f"Copy of {OWN}", f"._{OWN}", "1.raftlog", ".DS_Store", "März"):
        shutil.copy(log / OWN, log / name)
    (log / COPY).mkdir()
    assert await add_one(log.parent) == 2


@pytest.mark.slow
async def test_a_copy_of_a_snapshot_is_neither_used_nor_deleted(tmp_path):
    async def add_and_snapshot():
        async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=tmp_path, state_machine=Kept()) as node:
            total = await node.propose(b"1")
            await node.snapshot()
            return total

    await add_and_snapshot()
    snapshot = max((tmp_path / "snapshots").glob("*.snapshot"))
    copy = snapshot.with_stem(f"{snapshot.stem}-backup")
    copy.write_bytes(b"not a snapshot")
    assert [await add_and_snapshot(), await add_and_snapshot()] == [2, 3]
    assert copy.read_bytes() == b"not a snapshot"
