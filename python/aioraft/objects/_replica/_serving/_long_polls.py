"""`ObjectWaits`: serves the long polls of clients, by waiting at an object exactly as a caller on this node would.

The binding's `ClientWaits` has a task for each such wait. `_log._remote_wait` is the client's side.
"""

from __future__ import annotations

from typing import Any, cast

from ...._binding._codec._values import decoder_of, encoder
from ...._binding._config import check_timeout
from ...._binding._errors import ConfigError, safe_repr
from ...._binding._memory import check_read
from ...._binding._replica._exception_log import raise_if_bug
from ...._binding._wire._outcomes import SHORT_ANSWER_BYTES
from ..._apply_progress import Progress
from ..._collections._dict import Dict
from ..._evolution._handover._operator_switch_and_drop import OperatorChanges
from ..._queues._queue import Queue
from ..._topics._replica_listeners import Listening
from ..._topics._topic import Topic
from ..._watching._waiting import Cursor
from ..._wire._queries import RunQuery, Wait, decode_object_query
from ._client_queries import ClientQueries
from ._watched_queries import WatchedObjectQueries


class ObjectWaits:
    """The waits of clients at the objects of one log."""

    def __init__(
        self, progress: Progress, client_queries: ClientQueries, watched_queries: WatchedObjectQueries
    ) -> None:
        self._progress = progress
        self._client_queries = client_queries
        self._watched_queries = watched_queries

    def attach(self, operator_changes: OperatorChanges) -> None:
        self._operator_changes = operator_changes

    async def wait(self, data: bytes) -> bytes:
        """Wait for the event that an encoded `Wait` names, and return the encoded result of its query."""
        wait: Wait = decoder_of(Wait)(data)
        if wait.kind in ("drop", "switch"):
            return encoder()(await self._operator_changes.plan(wait.kind, *decoder_of(tuple[str])(wait.query)))
        if not isinstance(asked := decode_object_query(wait.query), RunQuery):
            raise ConfigError("the client waits for something that needs a newer aioraft: upgrade the nodes")
        await self._progress.wait_until_fully_applied()
        (kind, detail, _), (_, query, arguments, _) = wait, asked
        target, signature = self._client_queries.find_query(*asked)
        if kind == "result" and isinstance(detail, bytes | None):
            try:
                result = await self._watched_queries.next(asked, detail)
            except Exception as error:
                raise_if_bug(error, signature.what, signature.raises)
                raise
            if len(result) > SHORT_ANSWER_BYTES:
                check_read(2 * len(result))  # each watcher gets its own copy
            return result
        if kind == "changes" and isinstance(target, Dict):
            cursor = Cursor(*signature.read_arguments(arguments))
            found = await cast(Any, target)._changes.read(cursor)
            return self._client_queries.find_query(*asked)[1].write(found)  # it may have values of a schema that is new
        if kind == "messages" and isinstance(target, Topic):
            listening = Listening(*signature.read_arguments(arguments))
            await target._audience.wait(listening)
            target, signature = self._client_queries.find_query(*asked)  # it may have values of a schema that is new
            return signature.write(signature.function(target, *listening))
        if kind == "turn" and isinstance(target, Queue) and not isinstance(detail, bytes):
            seconds = check_timeout(detail, warns=False)  # it was written in another program
            await target._turns_for(query, *signature.read_arguments(arguments)).wait(seconds)
            return signature.write(True)
        raise ConfigError(f"the client waits for {safe_repr(kind)}, which needs a newer aioraft: upgrade the nodes")
