"""The decorators `command` and `query`, and the types of what they return."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, overload

from ..._binding._config import Timeout
from ..._binding._errors import ConfigError, safe_repr
from ..._binding._hook_detection import signature_of
from ..._binding._log._fences import Holding
from ..._binding._state_machine import Raises
from ._blocking import Blocking, BlockingCommandCall, BlockingQueryCall
from ._help_and_mock_support import HOLDING, STALE, TIMEOUT, as_coroutine_method
from ._replicated import Declared, Replicated, command_caller, query_caller

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)


class CommandCall(Protocol[P, R_co]):
    """A command of an object, as a callable.

    `timeout` is in seconds, by default `Config.propose_timeout`; None waits for ever. If the method itself has an
    argument `timeout`, the value goes to that argument instead. Likewise `holding`: see `Node.propose`.
    """

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(self, *args: Any, holding: Holding | None, **kwargs: Any) -> Coroutine[Any, Any, R_co]: ...


class Command(Declared, Generic[P, R]):
    """A method that modifies a replicated object, with all its versions. Created by `command`."""

    _is_command = True

    def __init__(self, function: Callable[Concatenate[Any, P], R], version: int, raises: Raises = ()) -> None:
        _check_plain(function, "command")
        super().__init__(function, version, raises)
        self.version = version
        self.functions = self._functions

    if TYPE_CHECKING:  # at run time the class has a plain function, which Python binds faster than a descriptor

        @overload
        def __get__(self, target: None, kind: type) -> Command[P, R]: ...
        @overload
        def __get__(self, target: Blocking, kind: type) -> BlockingCommandCall[P, R]: ...
        @overload
        def __get__(self, target: Replicated, kind: type) -> CommandCall[P, R]: ...
        def __get__(self, target: Any, kind: type) -> Any: ...

    def method(self) -> Any:
        """Return the method that proposes the command. It also has the attributes `before` and `encode`."""
        function = self.functions[self.version]
        method = as_coroutine_method(command_caller(function, self.version), function, TIMEOUT, HOLDING)
        method.made_by = self
        method.before = self.before
        method.encode = self.encode
        return method

    def before(self, version: int) -> Callable[[Callable[Concatenate[Any, Q], R]], Callable[Concatenate[Any, Q], R]]:
        """Declare an earlier version of the command, as a method with a different name.

        ```python
        @aioraft.command(version=2)
        def add(self, n: int, most: int = 100) -> int: ...


        @add.before(1)
        def _add_1(self, n: int) -> int: ...
        ```

        Keep it while a log may contain entries of that version, or while some node does not support the new version.
        """
        if not 0 < version < self.version or version in self.functions:
            raise ConfigError(
                f"{self.name}.before({version}): the version must be below {self.version}, and declared only once"
            )

        def register(function: Callable[Concatenate[Any, Q], R]) -> Callable[Concatenate[Any, Q], R]:
            _check_plain(function, "command")
            self.functions[version] = function
            return function

        return register

    def encode(self, name: str, /, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Encode a call on the object `name` as the data of a log entry. A `Simulation` can propose the result."""
        return self._encode_for(None, name, *args, **kwargs)


class QueryCall(Protocol[P, R_co]):
    """A query bound to an object. With `stale=True` it reads the local replica immediately.

    `timeout` is in seconds, by default `Config.read_timeout`; None waits indefinitely.
    """

    @overload
    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(self, *args: Any, stale: bool, timeout: Timeout = ..., **kwargs: Any) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(self, *args: Any, timeout: Timeout, **kwargs: Any) -> Coroutine[Any, Any, R_co]: ...


