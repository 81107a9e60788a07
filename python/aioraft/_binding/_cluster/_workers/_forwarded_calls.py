"""Lets any worker call the methods that only a `Node` has, such as `snapshot`.

A worker repeats the question `Operate` until the answer has the result. After a takeover, that begins the operation
again, which all of them allow. A node that has removed itself answers no more, so it leaves its last answers in its
`EndpointFile`.
"""

from __future__ import annotations

import asyncio
import hmac
import json
from collections.abc import Callable
from typing import Any, Final

from ... import _errors
from ..._codec._type_hints import msgspec
from ..._errors import ConfigError, FatalError, NodeClosedError, RaftError, ReadTimeoutError, RemovedError
from ..._runtime import runtime
from ..._runtime._deadline import Deadline
from ..._runtime._futures import has_succeeded, ignore_failure
from ..._runtime._tasks import start_task
from ..._session._session import Session
from ..._wire._queries import Operate
from .._endpoint_file import EndpointFile
from .._node import Node

_PAUSE_S: Final = 0.02
_ANSWER_S: Final = 1.0
"""How long after its deadline a worker waits for the node's own error, which says more."""
_NOTICE_PAUSE_S: Final = 0.1
"""How often a waiting worker looks whether its node was removed."""
_KEPT_S: Final = 60.0


class Operations:
    """The node's side."""

    def __init__(self, node: Node[Any], publish: Callable[[], None]) -> None:
        """`publish` is called before a worker gets a result, so that its `members()` is up to date."""
        self.secret = f"{runtime.random.getrandbits(128):032x}"
        self._node, self._publish = node, publish
        self._tasks: dict[int, asyncio.Task[object]] = {}

    def answer(self, question: Operate) -> object:
        """Return the name of the error or "", with its arguments or the result; None if the worker must ask again."""
        secret, number, method, *arguments = json.loads(question.call)
        if not hmac.compare_digest(secret, self.secret):
            return None  # it may be that of the node's former run
        if (task := self._tasks.get(number)) is None:
            task = self._tasks[number] = start_task(self._run(method, *arguments), name=method)
            task.add_done_callback(lambda done: done.get_loop().call_later(_KEPT_S, self._tasks.pop, number))
        return task.result() if task.done() and not task.cancelled() else None

    async def last_answers(self) -> list[tuple[int, object]]:
        """Return the answers to changes of the members. Call this once the node has stopped, which ends all calls."""
        tasks = {number: task for number, task in self._tasks.items() if task.get_name() == "change_members"}
        if tasks:
            await asyncio.wait(tasks.values())
        return [(number, task.result()) for number, task in tasks.items() if has_succeeded(task) and task.result()]

    async def _run(self, method: str, seconds: float | None, *args: Any) -> object:
        try:
            result = await self._call(method, seconds, *args)
        except (NodeClosedError, FatalError):
            return None  # the next run of the node does it
        except RaftError as error:
            return type(error).__name__, error.args
        self._publish()
        return "", result

    async def _call(self, method: str, seconds: float | None, *args: Any) -> object:
        match method:
            case "snapshot":
                return await self._node.snapshot(timeout=seconds)
            case "transfer_leader":
                return await self._node.transfer_leader(args[0], timeout=seconds)
            case "list_groups":
                return await self._node.list_groups(args[0], **args[1])
            case "read_barrier":
                return await self._node.read_barrier(timeout=seconds)
            case "change_members":
                return await self._node._change([tuple(it) for it in args[0]], seconds, args[1])
            case _:
                raise _unknown_error(method)


def _unknown_error(method: str) -> ConfigError:
    return ConfigError(f"{method} needs a newer aioraft in the process that runs the node: restart it")


async def operate(session: Session, data_dir: str, hint: Any, seconds: float | None, method: str, *args: object) -> Any:
    """Return the result, which has the type `hint`. Raises the method's errors, or `ReadTimeoutError`."""
    number = runtime.random.getrandbits(63)
    asking = start_task(_ask_until_answered(session, data_dir, number, seconds, method, args))
    ignore_failure(asking)
    try:
        answer = None
        while answer is None:
            await asyncio.wait([asking], timeout=_NOTICE_PAUSE_S)
            is_answered = asking.done() and has_succeeded(asking)
            answer = asking.result() if is_answered else _answer_of_removed(data_dir, number)
            if answer is None and asking.done():
                asking.result()  # raises
    finally:
        asking.cancel()
    error, result = answer
    if error:
        raise getattr(_errors, error, RaftError)(*result)
    return msgspec().convert(result, hint)


async def _ask_until_answered(
    session: Session, data_dir: str, number: int, seconds: float | None, method: str, args: tuple[object, ...]
) -> Any:
    deadline = Deadline(seconds)
    patience = Deadline(None if seconds is None else seconds + _ANSWER_S)
    while patience.seconds() != 0:
        secret = "" if (notice := EndpointFile.read(data_dir)) is None else notice.secret
        question = Operate(json.dumps([secret, number, method, deadline.seconds(), *args], default=repr))
        try:
            answer = await session.ask(question, Any, patience.seconds(), stale=True, local=True)
        except ValueError:  # its text has the secret
            raise _unknown_error(method) from None
        if answer is not None:
            return answer
        await asyncio.sleep(_PAUSE_S)
    raise ReadTimeoutError(f"the node did not respond to {method} within {seconds:g} s")


def _answer_of_removed(data_dir: str, number: int) -> Any:
    """Return the answer that a removed node has left, or None. Raises `RemovedError` if no answer will ever come."""
    if (notice := EndpointFile.read(data_dir)) is None:
        return None
    answer = dict(notice.last_answers).get(number)
    if answer is None and notice.removal is not None:
        raise RemovedError(notice.removal)
    return answer
