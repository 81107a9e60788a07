"""An aiohttp-session storage backed by a `Dict`. Requires `pip install 'aioraft[aiohttp-session]'`.

```python
sessions = Dict[str]()  # one of the node's objects
aiohttp_session.setup(app, aioraft.aiohttp_session.Storage(sessions, max_age=86400))
```
"""

from __future__ import annotations

import contextlib
import datetime
import hashlib
import math
import secrets
from collections.abc import Callable
from typing import Any, Final

from aiohttp import web
from aiohttp_session import AbstractStorage, Session

from ._binding._config import Duration, as_seconds
from ._binding._errors import AppliedWithoutResultError, ApplyError, describe_type
from ._binding._runtime import runtime
from ._binding._runtime._transaction_context import independent_calls
from .objects import Dict

__all__ = ["Storage"]

_AGE_MAX_S: Final = 10**10
"""Three centuries: a `datetime` cannot hold every `max_age`."""


class Storage(AbstractStorage):
    """Replicated session storage. Every worker sees a change once the response that made it is sent.

    The keys of `sessions` are digests, so a backup or a list of keys reveals no cookie. `key_factory` returns the
    cookie of a new session. The other arguments are the same as for `aiohttp_session.AbstractStorage`.
    """

    def __init__(
        self,
        sessions: Dict[str],
        *,
        key_factory: Callable[[], str] = secrets.token_hex,
        max_age: Duration | None = None,
        **options: Any,
    ) -> None:
        if not isinstance(sessions, Dict):
            raise TypeError(f"Storage({describe_type(sessions)}): it takes a Dict[str] of the node or client")
        super().__init__(max_age=None if max_age is None else math.ceil(as_seconds(max_age)), **options)
        self._sessions, self._key_factory = sessions, key_factory
        self._has_dates = True

    async def load_session(self, request: web.Request) -> Session:
        """Return the request's session, or a new one. Raises the same errors as a query."""
        cookie = self.load_cookie(request)
        with independent_calls():
            stored = None if cookie is None else await self._sessions.get(self._key_of(cookie))
        if stored is None:
            return await self.new_session()  # with a new cookie: a client must not choose one
        try:
            data = self._decoder(stored)
        except ValueError:
            data = None
        return Session(cookie, data=data, new=False, max_age=self.max_age)

    async def save_session(self, request: web.Request, response: web.StreamResponse, session: Session) -> None:
        """Store a session for its `max_age`, or delete it if it is empty. Raises the same errors as a command."""
        cookie = self._key_factory() if session.identity is None else str(session.identity)
        has_ended = session.empty or (session.max_age is not None and session.max_age <= 0)
        with contextlib.suppress(AppliedWithoutResultError), independent_calls():
            if not has_ended:
                stored: Any = self._encoder(self._get_session_data(session))
                try:
                    await self._put(self._key_of(cookie), stored, session.max_age)
                except TypeError:  # `orjson.dumps` returns bytes, which only a `Dict[bytes]` takes as they are
                    if not isinstance(stored, bytes):
                        raise
                    await self._put(self._key_of(cookie), stored.decode(), session.max_age)
            elif session.identity is not None:
                await self._sessions.delete(self._key_of(cookie))
        self.save_cookie(response, "" if has_ended else cookie, max_age=session.max_age)

    async def _put(self, key: str, stored: Any, max_age: int | None) -> None:
        """Prefer a date as `ttl`, because seconds do not pass while the cluster is down."""
        if max_age is not None and self._has_dates:
            end_s = runtime.wall_ns() / 1e9 + min(max_age, _AGE_MAX_S)
            try:
                await self._sessions.put(key, stored, datetime.datetime.fromtimestamp(end_s, datetime.UTC))
            except ApplyError:  # a subclass with commands, or a cluster before `aioraft switch`
                self._has_dates = False
            else:
                return
        await self._sessions.put(key, stored, max_age)

    def _key_of(self, cookie: str) -> str:
        return f"{self.cookie_name}_{hashlib.sha256(cookie.encode(errors='surrogatepass')).hexdigest()}"
