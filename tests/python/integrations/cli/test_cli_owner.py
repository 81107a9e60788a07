"""Commands that root runs on the data directory of another user."""

import asyncio
import os
import sys

import pytest

from aioraft import _cli
from aioraft._cli._disk._file_ownership import keeping_owner
from aioraft.objects import Counter
from aioraft.testing import Cluster

pytestmark = pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="only root changes owners")
SERVICE = (4321, 4322)


def owners(*paths):
    return {(it.stat().st_uid, it.stat().st_gid) for it in paths}


@pytest.mark.slow
@pytest.mark.asyncio
async def test_restore_and_recover_leave_files_of_the_service(tmp_path, monkeypatch, capsys):
    backup, empty = str(tmp_path / "backup"), tmp_path / "empty"
    async with Cluster(2, objects={"n": Counter()}, groups={"g": Counter}, data_dir=tmp_path / "old") as cluster:
        await (await cluster.groups(1, "g").open("a")).snapshot()
        node = cluster.nodes[0]
        await asyncio.to_thread(_cli.main, ["backup", backup, "--node", node.address, "--cluster", node.cluster])
    monkeypatch.setenv("SUDO_USER", "ann")
    _cli.main(["restore", backup, str(tmp_path / "of-root")])
    assert "chown" in capsys.readouterr().err
    empty.mkdir()
    for path in (tmp_path, *tmp_path.rglob("*")):
        os.chown(path, *SERVICE)
    old = min((tmp_path / "old").iterdir())
    for top, command in {
        empty: ["restore", backup, str(empty)],
        tmp_path / "new": ["restore", backup, str(tmp_path / "new/below")],
        old: ["recover", str(old), "--yes"],
    }.items():
        assert _cli.main(command) == _cli.main(["inspect", command[1 if top == old else 2]]) == 0
        assert owners(top, *top.rglob("*")) == {SERVICE}


def test_earlier_files_and_the_targets_of_links_keep_their_owner(tmp_path):
    data, other = tmp_path / "data", tmp_path / "other"
    for file in (kept := [data / "earlier", other / "soft", other / "hard"]):
        file.parent.mkdir(exist_ok=True)
        file.touch()
    os.chown(data, *SERVICE)
    with keeping_owner(str(data)):
        (data / "folder").symlink_to(other)
        (data / "soft").symlink_to(other / "soft")
        (data / "hard").hardlink_to(other / "hard")
    assert SERVICE not in owners(other, *kept)
