"""`ObjectWaits`: finds the news for which a client waits at an object, exactly as a caller on this node would.

The binding's `ClientWaits` has a task for each such wait. `_log._remote_wait` is the client's side.
"""

from __future__ import annotations

from typing import Any, cast

from ...._binding._codec._values import decoder_of, encoder
from ...._binding._config import check_timeout
from ...._binding._errors import ConfigError, safe_repr
from ...._binding._memory import check_read
from ...._binding._wire._outcomes import SHORT_ANSWER_BYTES
from ..._collections._dict import Dict
from ..._evolution._handover._switch import OperatorChanges
from ..._progress import Progress
from ..._queues._queue import Queue
from ..._topics._subscribers import Listening
from ..._topics._topic import Topic
from ..._watching._waiting import Cursor
from ..._wire._queries import RunQuery, Wait, decode_object_query
from ._client_queries import Answers
from ._watched_queries import Results


class ObjectWaits:
    """The waits of clients at the objects of one log."""

    def __init__(self, progress: Progress, answers: Answers, results: Results) -> None:
        self._progress = progress
        self._answers = answers
        self._results = results

    def attach(self, orders: OperatorChanges) -> None:
        self._orders = orders

    async def wait(self, question: bytes) -> bytes:
        """Wait for news, and return the encoded result of the query."""
        wait: Wait = decoder_of(Wait)(question)
        if wait.kind in ("drop", "switch"):
            return encoder()(await self._orders.plan(wait.kind, *decoder_of(tuple[str])(wait.query)))
        if not isinstance(asked := decode_object_query(wait.query), RunQuery):
            raise ConfigError("the client waits for something that needs a newer aioraft: upgrade the nodes")
        await self._progress.entry_ended()
        (kind, detail, _), (_, query, arguments, _) = wait, asked
        target, signature = self._answers.find_query(*asked)
        if kind == "result" and isinstance(detail, bytes | None):
            if len(result := await self._results.next(asked, detail)) > SHORT_ANSWER_BYTES:
                check_read(2 * len(result))  # each watcher gets its own copy
            return result
        if kind == "changes" and isinstance(target, Dict):
            cursor = Cursor(*signature.read_arguments(arguments))
            found = await cast(Any, target)._changes.read(cursor)
            return self._answers.find_query(*asked)[1].write(found)  # it may have values of a shape that is new
        if kind == "messages" and isinstance(target, Topic):
            listening = Listening(*signature.read_arguments(arguments))
            await target._audience.wait(listening)
            target, signature = self._answers.find_query(*asked)  # it may have values of a shape that is new
            return signature.write(signature.function(target, *listening))
        if kind == "turn" and isinstance(target, Queue) and not isinstance(detail, bytes):
            seconds = check_timeout(detail, warns=False)  # it was written in another program
            await target._turns_for(query, *signature.read_arguments(arguments)).wait(seconds)
            return signature.write(True)
        raise ConfigError(f"the client waits for {safe_repr(kind)}, which needs a newer aioraft: upgrade the nodes")
