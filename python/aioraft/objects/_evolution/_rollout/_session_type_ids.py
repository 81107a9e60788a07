"""`Generations`: by which number a session names the types of each object (see `_wire._catalog`).

It introduces its types, and the host answers with the number to use. Queries try the object's stamp first, which the
nodes know if they run the same build. Commands do not: later ones would overtake those that the host declines.
Nor do the queries of a type with defaults, which a stamp leaves out (rule E13).
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeAlias

from ...._binding._codec._values import raw
from ...._binding._errors import ConfigError, RemoteError
from ...._binding._runtime import runtime
from ...._binding._runtime._pacing import Deadline, ignore_failure
from ..._classes._replicated import Replicated, Schema
from .._own_classes._types import types_of
from ._defaults import has_defaults
from .._registry._declaring import declaration_of, is_plain, value_hint
from ..._wire._registry import NAME_BYTES_MAX, STAMP_MIN, UNCHECKED
from ..._wire._questions import OTHER_GENERATION, Introduce
from ._queued import Queued

_REVIEW_S: Final = 10.0
"""How often a busy session asks whether an object has entered the catalog."""

_Key: TypeAlias = tuple[str, Schema]


class Generations:
    def __init__(
        self, ask: Callable[[Introduce, float | None], Coroutine[Any, Any, int]], on_change: Callable[[], None]
    ) -> None:
        self._ask, self._on_change = ask, on_change
        self._known: dict[_Key, int] = {}
        self._unconfirmed: dict[_Key, Introduce] = {}
        """The objects whose stamp no host has seen."""
        self.unjudged: set[_Key] = set()
        """Those of them whose reads have to `show_defaults` first."""
        self.queued = Queued()
        self._doubted: dict[_Key, Introduce] = {}
        """The objects that have a stamp, and cannot use it yet."""
        self._review_at = 0.0
        self._reviewing: asyncio.Task[None] | None = None

    def of(self, target: Replicated) -> int:
        key = target._name, target._schema()
        if self._doubted:
            self._review_if_due()
        if (known := self._known.get(key)) is None:
            if (own := _introduction(*key)) is not None:
                self._unconfirmed[key] = own
                if has_defaults(own.declaration.values):
                    self.unjudged.add(key)
            known = self._known[key] = (
                types_of(key[1]).generation if own is None else own.declaration.stamp + own.is_untyped * UNCHECKED
            )
        return known

    def must_wait(self, target: Replicated) -> bool:
        """Whether a command has to wait in `queued`, for the introduction of its object or behind other commands."""
        if self._doubted:
            self._review_if_due()
        if self._unconfirmed and (own := self._unconfirmed.get(key := (target._name, target._schema()))) is not None:
            self.queued.hold_for(key, functools.partial(self._introduce, key, own, _REVIEW_S))
        return self.queued.is_holding

    async def show_defaults(self, target: Replicated, seconds: float | None) -> None:
        """Raises `TypeError` if the host refuses the type."""
        if (key := (target._name, target._schema())) in self.unjudged:
            await self._introduce(key, self._unconfirmed[key], seconds)

    async def follow(self, target: Replicated, sent: int, error: ConfigError, deadline: Deadline) -> None:
        """Raise `error`, the host's answer to the generation `sent`, unless the call is worth repeating."""
        key, is_other = (target._name, target._schema()), error.args[1:2] == (OTHER_GENERATION,)
        if (own := _introduction(*key)) is not None and (is_other or key in self._unconfirmed):
            await self._introduce(key, own, deadline.seconds())
            if is_other and self._known[key] >= STAMP_MIN:
                return
        if is_other and types_of(key[1]).is_untyped:  # it has no types that could differ from the node's
            self._set(key, error.args[2])
        if self.of(target) == sent:
            raise error

    def _review_if_due(self) -> None:
        if (now := runtime.monotonic()) >= self._review_at:
            self._review_at = now + _REVIEW_S
            self._reviewing = asyncio.create_task(self._review())
            ignore_failure(self._reviewing)  # calls report the outage

    async def _review(self) -> None:
        for key, own in [*self._doubted.items()]:
            await self._introduce(key, own, _REVIEW_S)

    async def _introduce(self, key: _Key, own: Introduce, seconds: float | None) -> None:
        try:
            generation = await self._ask(own, seconds)
        except (ConfigError, RemoteError):  # the host lacks this object, which the call itself will report
            generation = own.declaration.generation
        except TypeError:
            if key not in self._doubted:
                self._set(key, STAMP_MIN)  # no host knows this one, so each call asks again, and gets the error
            raise
        if generation >= STAMP_MIN:
            self._doubted.pop(key, None)
            self._set(key, generation)
        elif key not in self._doubted:
            self._doubted[key], self._review_at = own, runtime.monotonic() + _REVIEW_S
            self._set(key, generation)
        self._unconfirmed.pop(key, None)
        self.unjudged.discard(key)

    def _set(self, key: _Key, generation: int) -> None:
        if self._known.get(key) != generation:
            self._known[key] = generation
            self._on_change()


def _introduction(name: str, schema: Schema) -> Introduce | None:
    declaration = declaration_of(schema)
    if declaration is None or value_hint(schema) is None or not is_plain(schema) or len(name.encode()) > NAME_BYTES_MAX:
        return None
    return Introduce(name, declaration, value_hint(schema) in (Any, raw()))
