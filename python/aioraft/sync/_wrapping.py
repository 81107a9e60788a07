"""Makes blocking methods from asynchronous ones, which run in a `LoopThread`: an event loop on a thread of its own.
The module `_names` applies `blocking` and similar functions to each method.

A `Proxy` lets any thread use its *target*, an object on the loop's thread. A method of the proxy calls the target's
method of the same name on that thread. If the result can be used only there, it gets a proxy as well.

The caller puts its call into a `CallQueue`, which wakes the loop, and waits on a `SimpleQueue`, which signals can
interrupt. `asyncio.run_coroutine_threadsafe` does the same with a socket, a future, a condition and two more turns of
the loop. Each of these steps releases the GIL, for which all other threads then compete.

A forked child has none of its parent's threads, and would wait for ever for a lock that one of them held. So each
process creates its own `LoopThread` (`_process`).
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import math
import re
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Generator, Iterator
from queue import Empty, SimpleQueue
from typing import Any, ClassVar, Concatenate, Final, Generic, ParamSpec, Protocol, TypeAlias, TypeVar, cast

from .._binding._errors import NodeClosedError, ProposalTimeoutError, RaftError, ReentrantCallError
from .._binding._hook_detection import signature_of
from .._binding._input_copies import copy_data, copy_deeply
from .._binding._log._leadership import Term
from .._binding._log._log import Log
from .._binding._runtime import runtime
from .._binding._runtime._cancel_scope import act_for
from .._binding._runtime._cross_loop_calls import post_soon
from .._binding._runtime._fenced_bodies import FENCED_BODIES, FencedBody
from .._binding._runtime._futures import ignore_failure
from .._binding._runtime._tasks import shielded, start_task
from .._binding._runtime._tracing import tracing
from .._binding._runtime._transaction_context import TRANSACTIONS
from .._binding._usage_warnings import WAITING_THREAD
from .._core import CallQueue
from ..coordination import Grant, Tick
from ..objects._classes._help_and_mock_support import as_plain_method
from ..objects._classes._replicated import GUARDS, is_declared
from ..objects._tables._scan import Scan
from ..objects._transactions._reads import Conflict
from ._process import (
    KeyedCache,
    check_threads,
    halt_if_terminated,
    is_process_ending,
    process_state,
    register_multiprocessing_exit,
)

A = TypeVar("A")
F = TypeVar("F", bound="Proxy")
P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

WAIT_S: Final = 10.0
"""The default timeout, in seconds, of calls whose asynchronous form waits for ever. The same as for proposals."""


class WrappedMethod(Protocol[P, T_co]):
    """The type of a wrapped method, for type checkers."""

    def __get__(self, proxy: object, kind: type, /) -> Callable[P, T_co]: ...


# A client or a node, and its thread


class Service(Protocol):
    """A client or a node."""

    _is_process_ending: bool

    async def start(self) -> None: ...
    async def aclose(self) -> None: ...


Explain: TypeAlias = Callable[[Any, RaftError], None]
"""Gets a `Service` and the error of its call, and may add to the error's message."""


