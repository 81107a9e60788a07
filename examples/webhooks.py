"""A service that delivers webhooks: in order for each endpoint, with retries and dead letters.

Run `ENDPOINTS='{"shop": "http://127.0.0.1:9000/hook"}' python examples/webhooks.py 8080`, in any number of processes.
"""

import json
import os
import sys

import aiohttp
from aiohttp import web

import aioraft.aiohttp
from aioraft.objects import Queue, current_job

ENDPOINTS: dict[str, str] = json.loads(os.environ["ENDPOINTS"])
hooks = Queue[tuple[str, bytes]](attempts=8)
node = aioraft.Node.from_env(objects={"hooks": hooks})
routes = web.RouteTableDef()


@routes.post("/endpoints/{name}")
async def accept(request: web.Request) -> web.Response:
    name, key = request.match_info["name"], request.headers.get("Idempotency-Key", "")
    if name not in ENDPOINTS or not 0 < len(key) <= 200:
        raise web.HTTPBadRequest(text="name a known endpoint, and send an Idempotency-Key\n")
    # Until a day after its delivery, a repeat of this request adds nothing.
    hook = await hooks.submit((name, await request.read()), id=f"{name}:{key}", ordering_key=name, keep=86_400)
    return web.json_response({"id": hook}, status=202)


@routes.get("/hooks/{id}")
async def show(request: web.Request) -> web.Response:
    if (status := await hooks.status(request.match_info["id"])) is None:
        raise web.HTTPNotFound
    return web.json_response({"state": status.state, "attempts": status.attempts})


@routes.get(r"/dead-letters/{after:\d{1,19}}")
async def dead_letters(request: web.Request) -> web.Response:
    page = await hooks.failed_jobs(after=int(request.match_info["after"]))  # 0, or the last position of a page
    return web.json_response([{"id": it.id, "error": it.error, "position": it.position} for it in page])


@routes.post("/hooks/{id}/retry")
async def retry(request: web.Request) -> web.Response:
    return web.Response(status=202 if await hooks.retry(request.match_info["id"]) else 404)


async def deliver(hook: tuple[str, bytes]) -> None:
    headers = {"Idempotency-Key": current_job().id}  # after a crash, the endpoint may get it twice
    async with aiohttp.request("POST", ENDPOINTS[hook[0]], data=hook[1], headers=headers) as response:
        if not response.ok:
            raise ConnectionError(f"the endpoint has answered {response.status}")


app = web.Application()
app.add_routes(routes)
aioraft.aiohttp.setup(app, node, tasks=[lambda: hooks.consume(deliver, concurrency=32, time_limit=20)])

if __name__ == "__main__":
    web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]))
