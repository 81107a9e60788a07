"""`KINDS`: all that `aioraft export`, `import` and `serve` know about each ready-made class of replicated objects."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import groupby
from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar

from aioraft import objects
from aioraft._binding._config import is_whole
from aioraft.objects import Replicated
from aioraft.objects._queues._state import JobRecord
from aioraft.objects._topics._messages import check_context, check_subject

from ._json_lines import Record

Call: TypeAlias = tuple[str, dict[str, Any]]
"""The name of a command, and its arguments."""


R = TypeVar("R", bound=Replicated)


class Stored(NamedTuple, Generic[R]):
    """An object, as a backup has it."""

    target: R
    now: float
    """The replicated time of the backup, in seconds."""
    changed_fields: set[str]
    """The fields that do not have their initial values."""

    def remaining_s(self, deadline: float) -> float:
        return max(deadline - self.now, 0.001)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Kind:
    """A ready-made class. A *line* is a line of JSON, which `aioraft export` writes for each item."""

    keys: tuple[str, ...]
    """The JSON keys of a line. Keys that end with ? are optional."""
    settings_key: str | None = None
    """The only key of a line that has settings of the object, not an item."""
    records: Callable[[Stored[Any]], Iterable[Record]]
    """Returns the lines of an object."""
    problem: Callable[[Record], str | None] = lambda _: None
    """Returns why a line cannot be imported, if it cannot."""
    put: Callable[[Record], Call]
    """Returns the command that imports one line."""
    put_many: Callable[[list[tuple[Any, Any]]], Call] | None = None
    """Returns the command that imports the keys and values of several lines."""
    key_field: str | None = None
    """The JSON key of a line that identifies its item. None if the items have no keys."""
    put_if_absent: str | None = None
    """The command that takes the arguments of `put`, and leaves an existing key as it is. None if `put` does so too, or
    if there are no keys."""
    find_existing: Callable[[Any, list[Any]], Awaitable[list[bool]]] | None = None
    """Asks an object which of these keys it has. None if there are no keys."""
    typed: tuple[str, dict[str, int]] = ("", {})
    """A command, and the positions of its arguments that have the types of a line's "key" and "value"."""
    appends: bool = False
    """Whether a second import of a line would add its item once more."""
    served_with: tuple[Any, ...] | None
    """Its type arguments in `aioraft serve`; None if that does not offer it."""

    def has_prefix(self, line: Record, prefix: str) -> bool:
        """Whether a line has a key that is a text, and begins with `prefix`."""
        key = None if self.key_field is None else line[self.key_field]
        return isinstance(key, str) and key.startswith(prefix)


def _counter_problem(row: Record) -> str | None:
    return None if is_whole(row["value"], -(2**63)) else "the value of a Counter must be a 64-bit integer"


def _dict_problem(row: Record) -> str | None:
    return None if isinstance(row["key"], str) else "a key of a Dict must be a string: use a Map for other keys"


async def _find_in_dict(target: objects.Dict[Any], keys: list[str]) -> list[bool]:
    found = await target.get_many(keys)
    return [key in found for key in keys]


async def _find_in_map(target: Any, keys: list[Any]) -> list[bool]:
    """Return whether each key exists. `get_many` would not do: its keys may be unhashable, or equal only in Python."""
    return [bool(found) for found in await asyncio.gather(*map(target._stored, keys))]


async def _find_in_set(target: objects.Set[Any], elements: list[Any]) -> list[bool]:
    return await asyncio.gather(*map(target.has, elements))


def _dict_records(stored: Stored[objects.Dict[object]]) -> Iterator[Record]:
    target = stored.target
    for key, value in target._items.items():
        ttl: Record = {"ttl": stored.remaining_s(target._ends[key])} if key in target._ends else {}
        if key in target._end_dates:
            ttl["ttl"] = datetime.datetime.fromtimestamp(target._end_dates[key], datetime.UTC)
        yield {"key": key, "value": value, **ttl}


def _list_records(stored: Stored[objects.List[object]]) -> Iterator[Record]:
    target = stored.target
    return ({"value": target._items[target._first + index]} for index in range(len(target._items)))