class Runner:
    """A client or a node in one process, with the thread of its event loop."""

    def __init__(
        self, make: Callable[[], Service], *, connects: bool, on_use: Callable[[], None] | None, explain: Explain | None
    ) -> None:
        """`connects` is true for a client: it is started by its first call. `on_use` precedes the first call, and
        `explain` follows if that call times out.
        """
        check_threads()
        self._make = make
        self._is_client = connects
        self._on_use = on_use
        self._explain = explain
        self.service = make()
        self.thread = LoopThread(self._aclose)
        self.is_open = not connects
        self._opening: asyncio.Task[None] | None = None
        self._unreachable_until = -math.inf
        """After an attempt to connect has timed out, the cluster counts as unreachable until this time."""

    def check_connection(self) -> None:
        """Raise if the cluster counts as unreachable, and reconnect in the background. Any thread may call this."""
        if not self.is_open and runtime.monotonic() < self._unreachable_until:
            self.thread.post(self._try_again)
            raise ProposalTimeoutError("this client failed to connect and is retrying, so the call was not made")

    def run(self, proxy: Proxy, action: Callable[[Any], Any]) -> Any:
        """Call `action` with the target of `proxy`. This method and those below run on the loop's thread."""
        if self._on_use is not None:
            self._call_on_use()
            return self._run_first(proxy, action)
        return action(proxy._target(self)) if self.is_open else self._open_and_run(proxy, action)

    async def _run_first(self, proxy: Proxy, action: Callable[[Any], Any]) -> Any:
        try:
            return await self._open_and_run(proxy, action)
        except RaftError as error:
            if self._explain is not None and isinstance(error, TimeoutError):
                self._explain(self.service, error)
            raise

    def _call_on_use(self) -> None:
        on_use = self._on_use
        self._on_use = None
        if on_use is not None:
            on_use()

    async def _open_and_run(self, proxy: Proxy, action: Callable[[Any], Any]) -> Any:
        await self._open()
        result = action(proxy._target(self))
        return await result if inspect.iscoroutine(result) else result

    async def start(self) -> None:
        """Start the node, or the client unless it has connected already."""
        self._call_on_use()
        await (self._open() if self._is_client else self.service.start())

    async def _open(self) -> None:
        """Connect the client. All threads share one attempt."""
        if not self.is_open:
            await shielded(self._attempt())  # if one thread is interrupted, the others still wait

    def _attempt(self) -> asyncio.Task[None]:
        if self._opening is None:
            self._opening = start_task(self._connect())
            ignore_failure(self._opening)
        return self._opening

    def _try_again(self) -> None:
        if not self.is_open and not self.thread.is_over:
            self._unreachable_until = math.inf
            _ = self._attempt()

    async def _connect(self) -> None:
        try:
            await self.service.start()
            self.is_open = True
        except BaseException as error:
            self._unreachable_until = runtime.monotonic() + WAIT_S if isinstance(error, TimeoutError) else -math.inf
            self.service = self._make()  # a client whose start has failed cannot be started again
            raise
        finally:
            self._opening = None

    async def _aclose(self) -> None:
        self.service._is_process_ending = is_process_ending()
        await self.service.aclose()


class PerProcess:
    """Holds the `Runner` of this process, and makes another one in each forked child."""

    def __init__(
        self,
        make: Callable[[], Service],
        *,
        connects: bool,
        on_use: Callable[[], None] | None = None,
        explain: Explain | None = None,
    ) -> None:
        self._runners = KeyedCache[Runner]()
        self._make = functools.partial(Runner, make, connects=connects, on_use=on_use, explain=explain)
        self.runner()  # checks the arguments

    def runner(self) -> Runner:
        return self._runners.of_process(self._make)

    def connect(self) -> None:
        """Connect the client without making a call."""
        runner = self.runner()
        runner.thread.call(runner._open)

    def disconnect(self) -> None:
        """Close the client and end its thread. The next call makes another one."""
        self.runner().thread.close()
        self._runners.clear()
        self.runner()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        """Close the client or node, because nothing can use it any more.

        An interpreter that ends has done so already, and may have cleared the globals of any module.
        """
        runner = None if is_finalizing() else self._runners.get_for_process()
        if runner is not None:
            runner.thread.close_soon()


# Proxies


class Proxy:
    """Lets any thread use its target: an object that belongs to the loop's thread."""

    _proxies: ClassVar[dict[type, type[Proxy]]] = {}
    """The proxy classes for results of methods, by the classes of these results."""

    def __init_subclass__(cls, *, of: type | None = None, **others: Any) -> None:
        super().__init_subclass__(**others)
        if of is not None:
            Proxy._proxies[of] = cls
            _proxy_for.cache_clear()

    def __init__(self, per_process: PerProcess, find: Callable[[Any], Any]) -> None:
        """`find` returns the target, given the client or node that it belongs to."""
        self._per_process = per_process
        self._find = find
        self._cached_target = KeyedCache[Any]()

    def _target(self, runner: Runner) -> Any:
        """Return the target. It is looked up again in a forked child, and after the client was replaced."""
        service = runner.service
        return self._cached_target.of(service, lambda: self._find(service))

    def _unwrapped(self) -> Any:
        """Return the target in this process."""
        return self._target(self._per_process.runner())

    def _part(self, kind: type[F], find: Callable[[Any], object]) -> F:
        """Return a proxy of what `find` returns for the target. It needs no connection, and works in any process."""
        find_owner = self._find
        part = kind(self._per_process, lambda service: find(find_owner(service)))
        part._unwrapped()  # checks the arguments
        return part

    def _target_if_connected(self) -> Any:
        """Return the target if its client is connected and has had a call, else None."""
        runner = self._per_process.runner()
        return self._target(runner) if runner.is_open and runner._on_use is None else None

    def _run(self, action: Callable[[Any], Any], begin: Callable[[Any], bool] | None = None) -> Any:
        """Call `action` with the target on the loop's thread; wait for what it returns. See `LoopThread.call`."""
        runner = self._per_process.runner()
        return self._wrap_result(runner.thread.call(runner.run, self, action, begin=begin))

    def _wrap_result(self, result: Any) -> Any:
        """Return `result`, or its proxy if it can be used only on the loop's thread."""
        proxy = _proxy_for(type(result))  # type: ignore[arg-type] # classes are hashable
        return result if proxy is None else proxy(self._per_process, lambda _: result)


