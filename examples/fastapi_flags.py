"""Feature flags on FastAPI. The service stores them itself: there is no other database.

uvicorn --app-dir examples fastapi_flags:app                # one process
uvicorn --app-dir examples fastapi_flags:app --workers 4    # or several
curl -X PUT 'localhost:8000/flags/new-checkout?on=true'
curl localhost:8000/flags/new-checkout

For three machines, set the variables in docs/guide/production.md. The dashboard is at http://127.0.0.1:9400/.
"""

from __future__ import annotations

from fastapi import FastAPI, HTTPException

import aioraft
import aioraft.asgi
from aioraft.objects import Dict

flags = Dict[bool]()
node = aioraft.Node.from_env(objects={"flags": flags})

app = FastAPI(lifespan=aioraft.asgi.lifespan(node))
app.mount("/raft", aioraft.asgi.admin(node, dashboard_port=9400))


@app.get("/flags/{name}")
async def get(name: str) -> bool:
    """Return whether a flag is on. This includes all changes that were made before, on any node."""
    is_on = await flags.get(name)
    if is_on is None:
        raise HTTPException(404, f"there is no flag {name}")
    return is_on


@app.put("/flags/{name}")
async def put(name: str, on: bool) -> None:
    await flags.put(name, on)
