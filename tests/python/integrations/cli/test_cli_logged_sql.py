"""`aioraft log --sql` and `aioraft inspect` show the redacted SQL of a write."""

import asyncio
import json
import sys

import pytest

import aioraft
from aioraft import _core
from aioraft._cli._command import ExitStatus
from aioraft.sqlite import Database, Statement, connect
from aioraft.sqlite._database._format import HEADER, Request, Step, encode_request
from aioraft.testing import Cluster
from tests.support.certificates import Authority
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

STALLING_PROGRAM = """
import asyncio, sys
import aioraft, aioraft.sqlite

ENDLESS = '''
    CREATE TABLE t (a DEFAULT 'secret'); /* allow recursion */
    WITH n (i) AS (SELECT 'secret' UNION ALL SELECT i FROM n) INSERT INTO t SELECT count(*) FROM n
'''

async def main():
    options = {"state_machine": aioraft.sqlite.Database, "cluster": "aioraft.testing"}
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=sys.argv[1], **options) as node:
        print(node.address, flush=True)
        await aioraft.sqlite.connect(node, migrations={"endless": ENDLESS}).migrate(timeout=None)

asyncio.run(main())
"""


def single_node(data_dir, state_machine, **settings):
    options = {"cluster": "aioraft.testing", "config": aioraft.Config(**settings)}
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=state_machine, **options)


async def test_log_shows_sql_only_when_asked(capsys, monkeypatch):
    async with Cluster(1, Database) as cluster, cluster.connect() as client:

        async def log(*options, **expected):
            return await Typed(capsys)("log", *options, "--node", cluster.nodes[0].address, **expected)

        db = connect(client, migrations={"first": "CREATE TABLE t (a); -- secret\nCREATE INDEX i ON t (a);"})
        await db.execute("INSERT INTO t VALUES (?), ('secret')", ["secret"], key="secret")
        for undecodable in (b"secret", HEADER + b"\0secret"):
            with pytest.raises(aioraft.ApplyError):
                await cluster.nodes[0].propose(undecodable)
        await db.batch(*(Statement(f"DELETE FROM t AS t{number // 2}") for number in range(24)))

        text = await log("--sql")
        assert "proposal: migration 'first'; CREATE TABLE t (a); CREATE INDEX i ON t (a)\n" in text
        assert "proposal: INSERT INTO t VALUES (?), (?)\n" in text
        assert text.count("(proposal)") == 2
        assert "AS t9; and 14 more" in text

        lines = await log("--sql", "--json")
        writes = [entry["sql"] for entry in map(json.loads, lines.splitlines()) if entry["sql"]]
        assert [(sql["migration"], len(sql["statements"])) for sql in writes] == [("first", 2), (None, 1), (None, 24)]
        assert "secret" not in text + lines
        assert "INSERT" not in await log("--json")

        monkeypatch.setitem(sys.modules, "_sqlite3", None)
        assert (await log()).count("(proposal)") == 5
        assert "sqlite3" in await log("--sql", status=ExitStatus.USAGE)


async def test_only_an_admin_gets_the_sql(capsys, tmp_path):
    authority = Authority(tmp_path)
    async with single_node(tmp_path / "data", Database, tls=authority.tls("node")) as node:

        async def log_as(role, **expected):
            tls = authority.tls(role, role=role)
            files = f"--tls-cert={tls.cert}", f"--tls-key={tls.key}", f"--tls-ca={tls.ca}"
            return await Typed(capsys)("log", "--sql", "--node", node.address, *files, **expected)

        await connect(node).execute("CREATE TABLE t (a)")
        assert "CREATE TABLE" in await log_as("admin")
        for role in ("unknown", "read-only", "client"):
            assert "role" in await log_as(role, status=ExitStatus.UNREACHABLE)


@pytest.mark.processes
async def test_a_stalled_write_is_shown_before_and_after_a_kill(capsys, tmp_path, monkeypatch):
    typed = Typed(capsys)
    data_dir = str(tmp_path / "data")
    endless = "WITH n (i) AS (SELECT ? UNION ALL SELECT i FROM n) INSERT INTO t SELECT count(*) FROM n"
    command = sys.executable, "-c", STALLING_PROGRAM, data_dir
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    try:
        address = (await process.stdout.readline()).decode().strip()
        await process.stderr.readuntil(b"is stalled in")
        await until(lambda: _core.inspect(data_dir)["replays"], "the record of the stall")
        assert endless in await typed("log", "--sql", "--node", address)
    finally:
        process.kill()
        await process.communicate()

    text = await typed("inspect", data_dir)
    assert "migration 'endless'" in text
    assert endless in text
    as_json = await typed("inspect", data_dir, "--json")
    [replay] = json.loads(as_json)["replays"]
    assert replay["stop"]["sql"] == {"migration": "endless", "statements": ["CREATE TABLE t (a DEFAULT ?)", endless]}
    assert "secret" not in text + as_json

    monkeypatch.setitem(sys.modules, "_sqlite3", None)
    monkeypatch.setitem(sys.modules, "sqlite3", None)
    assert "stalled at entry" in await typed("inspect", data_dir)


@pytest.mark.parametrize("entry_count", [1, 2])
async def test_inspect_does_not_blame_the_first_entry_of_a_batch(capsys, tmp_path, entry_count):
    class Failing(aioraft.StateMachine):
        def apply(self, entry):
            pass

        def apply_batch(self, entries):
            if entries[0].data:
                raise MemoryError
            return [None] * len(entries)

    async def run_until_stopped():
        async with single_node(tmp_path, Failing) as node:
            await node.propose(b"")
            await node.propose_many([encode_request(Request([Step("DELETE FROM t", [[]])]))] * entry_count)

    with pytest.raises(aioraft.RaftError):
        await run_until_stopped()
    text = await Typed(capsys)("inspect", str(tmp_path))
    assert "stopped at entry" in text
    assert ("DELETE FROM t" in text) == (entry_count == 1)
