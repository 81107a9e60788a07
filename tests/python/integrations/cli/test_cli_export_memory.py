"""`aioraft export --from` in a process that has less memory than the backup's objects."""

import asyncio
import subprocess
import sys

import pytest

from aioraft._binding._memory import _process_usage, _system_limits
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._data._backup_objects import BackupObjects
from aioraft.objects import Dict, Objects
from aioraft.testing import Cluster
from tests.support.moments import RETAINING, lines_of, now
from tests.support.typed import Typed

pytestmark = pytest.mark.asyncio

MIB = 1 << 20
SPARE_MIB, FILES_MIB = 48, 64

LIMITED = f"""
import resource, sys
from aioraft import _cli
from aioraft._cli._data import _export

used_bytes = int(open("/proc/self/statm").read().split()[5]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_DATA, (used_bytes + {SPARE_MIB * MIB},) * 2)
_cli.run()
"""


@pytest.fixture
def typed(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Typed(capsys)


def shop():
    return {"files": Dict[bytes](), "prices": Dict[int]()}


async def fill(objects, files_mib):
    await objects["prices"].put("bolt", 25)
    for number in range(files_mib):
        await objects["files"].put(str(number), bytes(MIB), timeout=60)


async def limited_export(*arguments):
    command = [sys.executable, "-c", LIMITED, "export", *arguments]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces this limit")
@pytest.mark.parametrize("group", [(), ("--group", "shops/north")], ids=["own log", "group"])
async def test_a_plain_backup_needs_memory_for_the_named_objects_only(typed, group):
    async with Cluster(1, objects=shop) as cluster:
        [node] = cluster.nodes
        owner = await node.groups("shops", lambda: Objects(shop())).open("north") if group else node
        await fill(owner.objects, FILES_MIB)
        await typed("backup", "night", "--node", node.address)
    small = await limited_export("prices", "--from", "night", *group)
    assert (small.returncode, [line["value"] for line in lines_of(small.stdout)]) == (0, [25]), small.stderr
    large = await limited_export("files", "--from", "night", *group)
    assert (large.returncode, large.stderr.count("\n")) == (Status.UNREADABLE, 1), large.stderr
    assert "memory" in large.stderr


@pytest.mark.slow
@pytest.mark.parametrize("place", ["base", "tail"])
async def test_a_moment_ends_with_a_sentence_before_a_container_would_kill_the_process(
    typed, tmp_path, monkeypatch, place
):
    async with Cluster(1, objects=shop, config=RETAINING, data_dir=tmp_path / "data") as cluster:
        [node] = cluster.nodes
        await fill(node.objects, 2 if place == "base" else 0)
        await typed("backup", "base", "--node", node.address)
        await fill(node.objects, 2 if place == "tail" else 0)
        await typed("backup", "moment", "--base", "base", "--at", now(), "--node", node.address)
    assert len(lines_of(await typed("export", "prices", "--from", "moment"))) == 1
    monkeypatch.setattr(_process_usage, "_tightest_limit", lambda: _system_limits.Limit(256 * MIB, 255 * MIB))
    assert "a point-in-time backup" in await typed("export", "prices", "--from", "moment", status=Status.UNREADABLE)


async def test_memory_that_runs_out_while_lines_are_written_ends_with_a_sentence(typed, monkeypatch):
    def no_memory(*_):
        raise MemoryError

    monkeypatch.setattr(BackupObjects, "records", no_memory)
    async with Cluster(1, objects=shop) as cluster:
        await fill(cluster.nodes[0].objects, 0)
        assert "incomplete" in await typed("export", "--node", cluster.nodes[0].address, status=Status.UNREADABLE)
