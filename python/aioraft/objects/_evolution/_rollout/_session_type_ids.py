"""`SessionTypeIds`: how a client's session names its types for each object.

The session *introduces* an object's declaration to its host, which answers with the `TypeId` to use: the declaration's
fingerprint if the object is registered and the type continues the nodes', and otherwise its number of migrations.

A query first tries the fingerprint, which the nodes know if they run the same build. A command does not: later ones
would overtake it if the host declined it. Nor does the query of a type with defaults, because a fingerprint leaves
those out, and the host has to check them (rule E13).
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeAlias

from ...._binding._codec._values import raw
from ...._binding._errors import ConfigError, RemoteError
from ...._binding._runtime import runtime
from ...._binding._runtime._deadline import Deadline
from ...._binding._runtime._futures import ignore_failure
from ...._binding._runtime._tasks import start_task
from ..._classes._replicated import ClassSchema, Replicated
from ..._ready_made_bases import value_hint
from ..._wire._queries import OTHER_TYPES, Introduce
from ..._wire._registry import NAME_BYTES_MAX
from ..._wire._type_ids import UNKNOWN_FINGERPRINT, ByFingerprint, ByMigrations, TypeId, parse_type_number
from .._custom_classes._registry_eligibility import is_registrable
from .._custom_classes._types import local_types_of
from .._describe._encoding import parse_description
from .._registry._declarations import declaration_of
from ._held_command_queue import CommandOrder

_RETRY_S: Final = 10.0
"""How often a busy session asks whether it may use a fingerprint by now, and how long such a request may take."""

_Key: TypeAlias = tuple[str, ClassSchema]
"""An object's name and class. A client may use one object through several classes."""