@functools.lru_cache(1024)
def _proxy_for(kind: type) -> type[Proxy] | None:
    """Return the proxy class for results of class `kind` if they can be used only on the loop's thread, else None."""
    proxy = next((Proxy._proxies[base] for base in kind.__mro__ if base in Proxy._proxies), None)
    return Steps[Any] if proxy is None and issubclass(kind, AsyncIterator) else proxy


class Steps(Proxy, Iterator[T]):
    """Iterates over the items of an asynchronous iterator. Only one thread at a time may use it.

    It waits for the next item without a deadline, until the client or node is closed. Ctrl-C interrupts the wait. If
    an item arrives at that moment, the next call returns it.
    """

    def __init__(self, per_process: PerProcess, find: Callable[[Any], Any]) -> None:
        super().__init__(per_process, find)
        self._arrived: deque[Any] = deque()  # items that no call has returned yet

    def __next__(self) -> T:
        try:
            if not self._arrived:
                self._run(self._step)
            item: T = self._wrap_result(self._arrived[0])
            del self._arrived[0]  # no function calls after this: a signal handler could raise, and lose the item
            return item
        except StopAsyncIteration:
            raise StopIteration from None
        except NodeClosedError:
            runner = self._per_process.runner()
            if runner.thread.is_over and _ends_at_close(self._target(runner)):
                raise StopIteration from None
            raise

    async def _step(self, steps: AsyncIterator[T]) -> None:
        self._arrived.append(await anext(steps))


def _ends_at_close(steps: object) -> bool:
    """Whether closing the node ends this iterator without an error. aioraft's endless iterators do.

    A scan, or an iterator of the application, would seem complete.
    """
    return type(steps).__module__.partition(".")[0] == "aioraft" and not isinstance(steps, Scan)


class ContextManagerProxy(Proxy, Generic[T]):
    """The proxy of an asynchronous context manager. It offers `with`, whose body runs on the thread that enters it."""

    def __init__(self, per_process: PerProcess, find: Callable[[Any], Any]) -> None:
        super().__init__(per_process, find)
        self._bodies: list[_WithBody] = []  # the running `with` bodies of all threads

    def __enter__(self) -> T:
        """Wait until the body may begin, for example until a lock is free."""
        runner = self._per_process.runner()
        body = _WithBody(runner)
        try:
            runner.thread.call(runner.run, self, body.enter)
            body.fence_this_thread()
            self._bodies.append(body)
            return cast(T, body.granted if isinstance(body.granted, Grant) else self)
        except BaseException:  # such as Ctrl-C at the moment when a lock is granted
            if body in self._bodies:
                self._bodies.remove(body)
            body.end_fencing()
            runner.thread.post(body.abandon, KeyboardInterrupt)
            raise

    def _leave(self, kind: type[BaseException] | None, error: BaseException | None, trace: Any) -> bool:
        body: _WithBody | None = None
        try:
            body = self._current_body()
            if body.runner is not self._per_process.runner():
                return False  # in a forked child: the lock belongs to the parent, which releases it
            self._bodies.remove(body)
            body.end_fencing()
            return bool(body.runner.thread.call(body.leave, kind, error, trace))
        except NodeClosedError:
            if kind is None and body is not None and isinstance(body.granted, Grant):
                body.granted.check()
            return False
        except BaseException:  # such as Ctrl-C before the loop has the call
            body = body or self._current_body()
            if body in self._bodies:
                self._bodies.remove(body)
            body.end_fencing()
            body.runner.thread.post(body.abandon, kind)
            raise

    def _is_inside(self) -> bool:
        """Whether this thread runs a body."""
        thread_id, runner = threading.get_ident(), self._per_process.runner()  # a forked child is not inside
        return any(body.thread_id == thread_id and body.runner is runner for body in tuple(self._bodies))

    def _current_body(self) -> _WithBody:
        """Return this thread's body, or else the newest one: a thread may close another thread's exit stack."""
        bodies, thread_id = tuple(self._bodies), threading.get_ident()  # a copy, because other threads may leave theirs
        return next((body for body in reversed(bodies) if body.thread_id == thread_id), bodies[-1])


