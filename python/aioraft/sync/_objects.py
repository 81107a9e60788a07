"""Replicated objects with blocking commands and queries, as `Calls.object` returns them.

For type checkers, such an object has the class that the nodes use, marked as `Blocking`. At run time it is a `Proxy`.
"""

from __future__ import annotations

import functools
import inspect
import typing
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Never, ParamSpec, Protocol, Self, TypeVar, overload

from .. import objects
from .._config import Timeout
from .._errors import ConfigError, shown
from ..objects._replicated import Replicated, fill_in
from ._wrapping import WAIT_S, PerProcess, Proxy, Steps, wrapped

if TYPE_CHECKING:
    from .._groups import Group

__all__ = [
    "Blocking",
    "CommandCall",
    "Counter",
    "Dict",
    "List",
    "Map",
    "QueryCall",
    "Queue",
    "Set",
    "proxy_of",
    "proxy_of_state",
    "without_mark",
]

K = TypeVar("K")
P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)
S = TypeVar("S", bound=str | int)
T = TypeVar("T")
V = TypeVar("V")


class Blocking:
    """Marks a class of replicated objects whose commands and queries block and return results, not coroutines.

    Type checkers need it for classes of your own:

    ```python
    class Stock(aioraft.Replicated): ...  # as the nodes have it


    class BlockingStock(aioraft.sync.Blocking, Stock): ...


    stock = cluster.object(BlockingStock, "stock")
    ```

    For the ready-made classes there are `aioraft.sync.Dict` and so on. They declare again the methods that are neither
    commands nor queries, such as `Dict.watch`.
    """

    def __new__(cls, *_args: Any, **_kwargs: Any) -> Self:
        """Raise `ConfigError`: nodes have objects of the class without this mark."""
        raise ConfigError(
            f"{cls.__name__} is what object() returns: give a node the class that it is made from, such as those of "
            "aioraft.objects"
        )


class CommandCall(Protocol[P, R_co]):
    """A blocking command. `timeout`: seconds, by default `Config.propose_timeout`; None waits for ever."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> R_co: ...


class QueryCall(Protocol[P, R_co]):
    """A blocking query; see `aioraft.objects.QueryCall`."""

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    @overload
    def __call__(self, *args: Any, stale: bool, timeout: Timeout = ..., **kwargs: Any) -> R_co: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> R_co: ...


class Counter(Blocking, objects.Counter):
    """As `aioraft.objects.Counter`."""


class Dict(Blocking, objects.Dict[V], Generic[V]):
    """As `aioraft.objects.Dict`."""

    def watch(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, prefix: str = "", *, after: int | None = None
    ) -> Steps[objects.Update[V]]:
        """See `aioraft.objects.Dict.watch`."""
        raise NotImplementedError


class List(Blocking, objects.List[T], Generic[T]):
    """As `aioraft.objects.List`."""


class Map(Blocking, objects.Map[K, V], Generic[K, V]):
    """As `aioraft.objects.Map`."""


class Queue(Blocking, objects.Queue[T], Generic[T]):
    """As `aioraft.objects.Queue`."""

    def get(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, *, lease: float = 30.0, timeout: float | None = WAIT_S
    ) -> objects.Job[T]:
        """See `aioraft.objects.Queue.get`."""
        raise NotImplementedError

    def wait_for_room(  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]
        self, *, timeout: float | None = WAIT_S
    ) -> None:
        """See `aioraft.objects.Queue.wait_for_room`."""
        raise NotImplementedError


class Set(Blocking, objects.Set[S], Generic[S]):
    """As `aioraft.objects.Set`."""


def proxy_of(per_process: PerProcess, owner: Callable[[Any], Any], kind: Any, name: str) -> Proxy:
    """Return the object called `name`; `kind` is its class, with or without type parameters. `owner` returns what has
    it, given the client or node.
    """
    plain = without_mark(kind)
    origin: Any = typing.get_origin(plain) or plain
    if not isinstance(origin, type) or not issubclass(origin, Replicated):
        raise ConfigError(f"object({shown(kind)}, {shown(name)}): it must be a Replicated class, such as Dict[float]")

    def find(service: Any) -> Replicated:
        calls = owner(service)
        calls._find_object(plain, name)  # a client creates the object here, with its type parameters
        found: Replicated = origin.on(calls, name)
        return found

    proxy = _proxies(typing.cast(Any, origin))(per_process, find)
    proxy._target(per_process.runner())  # checks the arguments
    return proxy


def proxy_of_state(per_process: PerProcess, group: Group[Any]) -> Any:
    """Return what threads may use as the state of a group: an object with blocking methods, or the state machine."""
    state = group.state
    if not isinstance(state, Replicated):
        return state
    return _proxies(typing.cast(Any, type(state)))(per_process, lambda _: state)


def without_mark(kind: Any) -> Any:
    """Return the class that the nodes use, with its type parameters."""
    origin = typing.get_origin(kind) or kind
    if not isinstance(origin, type) or not issubclass(origin, Blocking):
        return kind
    bases = vars(origin).get("__orig_bases__", origin.__bases__)  # not inherited ones, which are those of a base class
    base = next(base for base in bases if issubclass(typing.get_origin(base) or base, Replicated))
    known = dict(zip(getattr(origin, "__parameters__", ()), typing.get_args(kind), strict=False))
    return without_mark(fill_in(base, known))


class _Object(Proxy):
    """The base of the proxies of all objects."""

    def __getattr__(self, name: str) -> Never:
        raise AttributeError(f"{type(self).__name__}.{name}: the state is on the nodes: read it by a query")

    def __repr__(self) -> str:
        return f"<aioraft.sync.{type(self).__name__}>"


@functools.cache
def _proxies(kind: Any) -> Callable[[PerProcess, Callable[[Any], Any]], Proxy]:
    """Return the proxy class for objects of `kind`, with all its public methods."""
    methods = {
        name: wrapped(method)
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_") and not hasattr(Replicated, name)
    }
    return type(kind.__name__, (_Object,), methods)
