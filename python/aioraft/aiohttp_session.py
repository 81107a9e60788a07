"""An aiohttp-session storage backed by a `Dict`. Requires `pip install 'aioraft[aiohttp-session]'`.

```python
sessions = Dict[str]()  # one of the node's objects
aiohttp_session.setup(app, aioraft.aiohttp_session.Storage(sessions, max_age=86400))
```
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import math
import secrets
import weakref
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, TypeVar

from aiohttp import web
from aiohttp_session import AbstractStorage, Session

from ._binding._config import Duration, as_seconds
from ._binding._errors import AppliedWithoutResultError, RaftError, describe_type
from ._binding._runtime import runtime
from ._binding._runtime._transaction_context import independent_calls
from ._expiry_dates import ExpiryDates
from .objects import Dict

__all__ = ["Storage"]

T = TypeVar("T")

_LIFETIME_S: Final = 14 * 86400
"""How long a session without a `max_age` lasts after its last change or renewal."""

_EXPIRES_AT: Final = "expires_at"
_IS_RENEWABLE: Final = "is_renewable"
"""A Unix time and a flag, stored beside the library's fields. A process of 0.6.0 ignores them, and writes neither."""


class _LoadedSession(Session):
    """A session that was in the `Dict` when its request loaded it."""

    stored: Any
    """Its encoded value at that time."""
    was_empty: bool
    """Whether it had no items then. The library hides those that are older than `max_age`."""
    is_invalidated = False

    def invalidate(self) -> None:
        super().invalidate()
        self.is_invalidated = True


