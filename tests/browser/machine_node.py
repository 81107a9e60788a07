"""A node whose state machine fails on request: python machine_node.py ID MEMBERS URLS DATA_DIR [next]."""

from __future__ import annotations

import contextlib
import json
import pathlib
import sys
import time
import urllib.parse

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.sqlite import SQLiteStateMachine

NUMBER, FOLDER = int(sys.argv[1]), pathlib.Path(sys.argv[4])


class Notes(SQLiteStateMachine[None]):
    """Tests inject faults by creating files in `FOLDER`."""

    schema = {1: "CREATE TABLE note (text BLOB);"}  # noqa: RUF012

    def apply(self, entry: aioraft.Entry) -> None:
        while (FOLDER / f"stall-{NUMBER}").exists():
            time.sleep(0.05)
        if entry.data.startswith(b"fail"):
            raise KeyError(entry.data)
        self.db.execute("INSERT INTO note VALUES (?)", [entry.data])

    def scheduled_command(self) -> None:
        if (FOLDER / "break-schedule").exists():
            raise RuntimeError("a private payload")


class NextNotes(Notes):
    schema = {**Notes.schema, 2: "ALTER TABLE note RENAME text TO body;"}  # noqa: RUF012


def main() -> None:
    members, urls = ({int(one): address for one, address in json.loads(given).items()} for given in sys.argv[2:4])
    node = aioraft.Node(
        id=NUMBER,
        members=members,
        data_dir=FOLDER / str(NUMBER),
        state_machine=NextNotes() if sys.argv[5:] == ["next"] else Notes(),
        metadata={"http": urls[NUMBER]},
    )

    async def propose(request: web.Request) -> web.Response:
        with contextlib.suppress(aioraft.ApplyError):
            await node.propose(await request.read())
        return web.Response()

    app = web.Application()
    aioraft.aiohttp.setup(app, node)
    app.router.add_post("/commands", propose)
    app.add_subapp("/raft", aioraft.aiohttp.admin(node, open_to="loopback"))
    url = urllib.parse.urlsplit(urls[NUMBER])
    web.run_app(app, host=url.hostname, port=url.port, print=None)


if __name__ == "__main__":
    main()
