"""The decorators `command` and `query`, for methods of a replicated object that can be awaited on any node."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, overload

from .._config import DEFAULT_TIMEOUT, Timeout
from .._errors import ConfigError, shown
from .._pacing import refuse
from ._values import ObjectCommand, head

if TYPE_CHECKING:
    from ..sync import _objects as blocking
    from ._replicated import Replicated
    from ._schema import Signature

__all__ = ["Command", "CommandCall", "Query", "QueryCall", "command", "query"]

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class CommandCall(Protocol[P, R_co]):
    """A command of an object, as a callable.

    `timeout` is in seconds, by default `Config.propose_timeout`; None waits for ever. A method's own argument of that
    name gets it instead.
    """

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> Coroutine[Any, Any, R_co]: ...


class Command(Generic[P, R]):
    """A method that changes the objects of a class, in all its versions. Made by `command`."""

    def __init__(self, function: Callable[Concatenate[Any, P], R], version: int) -> None:
        _check_plain(function, "command")
        self.name = function.__name__
        self.version = version
        self.functions: dict[int, Callable[..., Any]] = {version: function}

    if TYPE_CHECKING:  # at run time the class has a plain function, which Python binds faster than a descriptor

        @overload
        def __get__(self, target: None, kind: type) -> Command[P, R]: ...
        @overload
        def __get__(self, target: blocking.Blocking, kind: type) -> blocking.CommandCall[P, R]: ...
        @overload
        def __get__(self, target: Replicated, kind: type) -> CommandCall[P, R]: ...
        def __get__(self, target: Any, kind: type) -> Any: ...

    def method(self) -> Any:
        """Return the method that proposes the command. It also has the attributes `before` and `encode`."""
        name, what = self.name, self.functions[self.version].__qualname__
        has_own_timeout = _has_own_timeout(self.functions[self.version])

        def call(
            target: Replicated, /, *args: Any, timeout: Timeout = DEFAULT_TIMEOUT, **kwargs: Any
        ) -> Coroutine[Any, Any, Any]:
            caller = target._home.open_caller
            if caller is None:
                return refuse(target._home.refusal(what))
            if has_own_timeout and timeout is not DEFAULT_TIMEOUT:
                kwargs["timeout"], timeout = timeout, DEFAULT_TIMEOUT
            return caller.command(target, name, args, kwargs, timeout)

        method: Any = functools.wraps(self.functions[self.version])(call)
        method.made_by, method.before, method.encode = self, self.before, self.encode
        return method

    def before(self, version: int) -> Callable[[Callable[Concatenate[Any, Q], R]], Callable[Concatenate[Any, Q], R]]:
        """Declare an earlier version of the command, as a method with a name of its own.

        ```python
        @aioraft.command(version=2)
        def add(self, n: int, most: int = 100) -> int: ...


        @add.before(1)
        def _add_1(self, n: int) -> int: ...
        ```

        It is needed while a log may contain entries of that version, and while nodes run that do not know the new one.
        """
        if not 0 < version < self.version or version in self.functions:
            raise ConfigError(
                f"{self.name}.before({version}): it must be a version in front of {self.version}, and each once"
            )

        def keep(function: Callable[Concatenate[Any, Q], R]) -> Callable[Concatenate[Any, Q], R]:
            _check_plain(function, "command")
            self.functions[version] = function
            return function

        return keep

    def encode(self, name: str, /, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Return the data of the log entry for a call of the object called `name`, as a command for a `Simulation`."""
        return ObjectCommand(head(name, self.name, self.version) + self._signature.encode(args, kwargs))

    @functools.cached_property
    def _signature(self) -> Signature:
        from ._schema import Signature  # it imports this module

        function = self.functions[self.version]
        return Signature(function, {}, function.__qualname__)


class QueryCall(Protocol[P, R_co]):
    """A query of an object, as a callable. With `stale=True` it reads the copy of this node at once.

    `timeout` is in seconds, by default `Config.read_timeout`; None waits for ever.
    """

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(self, *args: Any, stale: bool, timeout: Timeout = ..., **kwargs: Any) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> Coroutine[Any, Any, R_co]: ...


