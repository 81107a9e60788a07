"""`WebClient`: sends requests to the web application of a `World`, as a load balancer would."""

from __future__ import annotations

import asyncio
import json
import urllib.parse
from collections.abc import Callable, Mapping, Sequence
from typing import Final, TypeAlias, TypedDict, Unpack

from ._machines import Machine, Process
from ._scheduler import Scheduler
from ._servers import Request, WebResponse

_TIMEOUT_S: Final = 60.0
_FOLLOWED_REDIRECTS: Final = (307, 308)
_REDIRECTS_MAX: Final = 10
_LATENCY_MAX_S: Final = 0.005
_BACKOFF_S: Final = 0.25
"""The wait while no process serves, and after a failure. Retries would otherwise take most of a run's real time."""

_Observer: TypeAlias = Callable[[int, str, BaseException | None], None]


class _Options(TypedDict, total=False):
    params: Mapping[str, object]
    headers: Mapping[str, str]
    json: object
    data: str | bytes | Mapping[str, object]


class WebClient:
    """Sends requests to the `app` of a `World`, as through a load balancer: each goes to any serving process.

    Faults do not raise exceptions. The status is 502 if the process exits before it responds, and 504 after a minute
    without a complete response. In both cases, the handler may have done its work. The client keeps no cookies. It
    follows only the redirects that repeat a request (307 and 308), such as those of `on_leader`.
    """

    def __init__(self, scheduler: Scheduler, machines: Sequence[Machine], observe: _Observer | None = None) -> None:
        """Private: see `World.client`."""
        self._scheduler, self._machines, self._observe = scheduler, machines, observe
        self._unasked: list[Process] = []

    async def request(self, method: str, path: str, **options: Unpack[_Options]) -> WebResponse:
        """Send a request, with a query in `params`, `headers`, and a body in `json` or `data` (text, bytes, a form)."""
        request = _encode(method, path, options)
        machines = self._machines
        for _ in range(_REDIRECTS_MAX):
            response = await self._send(request, machines)
            url = urllib.parse.urlsplit(response.headers.get("location", ""))
            machines = [it for it in self._machines if url.netloc in ("", request.headers["host"], it.address)]
            if response.status not in _FOLLOWED_REDIRECTS or not url.path.startswith("/") or not machines:
                return response
            request = request._replace(target=urllib.parse.urlunsplit(("", "", url.path, url.query, "")))
        return await self._send(request, machines)

    async def _send(self, request: Request, machines: Sequence[Machine]) -> WebResponse:
        process = server = None
        await asyncio.sleep(self._scheduler.random.uniform(0, _LATENCY_MAX_S))
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                while (process := self._choose(machines)) is None or (server := process._server) is None:  # noqa: ASYNC110
                    await asyncio.sleep(_BACKOFF_S)
                response: WebResponse = await process.call(_answer, process, request)
        except ProcessLookupError:
            response = WebResponse(502, b"the process has ended before its answer\n")
        except TimeoutError:
            response = WebResponse(504, b"no process has answered in time\n")
        event = f"{request.method} {request.target} to {process or 'the application'} gets status {response.status}"
        if self._observe is not None and response.status not in _FOLLOWED_REDIRECTS:
            self._observe(response.status, event, server.last_error if server and response.status == 500 else None)
        if response.status >= 500:
            self._scheduler.record_event(event)
            await asyncio.sleep(_BACKOFF_S)
        return response

    async def get(self, path: str, **options: Unpack[_Options]) -> WebResponse:
        """Send a GET `request`."""
        return await self.request("GET", path, **options)

    async def post(self, path: str, **options: Unpack[_Options]) -> WebResponse:
        """Send a POST `request`."""
        return await self.request("POST", path, **options)

    async def put(self, path: str, **options: Unpack[_Options]) -> WebResponse:
        """Send a PUT `request`."""
        return await self.request("PUT", path, **options)

    async def patch(self, path: str, **options: Unpack[_Options]) -> WebResponse:
        """Send a PATCH `request`."""
        return await self.request("PATCH", path, **options)

    async def delete(self, path: str, **options: Unpack[_Options]) -> WebResponse:
        """Send a DELETE `request`."""
        return await self.request("DELETE", path, **options)

    def _choose(self, machines: Sequence[Machine]) -> Process | None:
        """Each process gets a request before any gets its next, so that chance cannot hide a broken one."""
        serving = [it for machine in machines for it in machine.processes if it._server is not None]
        self._unasked = [it for it in self._unasked if it in serving] or serving
        return self._unasked.pop(self._scheduler.random.randrange(len(self._unasked))) if serving else None


async def _answer(process: Process, request: Request) -> WebResponse:
    if process._server is None:  # it has begun to stop meanwhile
        raise ProcessLookupError
    return await process._server.answer(request)


def _encode(method: str, path: str, options: _Options) -> Request:
    if unknown := sorted(options.keys() - _Options.__optional_keys__):
        raise TypeError(f"a request takes no {unknown[0]}=: use params=, headers=, json= or data=")
    if not path.startswith("/"):
        raise ValueError('a request goes to any process, and needs no host: give only a path, such as "/orders"')
    target, headers = urllib.parse.quote(path, safe="/?&=%:@+,;"), {"host": "localhost"}
    if query := urllib.parse.urlencode(options.get("params", {}), doseq=True):
        target += ("&" if "?" in target else "?") + query
    data = options.get("data", b"")
    if "json" in options:
        data, headers["content-type"] = json.dumps(options["json"]), "application/json"
    elif not isinstance(data, str | bytes):
        data, headers["content-type"] = urllib.parse.urlencode(data, doseq=True), "application/x-www-form-urlencoded"
    body = data.encode() if isinstance(data, str) else data
    headers |= {name.lower(): value for name, value in options.get("headers", {}).items()}
    return Request(method.upper(), target, headers | {"content-length": str(len(body))}, body)