class SessionTypeIds:
    """Keeps the `TypeId` of each object that a session uses, and negotiates it with the host."""

    def __init__(
        self, ask: Callable[[Introduce, float | None], Coroutine[Any, Any, int]], on_change: Callable[[], None]
    ) -> None:
        """`ask` sends an introduction, and returns the host's type number. `on_change` is called when `of` changes."""
        self._ask = ask
        self._on_change = on_change
        self._type_ids: dict[_Key, TypeId] = {}
        self._not_introduced: dict[_Key, Introduce] = {}
        """The objects whose declaration no host has answered yet."""
        self.with_unchecked_defaults: set[_Key] = set()
        """The objects among `_not_introduced` whose reads have to call `introduce_defaults` first."""
        self._without_fingerprint: dict[_Key, Introduce] = {}
        """The objects whose fingerprint a host has declined. It may accept it later, as after `aioraft switch`."""
        self.command_order = CommandOrder()
        self._retry_at = 0.0
        self._retrying: asyncio.Task[None] | None = None
        """The task of the last `_retry`. The event loop holds tasks only weakly, so it is kept here."""

    def of(self, target: Replicated) -> TypeId:
        """Return how the next call names its types."""
        key = target._name, target._schema()
        if self._without_fingerprint:
            self._retry_if_due()
        type_id = self._type_ids.get(key)
        if type_id is None:
            type_id = self._type_ids[key] = self._first_guess(key)
        return type_id

    def _first_guess(self, key: _Key) -> TypeId:
        """Return what an object's calls name until a host has answered, and remember that it has to be introduced."""
        introduction = _introduction(*key)
        if introduction is None:  # it cannot have a fingerprint, so there is nothing to ask
            _, class_schema = key
            return local_types_of(class_schema).type_id
        self._not_introduced[key] = introduction
        if _has_defaults(introduction.declaration.values):
            self.with_unchecked_defaults.add(key)
        return ByFingerprint.of(introduction.declaration.fingerprint, is_untyped=introduction.is_untyped)

    def must_wait(self, target: Replicated) -> bool:
        """Whether a command must wait in `command_order`, for the introduction of its object or for earlier ones."""
        if self._without_fingerprint:
            self._retry_if_due()
        if self._not_introduced:
            key = target._name, target._schema()
            if key in self._not_introduced:
                self.command_order.hold_for(
                    key, functools.partial(self._introduce, key, self._not_introduced[key], _RETRY_S)
                )
        return self.command_order.is_holding

    async def introduce_defaults(self, target: Replicated, seconds: float | None) -> None:
        """Before a read, have the host check an object's defaults, if it has any.

        Raises TypeError if it refuses them.
        """
        key = target._name, target._schema()
        if key in self.with_unchecked_defaults:
            await self._introduce(key, self._not_introduced[key], seconds)

    async def follow(self, target: Replicated, sent: TypeId, error: ConfigError, deadline: Deadline) -> None:
        """Handle the host's `error` for a call that has named `sent`. Raise it, unless the call is worth repeating."""
        key = target._name, target._schema()
        is_about_types = error.args[1:2] == (OTHER_TYPES,)  # then the host's number of migrations follows in `args`
        introduction = _introduction(*key)
        # Before its introduction a call only guesses its fingerprint, which a host of an earlier release rejects with
        # any error.
        if introduction is not None and (is_about_types or key in self._not_introduced):
            await self._introduce(key, introduction, deadline.seconds())
            if is_about_types and isinstance(self._type_ids[key], ByFingerprint):
                return  # the host knows the fingerprint now, even if it is the same as before
        if is_about_types and local_types_of(target._schema()).is_untyped:
            self._set(key, ByMigrations(error.args[2]))  # it has no types that could differ from the node's
        if self.of(target) == sent:
            raise error

    def _retry_if_due(self) -> None:
        """Every `_RETRY_S`, introduce in the background the objects whose fingerprints were declined.

        Calls trigger this instead of a timer, so that an idle session sends nothing.
        """
        now = runtime.monotonic()
        if now >= self._retry_at:
            self._retry_at = now + _RETRY_S
            self._retrying = start_task(self._retry())
            ignore_failure(self._retrying)  # if the host is down, the calls themselves report that

    async def _retry(self) -> None:
        """Ask the host again about each object whose fingerprint it has declined."""
        for key, introduction in [*self._without_fingerprint.items()]:
            await self._introduce(key, introduction, _RETRY_S)

    async def _introduce(self, key: _Key, introduction: Introduce, seconds: float | None) -> None:
        """Ask the host how an object's calls are to name their types, and use its answer from now on.

        Raises TypeError if the host refuses the type. For an object that already works without its fingerprint, only a
        fingerprint changes anything: its calls go on as they are, perhaps with a number that `follow` has set.
        """
        try:
            type_id = parse_type_number(await self._ask(introduction, seconds))
        except (ConfigError, RemoteError):  # the host lacks this object, which the call itself will report
            type_id = ByMigrations(introduction.declaration.migration_count)
        except TypeError:
            if key not in self._without_fingerprint:
                self._set(key, UNKNOWN_FINGERPRINT)  # so each call is declined, asks again, and gets this error
            raise
        if isinstance(type_id, ByFingerprint):
            self._without_fingerprint.pop(key, None)
            self._set(key, type_id)
        elif key not in self._without_fingerprint:
            self._without_fingerprint[key] = introduction
            self._retry_at = runtime.monotonic() + _RETRY_S
            self._set(key, type_id)
        self._not_introduced.pop(key, None)
        self.with_unchecked_defaults.discard(key)

    def _set(self, key: _Key, type_id: TypeId) -> None:
        """Use another `TypeId` for an object. The session's cached methods have the previous one in their headers."""
        if self._type_ids.get(key) != type_id:
            self._type_ids[key] = type_id
            self._on_change()


def _introduction(name: str, class_schema: ClassSchema) -> Introduce | None:
    """Return the request that introduces an object to a host. None if its calls can never name a fingerprint."""
    declaration, hint = declaration_of(class_schema), value_hint(class_schema)
    if declaration is None or not is_registrable(class_schema):  # it is a custom class
        return None
    if hint is None:  # a `Counter` or `Set` has no values whose schema could differ
        return None
    if len(name.encode()) > NAME_BYTES_MAX:  # the header of an entry has no space for the fingerprint
        return None
    return Introduce(name, declaration, is_untyped=hint in (Any, raw()))


@functools.lru_cache(1024)
def _has_defaults(description: bytes) -> bool:
    """Whether any record in a described schema has a field with a default."""
    return any(part.traits.get("defaults") for part in parse_description(description).walk())
