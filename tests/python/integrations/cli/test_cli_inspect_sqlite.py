"""`aioraft inspect` and `recover` check the SQLite database in a data directory."""

import asyncio
import contextlib
import json
import pathlib
import re
import shutil
import sqlite3
import subprocess
import sys
import tarfile

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._command import ExitStatus
from aioraft.sqlite import Database, _inspection, connect
from aioraft.testing import Cluster
from tests.support.databases import (
    FUTURE_VIEW,
    Ledger,
    Statements,
    configured,
    destroy_page,
    fill,
    set_writer_release,
    sql,
    tamper,
)
from tests.support.documents import blocks, text_of
from tests.support.machines import Kept
from tests.support.moments import compact_all, restored_node
from tests.support.processes import reserved_addresses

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


def test_force_accepts_a_corrupt_database_and_says_what_is_damaged(data_dir, capsys):
    destroy_page(data_dir / FILE, "by_day")
    assert tool("recover", data_dir, "--yes") == ExitStatus.UNREADABLE
    assert "--force" in capsys.readouterr().err
    assert tool("recover", data_dir, "--yes", "--force", "--json") == ExitStatus.OK
    output, warning = capsys.readouterr()
    [damage] = json.loads(output)["damage"]
    assert "table item or one of its indexes" in damage
    assert damage in warning


@pytest.mark.parametrize("loss", ["header", "schema", "truncated"])
def test_force_warns_before_the_prompt_that_the_node_cannot_start(loss, data_dir, capsys, monkeypatch):
    LOSSES[loss](data_dir / FILE)
    warnings = []
    monkeypatch.setattr("builtins.input", lambda _prompt: warnings.append(capsys.readouterr().err))
    assert tool("recover", data_dir, "--force") == ExitStatus.REFUSED
    assert "cannot start" in warnings[0]


def test_force_changes_nothing_for_a_sound_database(data_dir, capsys):
    assert tool("recover", data_dir, "--yes", "--force", "--json") == ExitStatus.OK
    output, warning = capsys.readouterr()
    assert (json.loads(output)["damage"], json.loads(output)["unchecked"], warning) == ([], [], "")


def lose_an_entry_and_a_page(file):
    LOSSES["outdated"](file)
    destroy_page(file, "by_day")


def damage_the_log_and_a_page(file):
    destroy_page(file, "by_day")
    for log_file in file.parents[1].rglob("*.raftlog"):
        log_file.write_bytes(b"\xff" * log_file.stat().st_size)


@pytest.mark.parametrize(
    "lose", [LOSSES["missing"], LOSSES["outdated"], lose_an_entry_and_a_page, damage_the_log_and_a_page]
)
def test_force_overrides_nothing_but_corruption(lose, data_dir, capsys):
    lose(data_dir / FILE)
    for options in ([], ["--force"]):
        assert tool("recover", data_dir, "--yes", *options) == ExitStatus.UNREADABLE
        assert "--force" not in capsys.readouterr().err
    assert list(data_dir.parent.iterdir()) == [data_dir]


def test_a_schema_of_a_newer_sqlite_is_unchecked_and_does_not_block_recovery(data_dir, capsys):
    tamper(data_dir, FUTURE_VIEW)
    set_writer_release(data_dir / FILE, 3_999_000)
    assert inspect(data_dir, "--json") == ExitStatus.OK
    report = json.loads(capsys.readouterr().out)
    assert report["damage"] == []
    assert "SQLite 3.999.0" in report["unchecked"][0]
    assert inspect(data_dir) == ExitStatus.OK
    assert "\nunchecked " in capsys.readouterr().out
    assert tool("recover", data_dir, "--yes", "--json") == ExitStatus.OK
    assert json.loads(capsys.readouterr().out)["unchecked"] == report["unchecked"]


def test_an_outdated_database_of_a_newer_sqlite_is_rejected(data_dir, capsys):
    LOSSES["outdated"](data_dir / FILE)
    tamper(data_dir, FUTURE_VIEW)
    set_writer_release(data_dir / FILE, 3_999_000)
    assert tool("recover", data_dir, "--yes", "--force") == ExitStatus.UNREADABLE
    assert "ends at entry" in capsys.readouterr().err


HOLD_LOCK = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.executescript("PRAGMA locking_mode = EXCLUSIVE; CREATE TABLE other (x)")
print(flush=True)
sys.stdin.read()
"""


def test_a_locked_database_is_unchecked_and_does_not_block_recovery(data_dir, capsys, monkeypatch):
    open_database = sqlite3.connect
    monkeypatch.setattr(sqlite3, "connect", lambda *args, **kwargs: open_database(*args, **kwargs, timeout=0))
    command = [sys.executable, "-c", HOLD_LOCK, data_dir / FILE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        (data_dir / f"{FILE}-shm").touch()
        assert tool("inspect", data_dir, "--json") == ExitStatus.UNREADABLE
        report = json.loads(capsys.readouterr().out)
        assert report["damage"] == []
        assert "locked" in report["unchecked"][0]
        assert tool("recover", data_dir, "--yes") == ExitStatus.OK
        assert "locked" in capsys.readouterr().err


def test_an_unreadable_database_is_unchecked(data_dir, capsys, monkeypatch):
    def deny(_path):
        raise PermissionError("Permission denied")

    monkeypatch.setattr(_inspection, "_size_bytes", deny)  # the mode of a file does not stop root
    assert inspect(data_dir, "--json") == ExitStatus.UNREADABLE
    output, error = capsys.readouterr()
    assert json.loads(output)["damage"] == []
    assert json.loads(output)["unchecked"][0] in error


SALVAGE = "docs/operations/recovery.md#a-damaged-sqlite-database"
NOTES = {
    "notes": """
        CREATE TABLE note (text TEXT UNIQUE);
        CREATE TABLE tag (name TEXT);
        CREATE INDEX by_name ON tag (name);
        CREATE VIRTUAL TABLE search USING fts5 (text);
        INSERT INTO note (rowid, text) VALUES (7, 'kept');
        INSERT INTO tag VALUES ('red');
        INSERT INTO search (rowid, text) VALUES (7, 'kept');
        CREATE VIRTUAL TABLE place USING rtree (id, x0, x1);
        INSERT INTO place VALUES (7, 0, 1);
    """
}
RECREATE_RTREE = """
    DROP TABLE place_node; DROP TABLE place_parent; DROP TABLE place_rowid;
    CREATE VIRTUAL TABLE place USING rtree (id, x0, x1);
    INSERT INTO place SELECT rowid, 0, 1 FROM note;
