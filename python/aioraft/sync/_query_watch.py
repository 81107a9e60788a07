"""The blocking forms of `watch_query` and `wait_until`."""

from __future__ import annotations

from typing import Any, ParamSpec, TypeVar, overload

from .. import objects
from .._binding._config import Duration
from ..objects._classes._blocking import BlockingQueryCall
from ..objects._watching._query_watch import split_query
from ._wrapping import WAIT_S, Proxy, Steps

P = ParamSpec("P")
R = TypeVar("R")


def watch_query(query: BlockingQueryCall[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Steps[R]:
    """Like `aioraft.objects.watch_query`, for a query of a blocking object."""
    steps: Steps[R] = _call(objects.watch_query, query, args, kwargs)
    return steps


@overload
def wait_until(query: BlockingQueryCall[P, R | None], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
@overload
def wait_until(
    query: BlockingQueryCall[..., R | None], /, *args: Any, timeout: Duration | None, **kwargs: Any
) -> R: ...
@overload
def wait_until(query: BlockingQueryCall[..., R | None], /, *args: Any, stale: bool, **kwargs: Any) -> R: ...
def wait_until(query: Any, /, *args: Any, timeout: Any = WAIT_S, **kwargs: Any) -> Any:
    """Like `aioraft.objects.wait_until`, for a query of a blocking object. `timeout` is 10 seconds by default."""
    return _call(objects.wait_until, query, args, {**kwargs, "timeout": timeout})


def _call(function: Any, query: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    proxy, name = split_query(query, Proxy)
    return proxy._run(lambda target: function(getattr(target, name), *args, **kwargs))
