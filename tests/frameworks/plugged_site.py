"""A service with one of the back ends, which has its own node: plugged_site.py KIND PORT"""

import sys

import aiohttp_session
import flask
import flask_limiter
import socketio
from aiohttp import web

import aioraft.aiohttp
import aioraft.aiohttp_session
import aioraft.limits
import aioraft.socketio
import aioraft.sync
from aioraft.objects import Dict, Topic


def on_aiohttp(port):
    async def visit(request):
        session = await aiohttp_session.get_session(request)
        session["visits"] = session.get("visits", 0) + 1
        return web.json_response(session["visits"])

    async def say(sid, data):
        await server.emit("said", data)

    async def ask(sid, other):
        return await server.call("name", to=other)

    app, sessions, emitted = web.Application(), Dict[str](), Topic[str](max_bytes=1 << 20)
    aioraft.aiohttp.setup(app, aioraft.Node.from_env(objects={"sessions": sessions, "emitted": emitted}))
    aiohttp_session.setup(app, aioraft.aiohttp_session.Storage(sessions, max_age=3600))
    server = socketio.AsyncServer(client_manager=aioraft.socketio.AsyncManager(emitted))
    server.on("say", say)
    server.on("ask", ask)
    server.attach(app)
    app.router.add_get("/visit", visit)
    web.run_app(app, host="127.0.0.1", port=port)


def on_flask(port):
    app, node = (
        flask.Flask(__name__),
        aioraft.sync.Node.from_env(objects={"n": Dict[int](), "emitted": Topic[str](max_bytes=1 << 20)}),
    )
    app.config.update(RATELIMIT_STORAGE_URI="aioraft://n", RATELIMIT_STORAGE_OPTIONS={"node": node})
    for strategy in ("fixed-window", "moving-window", "sliding-window-counter"):
        limiter = flask_limiter.Limiter(lambda: "all", app=app, strategy=strategy, key_prefix=strategy)
        app.add_url_rule(f"/{strategy}", strategy, limiter.limit("20/hour")(lambda: "hello"))
    manager = aioraft.socketio.Manager(node.object(Topic[str], "emitted"))
    server = socketio.Server(async_mode="threading", client_manager=manager)
    server.on("say", lambda sid, data: server.emit("said", data))
    server.on("ask", lambda sid, other: server.call("name", to=other))
    app.wsgi_app = socketio.WSGIApp(server, app.wsgi_app)
    app.run(port=port)


if __name__ == "__main__":
    {"aiohttp": on_aiohttp, "flask": on_flask}[sys.argv[1]](int(sys.argv[2]))
