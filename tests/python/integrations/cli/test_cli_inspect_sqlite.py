"""`aioraft inspect` and `recover` check the SQLite database in a data directory."""

import asyncio
import contextlib
import pathlib
import shutil
import sqlite3
import tarfile

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus
from aioraft.sqlite import Database, connect
from aioraft.testing import Cluster
from tests.support.databases import Ledger, Statements, configured, fill, sql, tamper
from tests.support.machines import Kept
from tests.support.moments import compact_all, restored_node

pytestmark = pytest.mark.slow

FILE = "state-machine/state.sqlite3"
FORMATS = pathlib.Path(__file__).parents[3] / "formats"


def tool(*arguments):
    return _cli.main(list(map(str, arguments)))


def inspect(data_dir, *options):
    """Return the exit status, and check that nothing has changed."""

    def contents():
        return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in data_dir.rglob("*")}

    before = contents()
    status = tool("inspect", data_dir, *options)
    assert contents() == before
    return status


@pytest.fixture(scope="module")
def originals(tmp_path_factory):
    """The directory of a closed node, and its database as a kill would have left it, with all rows in the WAL."""

    async def write():
        async with Cluster(2, Statements, groups={"shops": Kept}, data_dir=folder) as cluster:
            await cluster.groups(1, "shops").open("one")
            await cluster.nodes[0].propose(sql(fill(30)))
            await compact_all(cluster)
            assert tool("inspect", folder / "node-1") == ExitStatus.OK
            shutil.copytree(folder / "node-1/state-machine", folder / "killed")

    folder = tmp_path_factory.mktemp("originals")
    asyncio.run(write())
    return folder


@pytest.fixture
def data_dir(originals, tmp_path):
    return shutil.copytree(originals / "node-1", tmp_path / "a ?#%ö")


LOSSES = {
    "missing": pathlib.Path.unlink,
    "missing directory": lambda file: shutil.rmtree(file.parent),
    "empty": lambda file: file.write_bytes(b""),
    "header": lambda file: file.write_bytes(bytes(100) + file.read_bytes()[100:]),
    "page": lambda file: file.write_bytes(file.read_bytes()[:-4096] + bytes(4096)),
    "schema": lambda file: file.write_bytes(file.read_bytes().replace(b"CREATE TABLE", b"CREATE \xffABLE")),
    "truncated": lambda file: file.write_bytes(file.read_bytes()[:-8192]),
    "created again": lambda file: tamper(file.parent, "DELETE FROM aioraft_position"),
    "outdated": lambda file: tamper(file.parent, "UPDATE aioraft_position SET entry_index = entry_index - 1"),
    "foreign": lambda file: tamper(file.parent, "DROP TABLE aioraft_position"),
}


@pytest.mark.parametrize("loss", LOSSES)
def test_a_lost_database_fails_both_commands(loss, data_dir, capsys):
    LOSSES[loss](data_dir / FILE)
    assert inspect(data_dir) == inspect(data_dir, "--group", "shops/one") == ExitStatus.PROBLEM_FOUND
    assert tool("recover", data_dir, "--yes") == ExitStatus.UNREADABLE
    assert all("cannot rebuild" in text for text in capsys.readouterr())
    assert list(data_dir.parent.iterdir()) == [data_dir]


def test_a_peer_can_replace_the_database_unless_the_quorum_is_lost(data_dir):
    (data_dir / FILE).unlink()
    assert tool("replay", data_dir, "--from", 2) == ExitStatus.OK
    assert inspect(data_dir) == ExitStatus.OK
    assert tool("recover", data_dir, "--yes") == ExitStatus.UNREADABLE


def test_the_wal_of_a_killed_node_counts(originals, data_dir):
    assert inspect(data_dir) == ExitStatus.OK
    shutil.copytree(originals / "killed", data_dir / "state-machine", dirs_exist_ok=True)
    assert inspect(data_dir) == ExitStatus.OK
    assert tool("recover", data_dir, "--yes") == ExitStatus.OK
    (data_dir / f"{FILE}-shm").unlink()
    assert inspect(data_dir) == ExitStatus.OK
    (data_dir / f"{FILE}-wal").unlink()
    assert inspect(data_dir) == ExitStatus.PROBLEM_FOUND


@pytest.mark.asyncio
async def test_an_imported_database_can_be_rebuilt_only_until_its_snapshot_is_replaced(tmp_path, capsys):
    with contextlib.closing(sqlite3.connect(tmp_path / "source")) as db:
        db.executescript("CREATE TABLE t AS SELECT 1 AS n")
    data_dir = tmp_path / "data"
    assert tool("import-sqlite", tmp_path / "source", data_dir, "--cluster", "aioraft.testing") == ExitStatus.OK
    assert inspect(data_dir) == ExitStatus.OK
    for _ in range(2):
        async with restored_node(data_dir, state_machine=Database) as node:
            assert await connect(node).fetch("SELECT n FROM t")
            await node.snapshot()
        assert inspect(data_dir) == ExitStatus.OK
    (data_dir / FILE).unlink()
    with pytest.raises(aioraft.FatalError, match="lost"):
        async with restored_node(data_dir, state_machine=Database):
            pass
    assert inspect(data_dir) == ExitStatus.PROBLEM_FOUND
    assert tool("recover", data_dir, "--yes") == ExitStatus.UNREADABLE
    assert "cannot rebuild" in capsys.readouterr().err, "a single node is not told to just start"


@pytest.mark.asyncio
async def test_a_missing_database_is_no_damage_while_the_log_is_complete(tmp_path):
    async with Cluster(1, Statements, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(sql(fill(1)))
        await cluster.crash(1)
        shutil.rmtree(tmp_path / "node-1/state-machine")
        assert inspect(tmp_path / "node-1") == ExitStatus.OK
        assert await (await cluster.restart(1)).query(b"SELECT id FROM shelf") == [(1,)]


@pytest.mark.asyncio
@pytest.mark.parametrize("collation", ["mine", "nocase", None])
async def test_the_applications_own_code_and_files_are_no_damage(collation, tmp_path):
    kind, command = Ledger, b"1"
    if collation is not None:
        kind = configured(lambda db: db.create_collation(collation, lambda left, right: int(right) - int(left)))
        table = f"CREATE TABLE t (k TEXT COLLATE {collation} PRIMARY KEY) WITHOUT ROWID"
        command = sql(table, "INSERT INTO t VALUES (1), (2)")
    async with Cluster(1, kind, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(command)
        await compact_all(cluster)
    assert inspect(tmp_path / "node-1") == ExitStatus.OK


def test_the_database_of_release_0_3_0_is_checked(tmp_path):
    with tarfile.open(FORMATS / "sqlite-8-0.3.0.tar.gz") as archive:
        archive.extractall(tmp_path, filter="data")
    assert inspect(tmp_path / "data/1") == ExitStatus.OK
    (tmp_path / "data/1" / FILE).unlink()
    assert inspect(tmp_path / "data/1") == ExitStatus.PROBLEM_FOUND