"""

needs_shell = pytest.mark.skipif(shutil.which("sqlite3") is None, reason="the page uses SQLite's shell")


async def run_in_shell(script, folder, stdin=""):
    # The shell must get its own release of the library, whichever this process has.
    prelude = (
        f'aioraft() {{ "{sys.executable}" -m aioraft "$@"; }}\nsqlite3() {{ LD_LIBRARY_PATH= command sqlite3 "$@"; }}\n'
    )
    command = ["sh", "-ec", prelude + script]
    return await asyncio.to_thread(subprocess.run, command, cwd=folder, input=stdin, text=True, timeout=60)


async def salvage(damaged, folder):
    """Damage a table or index of the survivor in `folder`/data/3. Return the status of the page's script."""
    async with Cluster(3, Database, data_dir=folder / "lost") as cluster:
        await connect(cluster.nodes[0], migrations=NOTES).migrate()
        await compact_all(cluster)
    data_dir = shutil.copytree(folder / "lost/node-3", folder / "data/3")
    destroy_page(data_dir / FILE, damaged)
    [script] = blocks(SALVAGE, "sh")
    return (await run_in_shell(script, folder)).returncode


async def repair(damaged, folder):
    """Make the page's repairs for what the dump has lost."""
    [recreate_search] = blocks(SALVAGE, "sql")
    statements = ""
    if damaged.startswith("search_") or damaged == "note":
        statements += recreate_search
    if damaged.startswith("place_") or damaged == "note":
        statements += recreate_search.partition("DROP TABLE")[0].replace("search", "place") + RECREATE_RTREE
    if damaged == "aioraft_migration":
        async with Cluster(1, Database, data_dir=folder / "fresh") as cluster:
            await connect(cluster.nodes[0], migrations=NOTES).migrate()
        (folder / "fresh/node-1").rename(folder / "new")
        [statements] = re.findall(r"`(ATTACH .*?)`", text_of(SALVAGE))
    (await run_in_shell(f"sqlite3 data/3/{FILE}; aioraft inspect data/3", folder, statements)).check_returncode()


@pytest.mark.asyncio
@needs_shell
@pytest.mark.parametrize(
    "damaged", ["by_name", "sqlite_autoindex_note_1", "tag", "note", "search_data", "place_node", "aioraft_migration"]
)
async def test_the_documented_salvage_allows_writes_backups_and_new_members(damaged, tmp_path):
    assert await salvage(damaged, tmp_path) == ExitStatus.OK
    await repair(damaged, tmp_path)
    tags = 0 if damaged == "tag" else 1
    notes = [] if damaged == "note" else [{"rowid": 7, "text": "kept"}]

    with reserved_addresses(4) as addresses:

        def node(number):
            members = {3: addresses[3], number: addresses[number]}
            folder = tmp_path / f"data/{number}"
            return aioraft.Node(
                id=number, members=members, data_dir=folder, cluster="aioraft.testing", state_machine=Database
            )

        async with node(3) as survivor, node(4) as newcomer:
            await connect(survivor, migrations=NOTES).execute("INSERT INTO tag VALUES ('new')")
            options = ("--node", addresses[3], "--cluster", "aioraft.testing")
            assert await asyncio.to_thread(tool, "backup", tmp_path / "backup", *options) == ExitStatus.OK
            assert await asyncio.to_thread(tool, "add", addresses[4], "--id", 4, *options) == ExitStatus.OK
            db = connect(newcomer)
            assert len(await db.fetch("SELECT name FROM tag")) == tags + 1
            assert await db.fetch("SELECT rowid, text FROM note") == notes
            assert await db.fetch("SELECT rowid, text FROM search('kept')") == notes
            assert len(await db.fetch("SELECT id FROM place WHERE x0 < 1")) == len(notes)
            await db.execute("INSERT INTO search VALUES ('new')")
            await db.execute("INSERT INTO place VALUES (8, 0, 1)")
    assert tool("export-sqlite", tmp_path / "backup", tmp_path / "exported") == ExitStatus.OK


@pytest.mark.asyncio
@needs_shell
async def test_a_salvaged_file_without_its_position_is_reported_and_can_be_imported(tmp_path, capfd):
    assert await salvage("aioraft_position", tmp_path) == ExitStatus.PROBLEM_FOUND
    assert "has no log position" in capfd.readouterr().out
    salvaged = tmp_path / "data/3" / FILE
    assert tool("import-sqlite", salvaged, tmp_path / "new", "--cluster", "aioraft.testing") == ExitStatus.OK
    async with restored_node(tmp_path / "new", state_machine=Database) as node:
        assert await connect(node, migrations=NOTES).fetch("SELECT text FROM search('kept')")
    salvaged.write_bytes(b"")
    assert inspect(tmp_path / "data/3") == ExitStatus.PROBLEM_FOUND
    assert "missing or empty" in capfd.readouterr().out
