"""`command` and `query` for the ready-made objects, whose calls type checkers check in full.

Python's types cannot add a keyword to a function's parameters, so other methods take any arguments beside `timeout=`.
These declare such options themselves, as `**_`. They never get any, and the decorators hide that parameter.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeAlias, TypedDict, TypeVar, cast, overload

from ..._binding._config import Duration, Timeout
from ..._binding._log._fences import Holding
from . import _commands
from ._blocking import Blocking, BlockingCommandCall, BlockingQueryCall
from ._commands import Command, CommandCall, Query, QueryCall
from ._replicated import Replicated

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

if TYPE_CHECKING:
    Seconds: TypeAlias = Duration
else:  # what a command gets: see `Signature.seconds_at`
    Seconds = float


class Writes(TypedDict, total=False):
    timeout: Timeout
    holding: Holding | None


class Reads(TypedDict, total=False):
    timeout: Timeout
    stale: bool


if TYPE_CHECKING:

    class ExactCommandCall(CommandCall[P, R_co], Protocol[P, R_co]):
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]

    class ExactBlockingCommandCall(BlockingCommandCall[P, R_co], Protocol[P, R_co]):
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]

    class ExactCommand(Command[P, R]):
        @overload
        def __get__(self, target: None, kind: type) -> Command[P, R]: ...
        @overload
        def __get__(self, target: Blocking, kind: type) -> ExactBlockingCommandCall[P, R]: ...
        @overload
        def __get__(self, target: Replicated, kind: type) -> ExactCommandCall[P, R]: ...
        def __get__(self, target: Any, kind: type) -> Any: ...

    class ExactQueryCall(QueryCall[P, R_co], Protocol[P, R_co]):
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]

    class ExactBlockingQueryCall(BlockingQueryCall[P, R_co], Protocol[P, R_co]):
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...  # type: ignore[override]  # pyright: ignore[reportIncompatibleMethodOverride]

    class ExactQuery(Query[P, R]):
        @overload
        def __get__(self, target: None, kind: type) -> Query[P, R]: ...
        @overload
        def __get__(self, target: Blocking, kind: type) -> ExactBlockingQueryCall[P, R]: ...
        @overload
        def __get__(self, target: Replicated, kind: type) -> ExactQueryCall[P, R]: ...
        def __get__(self, target: Any, kind: type) -> Any: ...


@overload
def command(function: Callable[Concatenate[Any, P], R], /) -> ExactCommand[P, R]: ...
@overload
def command(*, version: int) -> Callable[[Callable[Concatenate[Any, P], R]], ExactCommand[P, R]]: ...
def command(function: Callable[..., Any] | None = None, /, *, version: int = 1) -> Any:
    def make(method: Callable[..., Any]) -> Any:
        return _commands.command(version=version)(_without_options(method))

    return make if function is None else make(function)


def query(function: Callable[Concatenate[Any, P], R], /) -> ExactQuery[P, R]:
    return cast("ExactQuery[P, R]", _commands.query(_without_options(function)))


def _without_options(function: Any) -> Callable[..., Any]:
    """Remove the parameter `**_` from the visible signature and the annotations of a method."""
    signature = inspect.signature(function)
    function.__signature__ = signature.replace(
        parameters=[parameter for parameter in signature.parameters.values() if parameter.name != "_"]
    )
    function.__annotations__.pop("_", None)
    return cast("Callable[..., Any]", function)
