"""Serves the application's objects, queues and timers in the admin application. Names and figures are as open as the
status; keys, values and errors need the token.

A node with only a state machine never loads the objects. So this module imports them only once it has found some.
"""

from __future__ import annotations

from typing import Any, Final

from .._binding._cluster._calls import Calls
from .._binding._cluster._node import Node
from .._binding._config import is_utf8
from .._binding._errors import ConfigError, safe_repr
from .._binding._log._route import Route
from .._binding._wire._inventory_rows import ListedObject, ListedTimer
from ._messages import IS_CLIENT_MESSAGE, Answer, json_answer, text_answer

_SHOWN_MAX: Final = 100


async def answer_objects(node: Calls[Any], search: str, *, shows_values: bool) -> Answer:
    """Return up to `_SHOWN_MAX` each of the objects, queues and timers with `search` in their name, kind or group."""
    if not isinstance(node, Node):
        return text_answer(409, IS_CLIENT_MESSAGE)
    contents = await node._on_own_loop(node._inventory.take)
    wanted = search.casefold()

    def matches(it: ListedObject | ListedTimer) -> bool:
        return not wanted or wanted in f"{it['name']} {it['kind']} {it['group'] or ''}".casefold()

    objects = sorted(filter(matches, contents["objects"]), key=lambda it: (bool(it["group"]), -(it["size_bytes"] or 0)))
    lists: dict[str, list[Any]] = {
        "objects": objects,
        "queues": sorted((it for it in objects if it["jobs"]), key=_urgency),
        "timers": sorted(filter(matches, contents["timers"]), key=lambda it: (bool(it["group"]), it["next_at"] or 0)),
        "waiting": contents["waiting"],
    }
    shown = {name: rows[:_SHOWN_MAX] for name, rows in lists.items()}
    found = {name: len(rows) for name, rows in lists.items()}
    return json_answer(
        200, {**shown, "found": found, "builds": contents["builds"], "at": contents["at"], "shows_values": shows_values}
    )


def _urgency(queue: ListedObject) -> tuple[int, ...]:
    """Return a sort key: the main log's queues first, then those with the most failed and waiting jobs."""
    return () if (jobs := queue["jobs"]) is None else (bool(queue["group"]), -jobs["failed"], -jobs["waiting"])


async def read_rows(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    """Return a `Page` of an object's rows, from the node's own replica if it has one."""
    if type(limit := arguments.get("limit", 25)) is not int or not 0 < limit < 2**31:
        raise ConfigError(f"limit = {safe_repr(limit)}: it must be a number of rows")
    target, part, prefix, start = (_text(arguments, it) for it in ("object", "part", "prefix", "start"))

    async def browse(route: Route) -> dict[str, Any]:
        route.required_backend()
        from ..objects._log._backend import backend_of
        from ..objects._wire._queries import Browse

        return dict(await backend_of(route).browse(Browse(target, part, prefix, start, limit)))

    return await (await _log_of(node, arguments))._log.on_route(browse)


async def retry_job(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    name, job = _text(arguments, "object"), _text(arguments, "id")
    if (queue := (await _log_of(node, arguments)).objects.get(name)) is not None:
        from ..objects._queues._queue import Queue

        if isinstance(queue, Queue):
            return {"retried": await queue.retry(job)}
    raise ConfigError(
        f"this build declares no queue {safe_repr(name)}: `aioraft failed --retry` works without a declaration"
    )


def _text(arguments: dict[str, Any], name: str) -> str:
    if not isinstance(value := arguments.get(name) or "", str) or not is_utf8(value):
        raise ConfigError(f"{name} = {safe_repr(value)}: it must be a string")
    return value


async def _log_of(node: Node[Any], arguments: dict[str, Any]) -> Calls[Any]:
    if not (path := _text(arguments, "group")):
        return node
    if (group := await node._groups.find(path)) is None:
        raise ConfigError(f"this node knows no group {safe_repr(path)}")
    return group
