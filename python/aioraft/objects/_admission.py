"""`JointAdmission`: lets a client's concurrent commands share the question whether they may be proposed."""

from __future__ import annotations

import asyncio
import functools
from typing import TYPE_CHECKING, Any, Final

from .._errors import RaftError, ReadTimeoutError
from .._pacing import OBJECT
from ._values import encoder

if TYPE_CHECKING:
    from .._core import Core

__all__ = ["QUESTION_BYTES", "JointAdmission"]

QUESTION_BYTES: Final = 64 * 1024
"""The most bytes of arguments that share a question, whose size is limited."""


class _Question:
    """Commands that are not asked about yet, and the futures of their callers."""

    def __init__(self) -> None:
        self.entries: list[bytes] = []
        self.callers: list[asyncio.Future[bool]] = []
        self.bytes = 0


class JointAdmission:
    """Asks the client's node about all commands of one turn of the event loop together. `Answers` answers.

    The node only says whether it admits all of them. If not, each caller asks again by itself, to learn the reason or
    to choose an earlier version. So do the callers of a node whose release does not know this question.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._loop = asyncio.get_running_loop()
        self._unsent: dict[float | None, _Question] = {}
        """By the timeout of their commands."""

    def admits(self, entry: bytes, seconds: float | None) -> asyncio.Future[bool]:
        """Return a future that says whether an entry with this data may be proposed. It can fail only with
        `ReadTimeoutError`, after `seconds`.
        """
        loop = asyncio.get_running_loop()
        caller: asyncio.Future[bool] = loop.create_future()
        if len(entry) > QUESTION_BYTES or loop is not self._loop:  # for another loop, the core raises the error
            caller.set_result(False)
            return caller
        question = self._unsent.get(seconds)
        if question is None or question.bytes + len(entry) > QUESTION_BYTES:
            question = self._unsent[seconds] = _Question()
            loop.call_soon(self._send, question, seconds)
        question.entries.append(entry)
        question.callers.append(caller)
        question.bytes += len(entry)
        return caller

    def _send(self, question: _Question, seconds: float | None) -> None:
        if self._unsent.get(seconds) is question:
            del self._unsent[seconds]
        try:
            answer = self._core.query(encoder()(("entries", question.entries)), OBJECT, True, seconds)
        except RaftError as error:
            answer = self._loop.create_future()
            answer.set_exception(error)
        answer.add_done_callback(functools.partial(_answer, question.callers))


def _answer(callers: list[asyncio.Future[bool]], answer: asyncio.Future[Any]) -> None:
    error = None if answer.cancelled() else answer.exception()
    admits_all = not answer.cancelled() and error is None and answer.result()[1] == encoder()(True)
    for caller in callers:
        if caller.cancelled():
            continue
        if isinstance(error, ReadTimeoutError):
            caller.set_exception(ReadTimeoutError(str(error)))
        else:
            caller.set_result(admits_all)
