"""Connects a replica to its `History`, by wrapping methods on the instances of aioraft's own classes.

The application's state machine stays untouched: a snapshot may pickle its attributes, and a test may check its class.
A hook in the appliers would cost time for each entry in production.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Sequence
from typing import Any

from ..._binding._replica._database_applier import DatabaseApplier
from ..._binding._replica._replica import Replica
from ..._binding._wire._entries import APPLICATION, OBJECT
from ..._core import Entry
from ...objects._log._backend import Call
from ...objects._replica._objects import Objects
from ...objects._wire._headers import split_header
from ...objects._wire._queries import RunQuery, decode_object_query
from .._experiments._calls import Question
from .._experiments._states import is_custom
from ._history import History


def record(replica: Replica, on_use: Callable[[], None]) -> History:
    """Return the history of a replica that has no driver yet. For `on_use`, see `History`."""
    machine = replica.machine
    history = History(machine, on_use)
    _wrap(replica, "query_machine", _query, history)
    if isinstance(machine, Objects):
        _wrap(machine, "_apply_step", _apply_to_objects, history, machine)
        _wrap(machine, "_apply_other", _apply_beside_objects, history)
        _wrap(machine, "query", _query, history)
        _wrap(machine, "_aioraft_query_object", _query_from_client, history, machine)
        _wrap(replica.backend, "query", _query_object, history)
    elif isinstance(replica.applier, DatabaseApplier):
        _wrap(replica.applier, "_apply_step", _apply_batch, history)
    else:
        _wrap(replica.applier, "own_apply", _apply, history)
        _wrap(replica.applier, "_apply_batch", _apply_batch, history)
        _wrap(replica.applier, "query", _query, history)
    return history


def _wrap(owner: object, method: str, wrapper: Callable[..., object], *arguments: object) -> None:
    """Replace a method by `wrapper`, which gets `arguments`, the original method, and then the call's arguments."""
    setattr(owner, method, functools.partial(wrapper, *arguments, getattr(owner, method)))


def _apply(history: History, apply: Callable[[Entry], object], entry: Entry) -> object:
    __tracebackhide__ = True
    history.before_entry(entry)
    try:
        return _apply_with_result(history, apply, entry)
    finally:
        history.add_entries([entry])
        history.after_entry(entry)


def _apply_with_result(history: History, apply: Callable[[Entry], object], entry: Entry) -> object:
    __tracebackhide__ = True
    try:
        result = apply(entry)
    except Exception as error:
        history.add_result(entry, error)
        raise
    history.add_result(entry, result)
    return result


def _apply_batch(history: History, apply: Callable[[Sequence[Entry]], Any], entries: Sequence[Entry]) -> object:
    __tracebackhide__ = True
    history.before_entry(entries[0])
    outcomes: list[object] = apply(entries)
    # The driver reports any other value as a mistake. A database may apply only the first entries.
    if type(outcomes) is list and (applied := entries[: len(outcomes)]):
        history.add_entries(applied)
        history.after_entry(applied[-1])
        for entry, outcome in zip(applied if history.wants_results else (), outcomes, strict=False):
            history.add_result(entry, outcome)
    return outcomes


def _apply_beside_objects(history: History, apply: Callable[[Entry], object], entry: Entry) -> object:
    """Record a result of the state machine at once: it may be a part of the state, which the step goes on to change."""
    __tracebackhide__ = True
    return _apply_with_result(history, apply, entry) if entry.kind == APPLICATION else apply(entry)


def _apply_to_objects(
    history: History, objects: Objects, apply: Callable[[Sequence[Entry]], list[Any]], entries: Sequence[Entry]
) -> list[Any]:
    __tracebackhide__ = True
    first_command = next((entry for entry in entries if entry.kind in (APPLICATION, OBJECT)), None)
    if first_command is not None and not objects._progress.is_partly_applied:
        history.before_entry(first_command)
    outcomes = apply(entries)
    if applied := entries[: len(outcomes)]:
        history.add_entries(applied)
        if first_command is not None:
            history.after_entry(applied[-1])
        for entry, outcome in zip(applied if history.wants_results else (), outcomes, strict=False):
            if _calls_custom_object(objects, entry):
                history.add_result(entry, outcome)
    return outcomes


def _calls_custom_object(objects: Objects, entry: Entry) -> bool:
    if entry.kind != OBJECT or not entry.data:
        return False
    method = objects._dispatcher.methods.get(split_header(entry.data)[0])
    return method is not None and is_custom(method.target)


def _query(history: History, query: Callable[..., object], question: bytes, *arguments: object) -> object:
    __tracebackhide__ = True
    history.add_question(Question(question))
    return query(question, *arguments)


def _query_object(history: History, query: Callable[..., object], call: Call, *arguments: object) -> object:
    __tracebackhide__ = True
    target, method, args, kwargs = call
    if is_custom(target):
        with contextlib.suppress(Exception):  # the query itself reports wrong arguments
            history.add_question(Question(target._schema().queries[method].encode(args, kwargs), target._name, method))
    return query(call, *arguments)


def _query_from_client(history: History, objects: Objects, query: Callable[[bytes], object], data: bytes) -> object:
    __tracebackhide__ = True
    with contextlib.suppress(Exception):  # the query itself reports a wrong request
        request = decode_object_query(data)
        if isinstance(request, RunQuery) and is_custom(objects._aioraft_declared[request.target]):
            history.add_question(Question(request.arguments, request.target, request.query))
    return query(data)