class Query(Generic[P, R]):
    """A method that reads the objects of a class. Made by `query`."""

    def __init__(self, function: Callable[Concatenate[Any, P], R]) -> None:
        _check_plain(function, "query")
        if "stale" in inspect.signature(function).parameters:
            raise ConfigError(f"{function.__qualname__}: every query takes stale= already: rename the argument")
        self.name = function.__name__
        self.function: Callable[..., Any] = function

    if TYPE_CHECKING:

        @overload
        def __get__(self, target: None, kind: type) -> Query[P, R]: ...
        @overload
        def __get__(self, target: blocking.Blocking, kind: type) -> blocking.QueryCall[P, R]: ...
        @overload
        def __get__(self, target: Replicated, kind: type) -> QueryCall[P, R]: ...
        def __get__(self, target: Any, kind: type) -> Any: ...

    def method(self) -> Any:
        name, what = self.name, self.function.__qualname__
        has_own_timeout = _has_own_timeout(self.function)

        def call(
            target: Replicated,
            /,
            *args: Any,
            stale: bool = False,
            timeout: Timeout = DEFAULT_TIMEOUT,
            **kwargs: Any,
        ) -> Coroutine[Any, Any, Any]:
            caller = target._home.open_caller
            if caller is None:
                return refuse(target._home.refusal(what))
            if has_own_timeout and timeout is not DEFAULT_TIMEOUT:
                kwargs["timeout"], timeout = timeout, DEFAULT_TIMEOUT
            return caller.query(target, name, args, kwargs, timeout, stale=stale)

        method: Any = functools.wraps(self.function)(call)
        method.made_by = self
        return method


@overload
def command(function: Callable[Concatenate[Any, P], R], /) -> Command[P, R]: ...
@overload
def command(*, version: int) -> Callable[[Callable[Concatenate[Any, P], R]], Command[P, R]]: ...
def command(function: Callable[..., Any] | None = None, /, *, version: int = 1) -> Any:
    """Make a method of a `Replicated` class a command, which changes its object on every node: `await counter.add(5)`.

    A call is proposed as by `Node.propose`, and raises the same errors. Each node applies it exactly once, and the call
    returns the method's result on this node. Arguments that do not fit the annotations raise TypeError, and nothing is
    sent. Each call takes `timeout=` as `propose` does, unless the method has an argument of that name.

    As for `StateMachine.apply`, the method is not async, and depends only on its arguments and the object. `self.now`
    is the time; draw random numbers before the call, and pass them. If the method raises an exception, the caller gets
    an `ApplyError`, and earlier changes remain, on every node. An OSError, such as a TimeoutError, stops the nodes.

    If you change what the method does, or its arguments, give it the next `version`, and keep the former definition
    with `before`. A new method needs neither: its calls wait until every voter knows it.
    """
    if function is not None:
        return Command(function, version).method()
    if type(version) is not int or version < 1:
        raise ConfigError(f"command(version={shown(version)}): versions count from 1")

    def make(later: Callable[..., Any]) -> Any:
        return Command[Any, Any](later, version).method()

    return make


def query(function: Callable[Concatenate[Any, P], R], /) -> Query[P, R]:
    """Make a method of a `Replicated` class a query, which reads its object on any node: `await counter.value()`.

    A query sees everything that was committed before the call, and raises the errors of `Node.read_barrier`. With
    `stale=True` it reads what this node has applied, without asking the others. `timeout=` is as for commands. The
    method must not change anything.
    """
    made: Query[P, R] = Query(function).method()
    return made


def _has_own_timeout(function: Callable[..., Any]) -> bool:
    """Whether the method has an argument called `timeout`. Then `timeout=` in a call is no deadline."""
    return "timeout" in inspect.signature(function).parameters


def _check_plain(function: Callable[..., Any], what: str) -> None:
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise ConfigError(
            f"{function.__qualname__} is async, or a generator: a {what} is a plain method, since every node runs it "
            "at the same place in the log"
        )
