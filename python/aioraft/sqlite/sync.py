"""The blocking connection that `aioraft.sqlite.connect` returns for a node or client of `aioraft.sync`."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncIterator, Iterable
from typing import TYPE_CHECKING, Any, TypeVar, Unpack, cast, overload

from .._binding._config import DEFAULT_TIMEOUT, Timeout
from .._binding._input_copies import copy_containers
from .._binding._log._fences import Holding
from ..sync._wrapping import Proxy, Steps, blocking, wrapped
from ._database._connection import Connection as _Connection
from ._database._connection import ReadOptions
from ._database._follow import Follower
from ._database._requests import RequestBuilder
from ._database._values import Parameters, Result, Row, Statement

__all__ = ["Connection"]

T = TypeVar("T")


def _copy_parameters(arguments: tuple[Any, ...] | dict[str, Any]) -> Any:
    """Copy the parameters among the positional or the keyword arguments of a call, including those of statements."""
    if isinstance(arguments, dict):
        return copy_containers(arguments)
    return tuple(
        dataclasses.replace(argument, parameters=copy_containers(argument.parameters))
        if type(argument) is Statement
        else copy_containers(argument)
        for argument in arguments
    )


class Connection(Proxy):
    """Like `aioraft.sqlite.Connection`. Any number of threads may use one, including those of a forked child."""

    migrate = blocking(_Connection.migrate)
    execute = blocking(_Connection.execute, _copy_parameters)
    batch = blocking(_Connection.batch, _copy_parameters)

    def executemany(
        self,
        sql: str,
        parameters: Iterable[Parameters],
        *,
        recursive: bool = False,
        key: str | None = None,
        fingerprint: str | bytes | None = None,
        holding: Holding | None = None,
        timeout: Timeout = DEFAULT_TIMEOUT,
    ) -> Result[Row]:
        """Like `aioraft.sqlite.Connection.executemany`. It reads `parameters` on the calling thread."""
        request = RequestBuilder(is_write=True).add(sql, parameters, recursive=recursive)
        # `_run` calls this with the asynchronous connection on the node's event loop, and blocks for the result.
        result: Result[Row] = self._run(lambda target: target._write(request, key, fingerprint, holding, timeout))[0]
        return result

    if TYPE_CHECKING:  # `blocking` would keep only the first overload

        @overload
        def fetch(
            self, sql: str, parameters: Parameters = ..., *, row: None = ..., **options: Unpack[ReadOptions]
        ) -> list[Row]: ...
        @overload
        def fetch(
            self, sql: str, parameters: Parameters = ..., *, row: type[T], **options: Unpack[ReadOptions]
        ) -> list[T]: ...
        def fetch(self, *arguments: Any, **options: Any) -> Any:
            """Like `aioraft.sqlite.Connection.fetch`."""

        @overload
        def fetch_one(
            self, sql: str, parameters: Parameters = ..., *, row: None = ..., **options: Unpack[ReadOptions]
        ) -> Row | None: ...
        @overload
        def fetch_one(
            self, sql: str, parameters: Parameters = ..., *, row: type[T], **options: Unpack[ReadOptions]
        ) -> T | None: ...
        def fetch_one(self, *arguments: Any, **options: Any) -> Any:
            """Like `aioraft.sqlite.Connection.fetch_one`."""

        @overload
        def fetch_batch(
            self, *statements: Statement, row: None = ..., **options: Unpack[ReadOptions]
        ) -> list[Result[Row]]: ...
        @overload
        def fetch_batch(
            self, *statements: Statement, row: type[T], **options: Unpack[ReadOptions]
        ) -> list[Result[T]]: ...
        def fetch_batch(self, *arguments: Any, **options: Any) -> Any:
            """Like `aioraft.sqlite.Connection.fetch_batch`."""

        @overload
        def watch(self, sql: str, parameters: Parameters = ..., *, row: None = ...) -> Steps[list[Row]]: ...
        @overload
        def watch(self, sql: str, parameters: Parameters = ..., *, row: type[T]) -> Steps[list[T]]: ...
        def watch(self, *arguments: Any, **options: Any) -> Any:
            """Like `aioraft.sqlite.Connection.watch`."""

        @overload
        def follow(
            self,
            table: str,
            *,
            after: int = ...,
            where: str | None = ...,
            parameters: Parameters = ...,
            row: None = ...,
        ) -> Steps[Row]: ...
        @overload
        def follow(
            self, table: str, *, after: int = ..., where: str | None = ..., parameters: Parameters = ..., row: type[T]
        ) -> Steps[T]: ...
        def follow(self, *arguments: Any, **options: Any) -> Any:
            """Like `aioraft.sqlite.Connection.follow`."""

    else:
        fetch = wrapped(_Connection.fetch, _copy_parameters)
        fetch_one = wrapped(_Connection.fetch_one, _copy_parameters)
        fetch_batch = wrapped(_Connection.fetch_batch, _copy_parameters)
        watch = wrapped(_Connection.watch, _copy_parameters)
        follow = wrapped(_Connection.follow, _copy_parameters)


class _FollowedRows(Steps[Any], of=Follower):  # pyright: ignore[reportUnusedClass] - `of=` registers it
    """What `follow` returns. It fetches a page at a time, because each call of the loop's thread is expensive."""

    async def _step(self, steps: AsyncIterator[Any]) -> None:
        await super()._step(steps)
        self._arrived.extend(cast("Follower", steps).take_buffered())
