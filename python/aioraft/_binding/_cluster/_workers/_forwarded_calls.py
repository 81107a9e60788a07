"""Lets any worker call the methods that only a `Node` has, such as `snapshot`.

The worker picks a random number for its call, and polls the node with the query `Operate` until the answer has the
result. After a takeover, the next poll starts the call again, which all these methods allow. A node that has removed
itself from the cluster can no longer answer, so it leaves its last answers in its `EndpointFile`.

An *answer* is a pair: "" and the result, or the name of an error class and the error's arguments.
"""

from __future__ import annotations

import asyncio
import hmac
import json
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from ... import _errors
from ..._codec._type_hints import msgspec
from ..._errors import ConfigError, FatalError, NodeClosedError, RaftError, ReadTimeoutError, RemovedError
from ..._runtime import runtime
from ..._runtime._deadline import Deadline
from ..._runtime._futures import has_succeeded, ignore_failure
from ..._runtime._tasks import start_task
from ..._session._session import Session
from ..._wire._host_info_queries import Operate
from .._endpoint_file import EndpointFile
from .._node import Node

_Answer: TypeAlias = tuple[str, object]

_POLL_S: Final = 0.02
"""The time between two polls."""
_ANSWER_S: Final = 1.0
"""How long after its deadline a worker waits for the node's own error, which says more."""
_REMOVAL_CHECK_S: Final = 0.1
"""How often a waiting worker checks whether its node was removed."""
_KEPT_S: Final = 60.0
"""How long the node keeps the answer of a finished call."""


class ForwardedCalls:
    """Runs the forwarded calls in the process that has the node, each in its own task."""

    def __init__(self, node: Node[Any], publish: Callable[[], None]) -> None:
        """`publish` rewrites the `EndpointFile`. It is called before a worker gets a result, so that the worker's
        `members()` is up to date.
        """
        self.secret = f"{runtime.random.getrandbits(128):032x}"
        """Authenticates workers, which read it from the `EndpointFile`. Other clients must not operate the node."""
        self._node = node
        self._publish = publish
        self._tasks: dict[int, asyncio.Task[_Answer | None]] = {}

    def answer(self, query: Operate) -> _Answer | None:
        """Start the call that a worker polls for, unless it has begun. Return its answer, or None if the worker must
        poll again.
        """
        secret, number, method, *arguments = json.loads(query.call)
        if not hmac.compare_digest(secret, self.secret):
            return None  # the worker may have read the secret of the node's previous run
        if (task := self._tasks.get(number)) is None:
            task = self._tasks[number] = start_task(self._run(method, *arguments), name=method)
            task.add_done_callback(lambda done: done.get_loop().call_later(_KEPT_S, self._tasks.pop, number))
        return task.result() if task.done() and not task.cancelled() else None

    async def last_answers(self) -> list[tuple[int, object]]:
        """Return the number and answer of each membership change, for the `EndpointFile` of a removed node.

        Call this once the node has stopped, which ends all calls.
        """
        tasks = {number: task for number, task in self._tasks.items() if task.get_name() == "change_members"}
        if tasks:
            await asyncio.wait(tasks.values())
        return [(number, task.result()) for number, task in tasks.items() if has_succeeded(task) and task.result()]

    async def _run(self, method: str, seconds: float | None, *args: Any) -> _Answer | None:
        """Run one forwarded call, and return its answer. Return None if the node stopped first."""
        try:
            result = await self._call(method, seconds, *args)
        except (NodeClosedError, FatalError):
            return None  # the next run of the node does it
        except RaftError as error:
            return type(error).__name__, error.args
        self._publish()
        return "", result

    async def _call(self, method: str, seconds: float | None, *args: Any) -> object:
        """Call the node's method of this name, with a timeout of `seconds` and the arguments that the
        worker has sent.
        """
        match method:
            case "snapshot":
                return await self._node.snapshot(timeout=seconds)
            case "transfer_leader":
                to = args[0]
                return await self._node.transfer_leader(to, timeout=seconds)
            case "list_groups":
                kind, options, *_ = args
                return await self._node.list_groups(kind, **options)
            case "read_barrier":
                return await self._node.read_barrier(timeout=seconds)
            case "change_members":
                changes, force, *_ = args
                return await self._node._change([tuple(change) for change in changes], seconds, force)
            case _:
                raise _unknown_error(method)


def _unknown_error(method: str) -> ConfigError:
    """Return the error for a method that the node's process does not know, because it runs an older release."""
    return ConfigError(f"{method} needs a newer aioraft in the process that runs the node: restart it")


async def operate(session: Session, data_dir: str, hint: Any, seconds: float | None, method: str, *args: object) -> Any:
    """Call `method` on the machine's node, in whichever process it runs, and return the result as the type `hint`.

    Raises the method's errors, or `ReadTimeoutError` if there is no answer after `seconds`.
    """
    number = runtime.random.getrandbits(63)
    polling = start_task(_poll_until_answered(session, data_dir, number, seconds, method, args))
    ignore_failure(polling)
    try:
        answer = None
        while answer is None:
            await asyncio.wait([polling], timeout=_REMOVAL_CHECK_S)
            # A node that has removed itself never answers the poll, so its `EndpointFile` is checked meanwhile.
            is_answered = polling.done() and has_succeeded(polling)
            answer = polling.result() if is_answered else _answer_of_removed(data_dir, number)
            if answer is None and polling.done():
                polling.result()  # raises
    finally:
        polling.cancel()
    error, result = answer
    if error:
        raise getattr(_errors, error, RaftError)(*result)
    return msgspec().convert(result, hint)


async def _poll_until_answered(
    session: Session, data_dir: str, number: int, seconds: float | None, method: str, args: tuple[object, ...]
) -> Any:
    """Poll the node for the call `number` until it answers. Raises `ReadTimeoutError` shortly after `seconds`."""
    deadline = Deadline(seconds)
    answer_deadline = Deadline(None if seconds is None else seconds + _ANSWER_S)
    while answer_deadline.seconds() != 0:
        endpoint = EndpointFile.read(data_dir)
        secret = "" if endpoint is None else endpoint.secret
        query = Operate(json.dumps([secret, number, method, deadline.seconds(), *args], default=repr))
        try:
            answer = await session.ask(query, Any, answer_deadline.seconds(), stale=True, local=True)
        except ValueError:  # its text has the secret
            raise _unknown_error(method) from None
        if answer is not None:
            return answer
        await asyncio.sleep(_POLL_S)
    raise ReadTimeoutError(f"the node did not respond to {method} within {seconds:g} s")


def _answer_of_removed(data_dir: str, number: int) -> Any:
    """Return the answer that a removed node has left, or None. Raises `RemovedError` if no answer will ever come."""
    if (endpoint := EndpointFile.read(data_dir)) is None:
        return None
    answer = dict(endpoint.last_answers).get(number)
    if answer is None and endpoint.removal is not None:
        raise RemovedError(endpoint.removal)
    return answer