class _WithBody:
    """A task that stays inside an `async with` while the body runs on another thread."""

    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self.thread_id = threading.get_ident()
        self.granted: Any = None
        self._fenced: FencedBody | None = None
        self._task: asyncio.Task[bool] | None = None
        self._exit_info: asyncio.Future[tuple[Any, Any, Any]] | None = None

    def fence_this_thread(self) -> None:
        """Fence the writes of the calling thread, as the `async with` has done for its own task."""
        if isinstance(self.granted, Grant | Tick | Term):
            self._fenced = FencedBody(self.granted._claim)

    def end_fencing(self) -> None:
        if self._fenced is not None:
            self._fenced.leave()

    async def enter(self, manager: Any) -> None:
        loop = asyncio.get_running_loop()
        entered: asyncio.Future[None] = loop.create_future()
        self._exit_info = loop.create_future()
        self._task = start_task(self._hold(manager, entered, self._exit_info), loop=loop)
        ignore_failure(self._task)
        await entered

    async def _hold(
        self, manager: Any, entered: asyncio.Future[None], exit_info: asyncio.Future[tuple[Any, Any, Any]]
    ) -> bool:
        # The lock warns if it waits for one of these tasks, because then this thread waits for itself.
        act_for(self.runner.thread.tasks_of(self.thread_id))
        try:
            self.granted = await manager.__aenter__()
        except BaseException as error:
            if not entered.done():
                entered.set_exception(error)
            return False
        act_for(())
        if not entered.done():
            entered.set_result(None)
        while not exit_info.done():
            try:
                with self.runner.thread.waiting_for(self.thread_id, [self._task]):
                    await asyncio.wait([exit_info])
            except asyncio.CancelledError:
                # For example, the lock is lost. The body's thread cannot be cancelled: it must use `Grant.lost` or
                # `Grant.check`.
                if self.runner.thread.is_over:
                    raise
        return bool(await manager.__aexit__(*exit_info.result()))

    async def leave(self, *exit_info: Any) -> bool:
        """End the `async with` with the exception of the body, if any; return whether that is suppressed."""
        if self._exit_info is None or self._task is None:
            return False
        self._exit_info.set_result(exit_info)
        return await shielded(self._task)

    def abandon(self, kind: type[BaseException] | None) -> None:
        """Stop waiting, and release the lock. `kind` is the exception that has ended the body."""
        if self._task is not None and self._exit_info is not None and not self._exit_info.done():
            self._exit_info.set_result((kind, None, None))
            self._task.cancel()


# Methods


def blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]], copy_input: Callable[[Any], Any] | None = None
) -> WrappedMethod[P, T]:
    """Wrap a coroutine method. `copy_input` is as for `wrapped`."""
    return cast(WrappedMethod[P, T], wrapped(method, copy_input))


