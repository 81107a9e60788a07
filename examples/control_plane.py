"""The control plane of a GPU cluster, on `aioraft.sqlite.Database`: run `python examples/control_plane.py 8081`.

    curl -N http://127.0.0.1:8081/events &
    curl -X PUT 'http://127.0.0.1:8081/agents/a100?gpus=8'
    curl -X POST -H 'Idempotency-Key: first' 'http://127.0.0.1:8081/sessions?gpus=2'

For three machines, set AIORAFT_ID and AIORAFT_MEMBERS as in docs/guide/sqlite.md. Timeouts are in cluster time, which
stops during an outage, so no agent is declared dead for heartbeats that the cluster could not take. There is no login.
"""

import contextlib
import json
import sys
from typing import Any

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.sqlite import Connection, Database, Statement, connect

TIMEOUTS = {"heartbeat_s": 30, "idle_s": 600}

# Triggers write the events, so each is committed together with its change.
SCHEMA = """
CREATE TABLE agent (name TEXT PRIMARY KEY, gpus INTEGER NOT NULL, state TEXT NOT NULL, seen REAL NOT NULL);
CREATE TABLE session (
    id INTEGER PRIMARY KEY, gpus INTEGER NOT NULL, state TEXT NOT NULL, agent TEXT REFERENCES agent, used REAL
);
CREATE INDEX session_by_state ON session (state, agent);
CREATE TABLE event (id INTEGER PRIMARY KEY AUTOINCREMENT, subject TEXT NOT NULL, state TEXT NOT NULL);

CREATE TRIGGER agent_added AFTER INSERT ON agent BEGIN
    INSERT INTO event (subject, state) VALUES ('agents/' || new.name, new.state);
END;
CREATE TRIGGER agent_changed AFTER UPDATE ON agent WHEN new.state != old.state BEGIN
    INSERT INTO event (subject, state) VALUES ('agents/' || new.name, new.state);
    UPDATE session SET state = 'lost' WHERE state = 'running' AND agent = new.name;
END;
CREATE TRIGGER session_added AFTER INSERT ON session BEGIN
    INSERT INTO event (subject, state) VALUES ('sessions/' || new.id, new.state);
END;
CREATE TRIGGER session_changed AFTER UPDATE ON session WHEN new.state != old.state BEGIN
    INSERT INTO event (subject, state) VALUES ('sessions/' || new.id, new.state);
END;

-- The oldest pending session that fits anywhere, and the fullest agent that has room for it.
CREATE VIEW placement AS
    SELECT session.id AS session_id, host.name AS host FROM session, (
        SELECT name, gpus - (SELECT total(gpus) FROM session WHERE state = 'running' AND agent = name) AS free
        FROM agent WHERE state = 'alive'
    ) AS host
    WHERE session.state = 'pending' AND session.gpus <= host.free
    ORDER BY session.id, host.free, host.name LIMIT 1;
"""
MIGRATIONS = {"001_schema": SCHEMA}

SILENT = "state = 'alive' AND seen < cluster_time() - :heartbeat_s"
IDLE = "state = 'running' AND used < cluster_time() - :idle_s"
# The last event makes the result differ after each round, so the watch yields again while there is more work.
WORK = f"""
    SELECT (SELECT max(id) FROM event) WHERE EXISTS (SELECT * FROM placement)
    OR EXISTS (SELECT * FROM agent WHERE {SILENT}) OR EXISTS (SELECT * FROM session WHERE {IDLE})
"""
PLACE = """
    UPDATE session SET state = 'running', agent = (SELECT host FROM placement), used = cluster_time()
    WHERE id = (SELECT session_id FROM placement)
"""
HEARTBEAT = """
    INSERT INTO agent VALUES (:name, :gpus, 'alive', cluster_time())
    ON CONFLICT (name) DO UPDATE SET gpus = :gpus, state = 'alive', seen = cluster_time()
"""

DB = web.AppKey("db", Connection)
routes = web.RouteTableDef()


async def schedule(db: Connection) -> None:
    """Run in one process at a time. Each statement checks its condition again, so a late heartbeat still counts."""
    async for work in db.watch(WORK, TIMEOUTS):
        if work:
            await db.batch(
                Statement(f"UPDATE agent SET state = 'dead' WHERE {SILENT}", TIMEOUTS),
                Statement(f"UPDATE session SET state = 'expired' WHERE {IDLE}", TIMEOUTS),
                Statement(PLACE),
            )


def number(text: str) -> int:
    if not (text.isdecimal() and len(text) <= 18):
        raise web.HTTPBadRequest(text="`gpus` and Last-Event-ID are numbers.")
    return int(text)


@routes.put("/agents/{name}")
async def heartbeat(request: web.Request) -> web.Response:
    """Register an agent or keep it alive, and return the sessions that it should be running."""
    agent = {"name": request.match_info["name"], "gpus": number(request.query.get("gpus", ""))}
    _, sessions = await request.app[DB].batch(
        Statement(HEARTBEAT, agent),
        Statement("SELECT id, gpus FROM session WHERE state = 'running' AND agent = :name ORDER BY id", agent),
    )
    return web.json_response(sessions.rows)


@routes.post("/sessions")
async def submit(request: web.Request) -> web.Response:
    """A retry with the same key gets the same session, from any process."""
    if not (key := request.headers.get("Idempotency-Key")):
        raise web.HTTPBadRequest(text="A submission needs an Idempotency-Key.")
    gpus = number(request.query.get("gpus", ""))
    result = await request.app[DB].execute("INSERT INTO session (gpus, state) VALUES (?, 'pending')", [gpus], key=key)
    return web.json_response({"id": result.lastrowid})


@routes.post(r"/sessions/{id:\d{1,18}}/use")
async def use(request: web.Request) -> web.Response:
    """Postpone a session's idle timeout, and return its state."""
    update = "UPDATE session SET used = cluster_time() WHERE id = ? RETURNING state, agent"
    result = await request.app[DB].execute(update, [int(request.match_info["id"])])
    if not result.rows:
        raise web.HTTPNotFound
    return web.json_response(result.rows[0])


@routes.get("/events")
async def events(request: web.Request) -> web.StreamResponse:
    """Send the events after the caller's last one, which it may have got from any process."""
    after = number(request.headers.get("Last-Event-ID", "0"))
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await response.prepare(request)
    with contextlib.suppress(ConnectionError):
        try:
            async for event in request.app[DB].follow("event", after=after):
                await response.write(f"id: {event['id']}\ndata: {json.dumps(event)}\n\n".encode())
        except aioraft.MissedMessagesError:  # a backup was restored, so the caller must begin again
            await response.write(b"id: 0\nevent: reset\ndata:\n\n")
    return response


def application(node: aioraft.Calls[Any] | None = None) -> web.Application:
    """Return the service. A test can pass it a client of `raft_cluster`."""
    node = node or aioraft.Node.from_env(state_machine=Database)
    app = web.Application()
    db = app[DB] = connect(node, migrations=MIGRATIONS)
    app.add_routes(routes)
    app.add_subapp("/raft", aioraft.aiohttp.admin(node))  # includes /raft/readyz
    aioraft.aiohttp.setup(app, node, tasks=[lambda: node.election("scheduler").run(lambda _: schedule(db))])
    return app


if __name__ == "__main__":
    web.run_app(application(), host="127.0.0.1", port=int(sys.argv[1]), shutdown_timeout=2)
