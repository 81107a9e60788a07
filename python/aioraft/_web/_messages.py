"""`Request` and `Answer`: the HTTP messages of the admin application, independent of the web framework."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

BODY_MAX: Final = 64 * 1024

IS_CLIENT_MESSAGE: Final = "this process is a client of the cluster: send the request to a process that runs a node"


SLOW_READER_S: Final = 5.0
"""A client that takes longer than this to accept a part of an answer is disconnected."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    method: str
    """The HTTP method in upper case."""
    mount: str
    """Where the application is mounted, with a slash at its end."""
    path: str
    """The rest of the path after `mount`."""
    headers: Mapping[str, str]
    """The headers, by their names in lower case."""
    body: AsyncIterator[bytes]
    """The parts of the body, as they arrive."""
    query: Mapping[str, str] = dataclasses.field(default_factory=dict[str, str])
    """The parameters after the "?"."""
    peer: str = ""
    """The IP address that the request came from, if it has one."""
    is_from_stranger: bool = False
    """Whether the answer must omit the application's names. `Admin` sets this."""

    async def read_body(self) -> bytes:
        """Return enough of a command's body to carry it out, or to refuse it as too long."""
        body = b""
        while self.method == "POST" and len(body) <= BODY_MAX and (part := await anext(self.body, None)) is not None:
            body += part
        return body[: BODY_MAX + 1]


@dataclasses.dataclass(frozen=True, slots=True)
class Answer:
    status: int
    body: bytes | AsyncIterator[bytes]
    """The whole body, or a stream, which is sent until it ends or the client disconnects."""
    headers: dict[str, str]


def text_answer(status: int, text: str, **headers: str) -> Answer:
    """Answer with a sentence. `headers`: an underscore stands for a hyphen."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    body = f"{text}\n".encode(errors="backslashreplace")  # an error may quote a lone surrogate from JSON
    return Answer(status, body, {"Content-Type": "text/plain; charset=utf-8", **named})


def json_answer(status: int, value: Any) -> Answer:
    return Answer(status, json.dumps(value).encode() + b"\n", {"Content-Type": "application/json"})
