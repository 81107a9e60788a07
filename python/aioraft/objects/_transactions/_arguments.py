"""`Arguments`: gives each attempt of a transaction all items of the iterators among its arguments.

Otherwise a retry would loop over what the first attempt has left, and commit without the other items.

| argument | what a retry gets |
|---|---|
| a generator, or an iterator of `builtins` or `itertools`, such as `map` | the same items again |
| a seekable file with unread data | the file at its first position |
| any other iterator, such as a database cursor, whose methods a replacement would lack | `ConfigError` |

A generator or such an iterator that the function captures, or gets in a container, cannot be replaced. The retry raises
`ConfigError` too.
"""

from __future__ import annotations

import asyncio
import functools
import io
import itertools
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Final, Generic, TypeVar, cast

from ..._binding._errors import ConfigError, describe_type
from ..._binding._runtime._context_variables import setting
from ..._binding._runtime._transaction_context import TRANSACTIONS
from .._tables._scan import Scan
from ._request_data import data_of_transaction

R = TypeVar("R")

_ENDLESS: Final = (itertools.count, itertools.cycle)
"""No attempt can use these up."""


class Arguments(Generic[R]):
    """The function of a transaction with its arguments, including those of a `partial`."""

    def __init__(self, function: Callable[..., R], args: tuple[Any, ...]) -> None:
        self._function = function
        self._args = args
        self._is_retry = False
        self._sources: dict[int, _Source] = {}
        """By the ID of each iterator among the arguments."""
        self._partial = cast("functools.partial[R]", function) if type(function) is functools.partial else None
        if self._partial is not None:
            args = *args, *self._partial.args, *self._partial.keywords.values()
        for value in args:
            kind = cast("type[object]", type(value))
            if hasattr(kind, "__next__") or hasattr(kind, "__anext__"):
                self._sources[id(value)] = _source_of(value)

    def for_attempt(self) -> tuple[Callable[..., R], tuple[Any, ...]]:
        """Return the function and arguments of the next attempt. Raises `ConfigError` if it would miss items."""
        function = self._function
        if self._is_retry:
            self._check_captured()
        is_retry = self._is_retry
        self._is_retry = True
        if not self._sources:
            return function, self._args
        renewed = {key: source.open(is_retry=is_retry) for key, source in self._sources.items()}

        def renew(value: object) -> object:
            return renewed.get(id(value), value)

        if (partial := self._partial) is not None:
            keywords = {name: renew(value) for name, value in partial.keywords.items()}
            function = functools.partial(partial.func, *map(renew, partial.args), **keywords)
        return function, tuple(map(renew, self._args))

    def _check_captured(self) -> None:
        """Raise `ConfigError` if the function has an iterator that `for_attempt` cannot replace."""
        code = getattr(self._function if self._partial is None else self._partial.func, "__code__", None)
        if code is not None and ("next" in code.co_names or "anext" in code.co_names):
            return  # it takes single items, such as IDs, and each attempt may have new ones
        for path, value, _ in data_of_transaction(self._function, self._args, b""):
            # A path with a slash leads to the data of another function.
            if "/" not in path and id(value) not in self._sources:
                for item in _with_members(value):
                    if _is_replayable(item) or _is_scan(item):
                        raise _used_up_error(item, "pass it to transact as an argument, or make it a list")


def _with_members(value: object) -> Iterator[object]:
    """Yield a value, and if it is a builtin container or a dataclass, its direct members."""
    yield value
    kind = type(value)
    if kind is dict:
        yield from cast("dict[object, object]", value).values()
    elif issubclass(kind, list | tuple):
        yield from cast("list[object]", value)
    else:
        for name in getattr(kind, "__dataclass_fields__", ()):
            yield getattr(value, name, None)


def _is_replayable(value: object) -> bool:
    """Whether this is a finite iterator that does nothing but yield items."""
    kind = type(value)
    if kind.__module__ not in ("builtins", "itertools") or kind in _ENDLESS:
        return False
    return hasattr(kind, "__next__") or hasattr(kind, "__anext__")


def _is_scan(value: object) -> bool:
    return type(value) is Scan


