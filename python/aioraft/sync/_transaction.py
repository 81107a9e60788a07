"""`Transaction`: a transaction whose function runs on the calling thread, and whose calls run on the loop's."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, ParamSpec, TypeVar, cast

from .._binding._errors import ConfigError, describe_type
from .._binding._runtime._tracing import tracing
from ..objects._classes._blocking import BlockingCommandCall
from ..objects._tables._scan import Scan
from ..objects._transactions import _transaction
from ..objects._transactions._arguments import Arguments
from ..objects._transactions._run import Run
from ..objects._transactions._transaction import split_command
from ._wrapping import Proxy, Runner

P = ParamSpec("P")
T = TypeVar("T")


class Transaction:
    """Like `aioraft.Transaction`, with blocking calls."""

    def __init__(self, runner: Runner, attempt: _transaction.Transaction) -> None:
        self._runner = runner
        self._attempt = attempt

    def on(self, target: T) -> T:
        """Return an object as this transaction sees it: see `aioraft.Transaction.on`."""
        return cast(T, _BlockingView(self._wait, self._attempt.on(_target_of(target))))

    def write(self, command: BlockingCommandCall[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Add a command without requesting its result: see `aioraft.Transaction.write`."""
        proxy, name = split_command(command)
        self._wait(self._attempt.write, getattr(_target_of(proxy), name), *args, **kwargs)

    def _wait(self, call: Callable[..., Awaitable[Any]], /, *args: Any, **kwargs: Any) -> Any:
        async def on_loop() -> Any:
            return await call(*args, **kwargs)

        return self._runner.thread.call(on_loop)


class _BlockingView:
    def __init__(self, wait: Callable[..., Any], view: object) -> None:
        self.__wait = wait
        self.__view = view

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.__view, name)
        is_scan = method.__name__ == "scan"  # a view's commands and queries have another name, whatever `name` is
        return functools.partial(self.__iterate if is_scan else self.__wait, method)

    def __iterate(self, begin: Callable[..., Scan[T]], /, *args: Any, **kwargs: Any) -> Iterator[T]:
        scan = begin(*args, **kwargs)
        while page := self.__wait(scan.next_page):
            yield from page


def _target_of(proxy: object) -> Any:
    if not isinstance(proxy, Proxy):
        raise ConfigError(f"on({describe_type(proxy)}): it takes what object() returns, or the state of a group")
    return proxy._unwrapped()


def transact(runner: Runner, run: Run, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    try:
        arguments = Arguments(function, args)
        with tracing.tracer.transaction(run.function):
            while (attempt := runner.thread.call(run.begin)) is not None:
                result = None
                function, args = arguments.for_attempt()
                with run:
                    result = function(Transaction(runner, attempt), *args)
                if inspect.iscoroutine(result):
                    result.close()
                    raise ConfigError(
                        "aioraft.sync requires a synchronous function: define it without `async` and `await`"
                    )
                if runner.thread.call(run.commit, result):
                    return result
            return run.first_result
    finally:
        runner.thread.post(run.close)