class Query(Declared, Generic[P, R]):
    """A method that reads a replicated object. Created by `query`."""

    _is_command = False

    def __init__(self, function: Callable[Concatenate[Any, P], R], raises: Raises = ()) -> None:
        _check_plain(function, "query")
        super().__init__(function, 1, raises)
        if "stale" in signature_of(function).parameters:
            raise ConfigError(f"{function.__qualname__}: every query already takes stale=: rename the argument")
        self.function: Callable[..., Any] = function

    if TYPE_CHECKING:

        @overload
        def __get__(self, target: None, kind: type) -> Query[P, R]: ...
        @overload
        def __get__(self, target: Blocking, kind: type) -> BlockingQueryCall[P, R]: ...
        @overload
        def __get__(self, target: Replicated, kind: type) -> QueryCall[P, R]: ...
        def __get__(self, target: Any, kind: type) -> Any: ...

    def method(self) -> Any:
        method = as_coroutine_method(query_caller(self.function), self.function, STALE, TIMEOUT)
        method.made_by = self
        method.encode = self.encode
        return method

    def encode(self, name: str, /, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Encode a call on the object `name`, for the `query=` of a `Simulation`."""
        return self._encode_for(None, name, *args, **kwargs)


@overload
def command(function: Callable[Concatenate[Any, P], R], /) -> Command[P, R]: ...
@overload
def command(
    *, version: int = 1, raises: Raises = ()
) -> Callable[[Callable[Concatenate[Any, P], R]], Command[P, R]]: ...
def command(function: Callable[..., Any] | None = None, /, *, version: int = 1, raises: Raises = ()) -> Any:
    """Make a method of a `Replicated` class a command, which changes its object on every node: `await counter.add(5)`.

    A call is proposed as with `Node.propose`, and raises the same errors. Each node applies it exactly once, and the
    call returns the method's result on this node. Arguments that do not match the annotations raise TypeError, and
    nothing is sent. Each call takes `timeout=` and `holding=` as `propose` does, unless the method has an argument of
    that name. `aioraft.using` gives it an idempotency key.

    Like `StateMachine.apply`, the method must not be async, and must depend only on its arguments and the object.
    `self.now` is the time; draw random numbers before the call, and pass them. If the method raises an exception, the
    caller gets an `ApplyError`, and earlier changes remain, on every node. An OSError (such as a TimeoutError), a
    MemoryError or a RecursionError instead stops each node on which it is raised.

    `raises` declares custom exception classes. These and their subclasses are the cause of the `ApplyError` on a client
    too, with their attributes; others arrive as `RemoteError`. An attribute keeps its type on the client if the class
    or its `__init__` annotates it. The nodes do not log a declared exception.

    If you change what the method does, or its arguments, give it the next `version`, and keep the previous definition
    with `before`. A new method needs neither: its calls wait until every voter supports it.
    """
    if function is not None:
        return Command(function, version, raises).method()
    if type(version) is not int or version < 1:
        raise ConfigError(f"command(version={safe_repr(version)}): versions start at 1")

    def make(method: Callable[..., Any]) -> Any:
        return Command[Any, Any](method, version, raises).method()

    return make


@overload
def query(function: Callable[Concatenate[Any, P], R], /) -> Query[P, R]: ...
@overload
def query(*, raises: Raises) -> Callable[[Callable[Concatenate[Any, P], R]], Query[P, R]]: ...
def query(function: Callable[..., Any] | None = None, /, *, raises: Raises = ()) -> Any:
    """Make a method of a `Replicated` class a query, which reads its object on any node: `await counter.value()`.

    A query is linearizable: it sees everything that was committed before the call, and raises the same errors as
    `Node.read_barrier`. With `stale=True` it reads this node's applied state without contacting other nodes. `timeout=`
    and `raises` are as for commands. The method must not change anything.
    """

    def make(method: Callable[..., Any]) -> Any:
        return Query[Any, Any](method, raises).method()

    return make if function is None else make(function)


def _check_plain(function: Callable[..., Any], what: str) -> None:
    """Raise `ConfigError` if the method is async or a generator. `what` is "command" or "query"."""
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise ConfigError(
            f"{function.__qualname__} is async, or a generator: a {what} must be a plain method, since every node "
            "runs it at the same position in the log"
        )