def proposing(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap `propose`. If the data is the only argument of a call, the calling thread sends the proposal itself.

    This saves a task and two turns of the loop, between which all threads compete for the GIL.
    """

    def call(proxy: Proxy, /, *args: Any, **kwargs: Any) -> Any:
        if args and type(args[0]) is not bytes:
            args = (copy_data(args[0]), *args[1:])
        elif "data" in kwargs:
            kwargs["data"] = copy_data(kwargs["data"])
        target = None if kwargs or len(args) != 1 else proxy._target_if_connected()
        if target is None:
            return proxy._run(lambda target: target.propose(*args, **kwargs))
        log: Log = target._log
        return log.propose_from_thread(
            args[0],
            lambda left, begin: proxy._run(lambda it: it.propose(*args, timeout=left), begin),
            runtime.monotonic,
        )

    return _copy_metadata(method, call)


def iterating(method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> WrappedMethod[P, Steps[T]]:
    """Wrap a method that returns an asynchronous iterator."""
    return cast(WrappedMethod[P, Steps[T]], wrapped(method))


def non_blocking(method: Callable[Concatenate[Any, P], T]) -> WrappedMethod[P, T]:
    """Wrap a method that never waits."""
    return cast(WrappedMethod[P, T], wrapped(method))


def returning_proxy(proxy: type[F], method: Callable[Concatenate[Any, P], object]) -> WrappedMethod[P, F]:
    """Wrap a method whose result gets a proxy of class `proxy`. Forked children cannot use that result."""
    return cast(WrappedMethod[P, F], wrapped(method))


def returning_lock(proxy: type[F], method: Callable[Concatenate[Any, P], object]) -> WrappedMethod[P, F]:
    """Wrap a method that returns a lock or election. The call needs no connection; its result works in any process."""
    name, add_timeout = method.__name__, _timeout_adder(method)

    def call(owner: Proxy, /, *args: Any, **kwargs: Any) -> F:
        kwargs = add_timeout(args, kwargs)
        return owner._part(proxy, lambda target: getattr(target, name)(*args, **kwargs))

    return cast(WrappedMethod[P, F], _copy_metadata(method, call))


def wrapped(method: Callable[..., Any], copy_input: Callable[[Any], Any] | None = None) -> Callable[..., Any]:
    """Wrap a method of any kind.

    `copy_input` is for a method that sends its arguments. It copies them on the calling thread, because other threads
    may reuse them while the call waits for the loop or for a connection.
    """
    name, add_timeout = method.__name__, _timeout_adder(method)
    takes_objects = is_declared(method)

    def call(proxy: Proxy, /, *args: Any, **kwargs: Any) -> Any:
        if copy_input is not None:
            args = copy_input(args)
            kwargs = kwargs and copy_input(kwargs)
            if takes_objects and not proxy._per_process.runner().is_open:
                # Only the wait for a connection is long enough to be worth the copy of dataclasses and models.
                args = copy_deeply(args)
                kwargs |= {key: copy_deeply(kwargs[key]) for key in kwargs.keys() - {"holding", GUARDS}}
        kwargs = add_timeout(args, kwargs)
        return proxy._run(lambda target: getattr(target, name)(*args, **kwargs))

    return _copy_metadata(method, call)


def _timeout_adder(method: Callable[..., Any]) -> Callable[[tuple[Any, ...], dict[str, Any]], dict[str, Any]]:
    """Return a function that adds `WAIT_S` to the arguments of a call that would otherwise wait for ever."""
    if not _waits_for_ever(method):
        return lambda args, kwargs: kwargs
    timeout_position = list(signature_of(method).parameters).index("timeout") - 1  # without `self`
    return lambda args, kwargs: kwargs if len(args) > timeout_position else {"timeout": WAIT_S, **kwargs}


def _waits_for_ever(method: Callable[..., Any]) -> bool:
    timeout = signature_of(method).parameters.get("timeout")
    # Commands and queries of replicated objects have `made_by`. A `timeout=None` in their signature is the user's own.
    return timeout is not None and timeout.default is None and not hasattr(method, "made_by")


def _copy_metadata(method: Callable[..., Any], call: Callable[..., Any]) -> Callable[..., Any]:
    """Give `call` the name, the docstring and the signature of `method`."""
    as_plain_method(call, method)
    signature = signature_of(method)
    if _waits_for_ever(method):
        timeout = signature.parameters["timeout"].replace(default=WAIT_S)
        signature = signature.replace(parameters=list({**signature.parameters, "timeout": timeout}.values()))
    call.__dict__["__signature__"] = signature
    call.__doc__ = re.sub(r"\b(async (?=with |for )|await (?=\w+\.))", "", method.__doc__ or "")
    return call


class value(Generic[T]):  # noqa: N801 - in lower case, as `property`
    """A property that is read from the target directly, on any thread."""

    def __init__(self, kind: type[A], read: Callable[[A], T]) -> None:
        self._kind = kind
        self._read: Callable[[Any], T] = read

    def __set_name__(self, owner: type, name: str) -> None:
        self.__doc__ = getattr(self._kind, name).__doc__

    def __get__(self, proxy: Proxy | None, kind: type) -> T:
        if proxy is None:
            return cast(T, self)
        return self._read(proxy._unwrapped())


_STOPPED_WITHIN_S: Final = 1.0
"""How long the interpreter takes to stop its daemon threads at its end, at most."""

_WAIT_SLICE_S: Final = 0.1 if sys.platform == "win32" else None
"""On Windows, Ctrl-C does not interrupt the wait for a call. Elsewhere that wait has no limit."""


class LoopThread:
    """Runs an event loop from the first call on, until it is closed or the interpreter ends."""

    def __init__(self, aclose: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """`aclose` closes the client or node that runs on the loop."""
        self._aclose = aclose
        self.on_start: Callable[[], None] = lambda: None
        """Called on the thread whose call starts the loop."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._closing_thread: int | None = None
        self._waiting: dict[object, tuple[int, Collection[object]]] = {}
        self._closing = asyncio.Event()
        self._calls: set[_PendingCall] = set()
        self._inbox: CallQueue  # the calls that the loop has not started yet; set by `_adopt_loop`
        self._start_lock = threading.RLock()  # held only briefly; reentrant for signal handlers
        self._is_closed = False
        self.is_over = False
        """Whether the loop has ended, or runs only to cancel the remaining tasks."""

    def call(
        self, function: Callable[..., Any], *args: Any, begin: Callable[[_PendingCall], bool] | None = None
    ) -> Any:
        """Call `function` on the loop's thread, and return its result. If that is a coroutine, wait for it.

        `begin` is called first, on this thread. It returns True if it has started the work itself: then `function` is
        not called, and the loop's thread only delivers the result.

        If Ctrl-C or another signal handler interrupts the wait, the coroutine is cancelled, and has ended when this
        raises.
        """
        if threading.current_thread() is self._thread:
            return _call_on_loop_thread(function, args)
        if (transactions := TRANSACTIONS.get()) is not None:
            function = functools.partial(_in_context, functools.partial(TRANSACTIONS.set, transactions), function)
            begin = None  # it would bypass the transaction
        if bodies := FENCED_BODIES.get():
            function = functools.partial(_in_context, functools.partial(FENCED_BODIES.set, bodies), function)
        if tracing.is_on:
            function, begin = functools.partial(_in_context, tracing.tracer.carry(), function), None
        call = _PendingCall(self._calls, function, args)
        try:
            if begin is None or not call.begin(begin):
                self._enqueue(call)
            while not call.is_over:
                try:  # noqa: SIM105 - every call gets here, and `suppress` is slow
                    call.over.get(True, _WAIT_SLICE_S)
                except Empty:
                    pass
        except BaseException:
            call.stopped = threading.Event()
            if self._is_closed or self._loop is None:
                self._calls.discard(call)
            elif not call.is_over:
                self.post(self._interrupt, call)
                call.stopped.wait()
            raise
        if self._closing.is_set():
            halt_if_terminated()
        return call.result()

    async def acall(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call `function` as `call` does, from a task of another event loop.

        If that task is cancelled, the call has ended when this raises.
        """
        if bodies := FENCED_BODIES.get():
            function = functools.partial(_in_context, functools.partial(FENCED_BODIES.set, bodies), function)
        if tracing.is_on:
            function = functools.partial(_in_context, tracing.tracer.carry(), function)
        call = _AwaitedCall(self._calls, function, args)
        try:
            self._enqueue(call)
            await call.ended.wait()
        except asyncio.CancelledError:
            self.post(self._interrupt, call)
            await call.ended.wait()
            raise
        finally:
            self._calls.discard(call)
        return call.result()

    def _enqueue(self, call: _PendingCall) -> None:
        if self._loop is None:
            self._start()
        if self._is_closed:  # if the loop closes after this check, `_run` ends the call
            call.end(None, _closed_error())
        else:
            self._inbox.put(call)

    def _start_queued_calls(self) -> None:
        for call in self._inbox.take():
            if not self.is_over:  # else `_run` ends it
                call.start()

    def _interrupt(self, call: _PendingCall) -> None:
        self._start_queued_calls()
        call.interrupt()

    def post(self, function: Callable[..., object], *args: Any) -> None:
        """Have the loop call `function` soon, if it runs. Does not wait."""
        if self._loop is not None:
            post_soon(self._loop, function, *args)

    def close(self) -> None:
        """Close the client or node, then the loop, and wait until its thread ends. May be called again.

        Ctrl-C interrupts the wait, not the closing.
        """
        self._closing_thread = self._closing_thread or threading.get_ident()
        self.close_soon()
        self.join(None)

    def join(self, timeout: float | None) -> None:
        """Wait after `close_soon`. Unlike `close`, this does not give up the locks of the calling thread."""
        if self._thread is not None:
            self._thread.join(timeout)

    @contextlib.contextmanager
    def waiting_for(self, thread_id: int, tasks: Collection[object]) -> Generator[None]:
        """Mark tasks that hold a lock or job until a thread is done. If that thread closes, they are not waited for."""
        self._waiting[key := object()] = thread_id, tasks
        try:
            yield
        finally:
            del self._waiting[key]

    def tasks_of(self, thread_id: int | None) -> list[object]:
        """Return the tasks that hold a lock or job for a thread: see `waiting_for`."""
        return [task for thread, tasks in self._waiting.copy().values() if thread == thread_id for task in tasks]

    def close_soon(self) -> None:
        """Begin to close, without waiting."""
        with self._start_lock:
            if self._loop is None:
                self.is_over = True  # `_adopt_loop` checks it
        self.post(self._closing.set)

    def _start(self) -> None:
        """Start a loop and wait until it runs. After Ctrl-C, the next call uses this loop or starts another one."""
        check_threads()  # they may have been patched since the client was made
        self.on_start()
        started = threading.Event()
        # The default loop of Windows cannot watch a `CallQueue`.
        loop = asyncio.SelectorEventLoop() if sys.platform == "win32" else asyncio.new_event_loop()
        context = contextvars.Context()  # free-threaded CPython would pass on the first caller's, such as its request
        # A daemon, so that it still runs when `_close_at_exit` is called.
        runtime.start_thread("aioraft-sync", context.run, self._run, loop, started)
        started.wait()
        if self._loop is None:
            raise _closed_error()

    def _adopt_loop(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Use `loop`, unless this object already has a loop or was closed meanwhile. Return whether it is used."""
        with self._start_lock:
            if self._loop is not None or self.is_over:
                return False
            self._inbox = CallQueue()
            loop.add_reader(self._inbox.fileno(), self._start_queued_calls)
            self._thread = threading.current_thread()
            self._loop = loop
            if not process_state().open_threads:
                register_multiprocessing_exit()
            process_state().open_threads.add(self)
            return True

    def _run(self, loop: asyncio.AbstractEventLoop, started: threading.Event) -> None:
        process = process_state()
        try:
            is_adopted = self._adopt_loop(loop)
        finally:
            started.set()
        if not is_adopted:
            loop.close()
            return
        try:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                try:
                    runner.run(self._run_until_closed())
                finally:
                    self.is_over = True  # the runner cancels the remaining tasks
        except RuntimeError:
            if not process.is_ending:  # asyncio starts a thread to end its executor; Python 3.12 refuses that at exit
                raise
        finally:
            process.open_threads.discard(self)
            self._is_closed = True
            for call in list(self._calls):  # they arrived while the loop was closing
                call.give_up(_closed_error(committed=None if call.is_sent else False))

    async def _run_until_closed(self) -> None:
        await self._closing.wait()
        act_for(self.tasks_of(self._closing_thread))
        with contextlib.suppress(RaftError):
            await self._aclose()


class _PendingCall:
    """A call that runs on the loop's thread, while the calling thread waits for `over` and then takes the `result`."""

    __slots__ = (
        "_args",
        "_calls",
        "_coroutine",
        "_error",
        "_function",
        "_result",
        "_task",
        "_thread_id",
        "is_over",
        "is_sent",
        "over",
        "stopped",
    )

    def __init__(self, calls: set[_PendingCall], function: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self._calls = calls
        self._function = function
        self._args = args
        self._thread_id = threading.get_ident()
        self._task: asyncio.Task[None] | None = None
        self._coroutine: Coroutine[Any, Any, Any] | None = None
        self._result: Any = None
        self._error: BaseException | None = None
        self.is_over = False
        self.is_sent = False
        """Whether the waiting thread has sent a proposal itself, which may be committed without this loop."""
        self.over: SimpleQueue[None] = SimpleQueue()
        """Gets an item when the call is over. Without the GIL, the wait for a lock would yield the CPU 40 times."""
        self.stopped: threading.Event | None = None
        """An event that `end` sets. It exists only if the waiting thread was interrupted."""
        calls.add(self)

    def begin(self, begin: Callable[[_PendingCall], bool]) -> bool:
        """Call `begin` on the waiting thread; return whether the loop need not start this call."""
        self.is_sent = True
        try:
            self.is_sent = begin(self)
        except Exception as error:
            self.end(None, error)
            return True
        return self.is_sent

    def start(self) -> None:
        """Begin the call, unless it was interrupted before."""
        if self.is_over:
            return
        WAITING_THREAD.set(self._thread_id)
        try:
            result: Any = self._function(*self._args)
        except Exception as error:
            self.end(None, error)
            return
        if inspect.iscoroutine(result):
            self._coroutine = result
            self._task = start_task(self._wait(result))
        else:
            self.end(result, None)

    async def _wait(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Wait for the coroutine, and end the call. A done callback would take another turn of the loop."""
        try:
            result = await coroutine
        except asyncio.CancelledError:  # the loop has ended, or `interrupt` was called (then the result is unused)
            self.end(None, _closed_error(committed=None))
            raise
        except BaseException as error:
            self.end(None, error)
            if not isinstance(error, Exception | Conflict):  # a conflict only concerns the calling thread
                raise
        else:
            self.end(result, None)

    def done(self) -> bool:
        return self.is_over

    def end(self, result: Any, error: BaseException | None) -> None:
        """End the call, and wake the waiting thread."""
        if not self.is_over:
            self._result, self._error = result, error
            self.is_over = True  # last: the calling thread may take the result at once
            self._calls.discard(self)
            self.over.put(None)
        if self.stopped is not None:
            self.stopped.set()

    def interrupt(self) -> None:
        if self._task is None:
            self.end(None, None)
        else:
            self._task.cancel()
            self._task.add_done_callback(lambda _: self.give_up(None))

    def give_up(self, error: BaseException | None) -> None:
        """End a call that `_wait` will not end: the call has no task, or its task was cancelled before it began."""
        if self._coroutine is not None:
            self._coroutine.close()
        self.end(None, error)

    def result(self) -> Any:
        """Return the result, or raise the error. May be called only once."""
        error, self._error = self._error, None
        if error is None:
            return self._result
        if process_state().is_ending and threading.current_thread().daemon:
            # The process is ending, and the interpreter stops this daemon thread in a moment: wait for that, and print
            # no traceback. If an exit handler joins this thread instead, SystemExit ends it silently.
            threading.Event().wait(_STOPPED_WITHIN_S)
            raise SystemExit from error
        try:
            raise error
        finally:
            del error  # its traceback holds this frame


class _AwaitedCall(_PendingCall):
    """A call for which a task waits, instead of a thread."""

    __slots__ = ("_loop", "ended")

    def __init__(self, calls: set[_PendingCall], function: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self._loop = asyncio.get_running_loop()
        self.ended = asyncio.Event()
        super().__init__(calls, function, args)

    def end(self, result: Any, error: BaseException | None) -> None:
        super().end(result, error)
        post_soon(self._loop, self.ended.set)


async def _in_context(enter: Callable[[], object], function: Callable[..., Any], *args: Any) -> Any:
    """Make a call for a thread that is in a transaction, a lock or a span. Contexts do not pass between threads."""
    enter()
    result = function(*args)
    return await result if inspect.iscoroutine(result) else result


def _call_on_loop_thread(function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    result: Any = function(*args)
    if inspect.iscoroutine(result):
        result.close()
        raise ReentrantCallError(
            "this call would block the event loop that must carry it out: call it from another thread"
        )
    return result


def _closed_error(*, committed: bool | None = False) -> NodeClosedError:
    return NodeClosedError("this client or node is closed: create a new one", committed)