def _used_up_error(iterator: object, remedy: str) -> ConfigError:
    return ConfigError(
        f"the transaction had a conflict, and a retry would miss the items that its function has already taken from "
        f"{describe_type(iterator)}; nothing was written: {remedy}"
    )


def _source_of(iterator: Any) -> _Source:
    if _is_replayable(iterator):
        return _Replay(iterator)
    # The wrappers of `tempfile` are not files by their class.
    return _File(iterator) if isinstance(getattr(iterator, "file", iterator), io.IOBase) else _Source(iterator)


class _Source:
    """An iterator among the arguments. This base class cannot repeat its items."""

    def __init__(self, iterator: Any) -> None:
        self._iterator = iterator

    def open(self, *, is_retry: bool) -> object:
        """Return what an attempt gets in place of the iterator."""
        if is_retry and self._can_be_used_up():
            raise _used_up_error(
                self._iterator, "pass a list of its items. If the function does not iterate over it, let it capture it"
            )
        return self._iterator

    def _can_be_used_up(self) -> bool:
        iterator = self._iterator
        kind = cast("type[object]", type(iterator))
        if kind in _ENDLESS:
            return False
        # A mock has the methods of an iterator too, but does not return itself.
        if hasattr(kind, "__next__"):
            return not hasattr(kind, "__iter__") or iter(iterator) is iterator
        return not hasattr(kind, "__aiter__") or aiter(iterator) is iterator


class _File(_Source):
    """A file, which is rewound for a retry if it had unread data. Otherwise the function can only write to it."""

    def __init__(self, iterator: Any) -> None:
        super().__init__(iterator)
        self._position: int | None = None
        self._is_input = not iterator.closed and iterator.readable()
        if self._is_input and iterator.seekable():
            try:
                self._position = iterator.tell()
            except OSError:  # `next` has read ahead in a text file, as for a header
                return
            self._is_input = iterator.seek(0, io.SEEK_END) != self._position
            iterator.seek(self._position)

    def open(self, *, is_retry: bool) -> object:
        if not is_retry or not self._is_input:
            return self._iterator
        if self._position is None or self._iterator.closed:
            raise _used_up_error(self._iterator, "read it before the transaction, and pass its contents")
        self._iterator.seek(self._position)
        return self._iterator


class _Replay(_Source):
    """Records the items of an iterator as the attempts take them, so it may be endless."""

    def __init__(self, iterator: Any) -> None:
        super().__init__(iterator)
        self._items: list[object] = []
        self._end: BaseException | None = None
        """What the iterator has raised after these items. It would seem complete if it were called again."""
        # A generator runs once for all attempts, so its own calls must not become part of the first one.
        self._caller_context = TRANSACTIONS.get()
        self._turn = asyncio.Lock()

    def open(self, *, is_retry: bool) -> object:
        return self._iterate() if hasattr(self._iterator, "__next__") else self._iterate_async()

    def _iterate(self) -> Iterator[object]:
        for position in itertools.count():
            if self._must_fetch(position):
                try:
                    with setting(TRANSACTIONS, self._caller_context):
                        self._items.append(next(self._iterator))
                except BaseException as end:
                    self._end = end
            if self._is_over(position):
                return
            yield self._items[position]

    async def _iterate_async(self) -> AsyncIterator[object]:
        for position in itertools.count():
            async with self._turn:  # a task of an earlier attempt may still be waiting for this item
                if self._must_fetch(position):
                    try:
                        with setting(TRANSACTIONS, self._caller_context):
                            self._items.append(await anext(self._iterator))
                    except asyncio.CancelledError:
                        self._end = _used_up_error(self._iterator, "pass a list of its items")
                        raise
                    except BaseException as end:
                        self._end = end
            if self._is_over(position):
                return
            yield self._items[position]

    def _must_fetch(self, position: int) -> bool:
        return position == len(self._items) and self._end is None

    def _is_over(self, position: int) -> bool:
        """Whether the iterator has ended before this position. If it has failed there, raise its exception."""
        if position < len(self._items) or self._end is None:
            return False
        if isinstance(self._end, StopIteration | StopAsyncIteration):
            return True
        raise self._end