def _queue_records(stored: Stored[objects.Queue[object]]) -> Iterator[Record]:
    """Return the items of a queue. Items that a worker has leased are included, since they are not done yet."""
    target = stored.target
    target._job_records._attach(target._home, target._schema().tables["_job_records"])  # gives its rows their type
    # A job that was retried comes after later ones with its ordering key.
    in_lines = [target._job_lines[place] for place in sorted(target._job_lines)]
    lines = [[*line] for _, line in groupby(in_lines, lambda number: target._job_records[number].ordering_key)]
    in_order = {slot: number for line in lines for slot, number in zip(sorted(line), line, strict=True)}
    for number in (in_order.get(slot, slot) for slot in sorted(target._items)):
        if (record := target._record_of_job(number)).ending == "cancelled":
            continue
        priority, item = target._items[number]
        key = -number if -number in target._ends else number
        delay = {"delay": stored.remaining_s(target._ends[key])} if number in target._delayed else {}
        attempts = {"attempts": target._returns[number]} if number in target._returns else {}
        yield {"value": item, "priority": priority, **delay, **attempts, **_job_of(record)}
    for number, (priority, item) in target._failed.items():
        attempts = {"attempts": record.attempts} if (record := target._record_of_job(number)).attempts else {}
        yield {"value": item, "priority": priority, "failed": True, **attempts, **_job_of(record)}
    # Initial limits belong to the program. Those that `set_limits` has changed are state.
    if stored.changed_fields & {"_maxsize", "_attempts_max"}:
        yield {"limits": {"maxsize": target._maxsize, "attempts": target._attempts_max}}


def _job_of(record: JobRecord) -> Record:
    job: Record = {"id": record.id, "ordering_key": record.ordering_key, "keep": record.keep_s} if record.id else {}
    if record.error is not None:
        job["error"] = record.error
    if record.ended_at is not None:
        job["failed_at"] = datetime.datetime.fromtimestamp(record.ended_at, datetime.UTC)
    return {"job": job} if job else {}


def _queue_put(row: Record) -> Call:
    if "limits" in row:
        return "set_limits", row["limits"]
    arguments = {"item" if key == "value" else key: it for key, it in row.items()}
    if "job" in row:
        return "_submit_exported", arguments
    return "_put_exported" if row.keys() & {"attempts", "failed"} else "put", arguments


def _topic_records(stored: Stored[objects.Topic[object]]) -> Iterator[Record]:
    for (subject, context, _), value in stored.target._items.values():
        yield {"value": value, "subject": subject, **({"context": context} if context else {})}


def _topic_problem(row: Record) -> str | None:
    try:
        check_subject(row.get("subject", ""))
        check_context(row.get("context", ""))
    except ValueError as error:
        return str(error)
    return None


KINDS: Final = {
    "Counter": Kind(
        keys=("value",),
        records=lambda stored: [{"value": stored.target.total}],
        problem=_counter_problem,
        put=lambda row: ("set", {"total": row["value"]}),
        served_with=(),
    ),
    "Dict": Kind(
        keys=("key", "value", "ttl?"),
        records=_dict_records,
        typed=("put", {"value": 1}),
        problem=_dict_problem,
        key_field="key",
        put_if_absent="setdefault",
        find_existing=_find_in_dict,
        put=lambda row: ("put", row),
        put_many=lambda items: ("update", {"items": dict(items)}),
        served_with=(Any,),
    ),
    "List": Kind(
        keys=("value",),
        records=_list_records,
        typed=("append", {"value": 0}),
        put=lambda row: ("append", {"item": row["value"]}),
        put_many=lambda items: ("extend", {"items": [value for _, value in items]}),
        appends=True,
        served_with=(Any,),
    ),
    "Map": Kind(
        keys=("key", "value"),
        records=lambda stored: ({"key": key, "value": value} for key, value in stored.target._items.values()),
        put=lambda row: ("put", row),
        put_many=lambda items: ("update", {"items": dict(items)}),
        key_field="key",
        put_if_absent="setdefault",
        find_existing=_find_in_map,
        typed=("put", {"key": 0, "value": 1}),
        served_with=None,
    ),
    "Queue": Kind(
        keys=("value", "priority?", "delay?", "attempts?", "failed?", "job?"),
        settings_key="limits",
        records=_queue_records,
        put=_queue_put,
        typed=("put", {"value": 0}),
        appends=True,
        served_with=(Any,),
    ),
    "Set": Kind(
        keys=("value",),
        records=lambda stored: ({"value": element} for element in stored.target.elements),
        put=lambda row: ("add", {"element": row["value"]}),
        put_many=lambda items: ("update", {"elements": [value for _, value in items]}),
        key_field="value",
        find_existing=_find_in_set,
        typed=("add", {"value": 0}),
        served_with=(str,),
    ),
    "Topic": Kind(
        keys=("value", "subject?", "context?"),
        records=_topic_records,
        problem=_topic_problem,
        put=lambda row: ("publish", row),
        typed=("publish", {"value": 0}),
        appends=True,
        served_with=(Any,),
    ),
}
"""The classes, by their names in `aioraft.objects`."""


def make_served(name: str) -> Replicated:
    """Return a new object of the class `name`, as `aioraft serve` has it."""
    cls, arguments = getattr(objects, name), KINDS[name].served_with
    made: Replicated = (cls[arguments] if arguments else cls)()
    return made
