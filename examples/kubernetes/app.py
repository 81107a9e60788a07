"""A key-value service that keeps its data in its own pods. `statefulset.yaml` runs it.

PUT /keys/{key} with the value as the body, GET and DELETE /keys/{key}; the probes are /readyz and /healthz. The
dashboard and /metrics are on another port, which clients do not reach.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import signal
import sys

from aiohttp import web
from aiohttp.typedefs import Handler

import aioraft
import aioraft.aiohttp

READY_TIMEOUT_S = 1.0
"""Shorter than the timeout of the readiness probe, so that the probe gets an answer that says why it has failed."""
DRAIN_S = 5.0
"""How long pending requests may take after SIGTERM. Then the node has `close_timeout` to close."""


class Dictionary(aioraft.StateMachine[str | None]):
    """A command is a JSON pair [key, value]; its result is the previous value."""

    def __init__(self) -> None:
        self.items: dict[str, str] = {}

    def apply(self, entry: aioraft.Entry) -> str | None:
        key, value = json.loads(entry.data)
        before = self.items.pop(key, None)
        if value is not None:
            self.items[key] = value
        return before

    def snapshot(self) -> bytes:
        """Return the current state, so that the node can remove older entries from its log."""
        return json.dumps(self.items).encode()

    def restore(self, data: bytes) -> None:
        """Replace the state: at a start, or when the other nodes have removed entries that this one lacks."""
        self.items = json.loads(data)


def read_tls(environment: dict[str, str]) -> aioraft.TLS | None:
    """Return the pod's certificate, if it has one. The drain in the preStop hook reads the same variables."""
    if "AIORAFT_TLS_CERT" not in environment:
        return None
    return aioraft.TLS(
        cert=environment["AIORAFT_TLS_CERT"], key=environment["AIORAFT_TLS_KEY"], ca=environment["AIORAFT_TLS_CA"]
    )


def make_node(state: Dictionary, environment: dict[str, str]) -> aioraft.Node[str | None]:
    """Build this pod's node from environment variables. The manifest sets the same variables for every pod."""
    tls = read_tls(environment)
    return aioraft.Node.join(
        name=environment["POD_NAME"],
        seeds=environment["SEEDS"].split(","),
        bootstrap_expect=int(environment["BOOTSTRAP_EXPECT"]),
        advertise=environment["ADVERTISE"],
        listen=environment["LISTEN"],
        data_dir=environment["DATA_DIR"],
        cluster=environment["CLUSTER"],
        state_machine=state,
        voters=3,
        zone=environment.get("ZONE") or None,
        forget_after=3600,
        # Without a certificate, nothing is encrypted: networkpolicy.yaml lets only these pods connect.
        config=aioraft.Config(tls=tls, insecure=tls is None, join_only=environment.get("JOIN_ONLY") == "true"),
    )


def make_app(node: aioraft.Node[str | None], state: Dictionary) -> web.Application:
    routes = web.RouteTableDef()

    @routes.get("/healthz")
    async def healthz(_: web.Request) -> web.Response:
        # This does not depend on other pods: a restart would not bring back a lost quorum.
        return web.Response(text="alive\n")

    @routes.get("/readyz")
    async def readyz(_: web.Request) -> web.Response:
        # There is a leader, and this pod has caught up with it.
        await node.ready(timeout=READY_TIMEOUT_S)
        return web.Response(text=f"node {node.id} is ready\n")

    @routes.get("/keys/{key}")
    async def get(request: web.Request) -> web.Response:
        await node.read_barrier()  # now `state` has everything that was put before, on any node
        value = state.items.get(request.match_info["key"])
        return web.Response(status=404) if value is None else web.Response(text=value)

    @routes.put("/keys/{key}")
    async def put(request: web.Request) -> web.Response:
        try:
            value = await request.text()
        except UnicodeDecodeError:
            raise web.HTTPBadRequest(text="the value must be text") from None
        return await change(request.match_info["key"], value)

    @routes.delete("/keys/{key}")
    async def delete(request: web.Request) -> web.Response:
        return await change(request.match_info["key"], None)

    async def change(key: str, value: str | None) -> web.Response:
        before = await node.propose(json.dumps([key, value]).encode())
        return web.json_response({"before": before})

    @web.middleware
    async def errors_as_json(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await handler(request)
        except aioraft.RaftError as error:
            outcome = None if error.outcome is None else error.outcome.value
            return web.json_response({"error": str(error), "outcome": outcome}, status=503)

    app = web.Application(middlewares=[errors_as_json])
    app.add_routes(routes)
    return app


def admin_address(environment: dict[str, str]) -> tuple[str, int]:
    """Return where the dashboard listens: inside the pod only, unless the manifest says otherwise."""
    host, _, port = environment.get("ADMIN_LISTEN", "127.0.0.1:9400").rpartition(":")
    return host, int(port)


async def serve(environment: dict[str, str]) -> None:
    """Run the pod until SIGTERM, or until its node stops by itself."""
    state = Dictionary()
    node = make_node(state, environment)
    runner = web.AppRunner(make_app(node, state), shutdown_timeout=DRAIN_S)
    # The dashboard has a port of its own, which networkpolicy.yaml opens only for monitoring.
    admin_runner = web.AppRunner(aioraft.aiohttp.admin(node, open_to="anywhere"), shutdown_timeout=DRAIN_S)
    await runner.setup()
    await admin_runner.setup()
    stop_requested = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop_requested.set)
    # The servers start before the node, which waits for other pods: so probes are answered meanwhile.
    await web.TCPSite(runner, environment["POD_IP"], int(environment["HTTP_PORT"])).start()
    await web.TCPSite(admin_runner, *admin_address(environment)).start()
    running = asyncio.create_task(run(node))
    stopping = asyncio.create_task(stop_requested.wait())
    try:
        await asyncio.wait([running, stopping], return_when=asyncio.FIRST_COMPLETED)
    finally:
        stopping.cancel()
        await runner.cleanup()  # accepts no new requests; pending ones can still use the node
        await admin_runner.cleanup()
        await node.aclose()  # hands its vote and its leadership over first
        with contextlib.suppress(aioraft.NodeClosedError):  # closed while it waited for the other pods
            await running


async def run(node: aioraft.Node[str | None]) -> None:
    """Start the node, and wait until it is closed. Raises `FatalError` if it stops by itself."""
    await node.start()
    await node.wait_stopped()


def main() -> None:
    """Run this pod. The exit status is 0 after SIGTERM, and 1 after an error."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    try:
        asyncio.run(serve(dict(os.environ)))
    except aioraft.RaftError as error:
        sys.exit(f"the node has stopped: {error}")


if __name__ == "__main__":
    main()
