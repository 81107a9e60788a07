"""Lets any worker call the methods that only a `Node` has, such as `snapshot`.

A worker repeats the question `Operate` until the answer has the result. After a takeover, that begins the operation
again, which all of them allow.
"""

from __future__ import annotations

import asyncio
import hmac
import json
from collections.abc import Callable
from typing import Any, Final

from ... import _errors
from ..._codec._hints import msgspec
from ..._errors import ConfigError, FatalError, NodeClosedError, RaftError, ReadTimeoutError
from ..._runtime import runtime
from ..._runtime._pacing import Deadline
from ..._session._session import Session
from ..._wire._questions import Operate
from .._node import Node
from .._notice import Notice

_PAUSE_S: Final = 0.02
_ANSWER_S: Final = 1.0
"""How long after its deadline a worker waits for the node's own error, which says more."""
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
            task = self._tasks[number] = asyncio.create_task(self._run(method, *arguments))
            task.add_done_callback(lambda done: done.get_loop().call_later(_KEPT_S, self._tasks.pop, number))
        return task.result() if task.done() and not task.cancelled() else None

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
    number, deadline = runtime.random.getrandbits(63), Deadline(seconds)
    patience = Deadline(None if seconds is None else seconds + _ANSWER_S)
    while patience.seconds() != 0:
        secret = "" if (notice := Notice.read(data_dir)) is None else notice.secret
        question = Operate(json.dumps([secret, number, method, deadline.seconds(), *args], default=repr))
        try:
            answer = await session.ask(question, Any, patience.seconds(), stale=True, local=True)
        except ValueError:  # its text has the secret
            raise _unknown_error(method) from None
        if answer is not None:
            error, result = answer
            if error:
                raise getattr(_errors, error, RaftError)(*result)
            return msgspec().convert(result, hint)
        await asyncio.sleep(_PAUSE_S)
    raise ReadTimeoutError(f"the node has not answered {method} within {seconds:g} s")