class Storage(AbstractStorage):
    """Replicated session storage. Every worker sees a change once the response that made it is sent.

    A session expires `max_age` seconds after its last change. Without a `max_age` it lasts for 14 days, and a request
    that loads it in the second half of that time renews it. A slower request cannot undo a logout.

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
        self._sessions = sessions
        self._key_factory = key_factory
        self._dates = ExpiryDates()
        self._updating: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    async def load_session(self, request: web.Request) -> Session:
        """Return the request's session, or a new one. Raises the same errors as a query."""
        cookie = self.load_cookie(request)
        if cookie is not None:
            key = self._key_of(cookie)
            with independent_calls():
                stored = await self._sessions.get(key)
                if (data := self._decode(stored)) is not None:
                    with contextlib.suppress(RaftError):  # as at the memory limit. The next request tries again
                        await self._renew_if_due(key, stored, data)
                    session = _LoadedSession(cookie, data=data, new=False, max_age=self.max_age)
                    session.stored = stored
                    session.was_empty = session.empty
                    return session
        return await self.new_session()  # with a new cookie: a client must not choose one

    async def save_session(self, request: web.Request, response: web.StreamResponse, session: Session) -> None:
        """Store a session's changes, or delete it if it is empty. Raises the same errors as a command."""
        has_ended = session.empty or (session.max_age is not None and session.max_age <= 0)
        with independent_calls():
            if has_ended:
                await self._delete(self.load_cookie(request), session.identity)
                cookie = ""
            elif isinstance(session, _LoadedSession) and not session.is_invalidated:
                cookie = str(session.identity)
                if not await self._update(self._key_of(cookie), session):
                    return  # the browser may have the cookie of a later login by now
            else:
                # The previous cookie must not stay valid, nor may a slower request write into the new session.
                await self._delete(self.load_cookie(request))
                is_chosen = session.identity is not None and not isinstance(session, _LoadedSession)
                cookie = str(session.identity) if is_chosen else self._key_factory()
                key = self._key_of(cookie)
                with contextlib.suppress(AppliedWithoutResultError):
                    await self._write(
                        lambda value, ttl: self._sessions.put(key, value, ttl),
                        self._get_session_data(session),
                        session.max_age,
                    )
        self.save_cookie(response, cookie, max_age=session.max_age)

    async def _delete(self, *cookies: object) -> None:
        for cookie in dict.fromkeys(str(cookie) for cookie in cookies if cookie is not None):
            with contextlib.suppress(AppliedWithoutResultError):
                await self._sessions.delete(self._key_of(cookie))

    async def _update(self, key: str, session: _LoadedSession) -> bool:
        """Apply a request's changes to the session as it is stored now. Return False if that has ended."""
        # Each conflict costs a write, so this process's requests for one session take turns.
        async with self._updating.setdefault(key, asyncio.Lock()):
            stored = session.stored
            data: Mapping[str, Any] = self._get_session_data(session)
            while not await self._replace(key, stored, data, session.max_age):
                stored = await self._sessions.get(key)
                if (current := self._decode(stored)) is None:
                    return False
                loaded: Mapping[str, Any] = {} if session.was_empty else self._decoder(session.stored)["session"]
                # Through the codec, so that a value which the request has only read compares as equal.
                changed = self._decoder(self._encoder(self._get_session_data(session)))
                items = _merge(loaded, changed["session"], Session(None, data=current, new=False, max_age=self.max_age))
                data = {"created": session.created, "session": items}
        return True

    async def _renew_if_due(self, key: str, stored: Any, data: Mapping[str, Any]) -> None:
        if self.max_age is not None:
            return
        ttl = await self._sessions.ttl(key, stale=True) or 0  # this replica has just answered `get`
        left_s = min(ttl, data.get(_EXPIRES_AT, math.inf) - _now())
        if ttl == math.inf or (data.get(_IS_RENEWABLE) and left_s <= _LIFETIME_S / 2):  # 0.6.0 has set no `ttl`
            await self._replace(key, stored, data, None)

    async def _replace(self, key: str, stored: Any, data: Mapping[str, Any], max_age: int | None) -> bool:
        """Write a session if it still has the value `stored`. Return whether it is known to be written."""
        with contextlib.suppress(AppliedWithoutResultError):
            return await self._write(
                lambda value, ttl: self._sessions.compare_and_set(key, stored, value, ttl), data, max_age
            )
        return False

    async def _write(
        self, command: Callable[[Any, Any], Awaitable[T]], data: Mapping[str, Any], max_age: int | None
    ) -> T:
        """Call `command` with the encoded session and its `ttl`."""
        lifetime_s = _LIFETIME_S if max_age is None else max_age
        value: Any = self._encoder({**data, _EXPIRES_AT: _now() + lifetime_s, _IS_RENEWABLE: max_age is None})

        async def send() -> T:
            try:
                return await command(value, self._dates.ttl(lifetime_s))
            except TypeError:  # `orjson.dumps` returns bytes, which only a `Dict[bytes]` takes as they are
                if not isinstance(value, bytes):
                    raise
                return await command(value.decode(), self._dates.ttl(lifetime_s))

        with self._dates.suppress_refusal():
            return await send()
        return await send()

    def _decode(self, stored: Any) -> Any:
        """Return a session's data; None if it is missing, unreadable or expired."""
        try:
            data = None if stored is None else self._decoder(stored)
        except ValueError:
            return None
        # A `Dict` that takes no dates still has a session that has expired during an outage.
        return data if data and data.get(_EXPIRES_AT, math.inf) > _now() else None

    def _key_of(self, cookie: str) -> str:
        return f"{self.cookie_name}_{hashlib.sha256(cookie.encode(errors='surrogatepass')).hexdigest()}"


def _merge(loaded: Mapping[str, Any], changed: Mapping[str, Any], current: Mapping[str, Any]) -> dict[str, Any]:
    """Return `current` with the differences between `loaded` and `changed`.

    An item that another request has removed stays removed, because `del session["user"]` is a logout too.
    """
    removed = loaded.keys() - (changed.keys() & current.keys())
    written = {name: value for name, value in changed.items() if name not in loaded or value != loaded[name]}
    return {name: value for name, value in {**current, **written}.items() if name not in removed}


def _now() -> float:
    return runtime.wall_ns() / 1e9
