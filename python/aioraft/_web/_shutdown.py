"""Graceful shutdown of a web server: stop new requests, then transfer leadership, then close the node.

Web servers stop listening at the first signal, and notify the application only afterwards. So this module handles the
signal first, and passes it on to the server when the node has transferred leadership.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import logging
import signal
import threading
import weakref
from collections.abc import AsyncGenerator, Callable
from types import FrameType
from typing import Any, Final

from .._binding._cluster._calls import Calls
from .._binding._cluster._client import Client
from .._binding._cluster._node import Node
from .._binding._config import Duration, as_seconds
from .._binding._errors import ConfigError, FatalError, NodeClosedError, RaftError, RemovedError
from .._binding._runtime._accept_sync_nodes import SyncCalls, on_loop_of, post_to, unwrapped
from .._binding._system import signals
from ._status_history import Recorder

SIGNALS: Final = signals.STOPPING
_PORT_TIMEOUT_S: Final = 25.0
"""How long a node waits for a port in use. gunicorn kills workers that have not started within 30 s."""
_PORT_RETRY_S: Final = 0.25
_START_GRACE_S: Final = 3.0
"""How long a start may continue after the first signal. If it completes, the server ends cleanly."""
_log: Final = logging.getLogger("aioraft.node")
_have_run: Final = weakref.WeakSet[Calls[Any] | SyncCalls]()
_borrowed: Final = weakref.WeakSet[Calls[Any] | SyncCalls]()
"""The nodes that an application has got while they ran, and that no application has started."""


async def hand_over(node: Calls[Any] | SyncCalls, *, linger: Duration = 0.0) -> None:
    """Begin a graceful shutdown while this process still serves requests. The node runs until it is closed.

    From now on `/readyz` returns 503. After `linger` seconds, which give load balancers time to notice, the node
    transfers leadership if it is the leader, and the `/events` streams are closed. Raises only CancelledError: if no
    other node can take over, this one remains the leader until it is closed.
    """
    await _prepare_to_end(node, linger, transfers_leadership=True)


async def _prepare_to_end(node: Calls[Any] | SyncCalls, linger: Duration, *, transfers_leadership: bool) -> None:
    recorder = Recorder.of(node)
    recorder.is_leaving = True
    try:
        await asyncio.sleep(as_seconds(linger))
        if transfers_leadership:
            with contextlib.suppress(NodeClosedError):
                await on_loop_of(node, _transfer_leadership, connects=False)
    finally:
        post_to(node, recorder.end)


async def _transfer_leadership(node: Calls[Any]) -> None:
    node = node._node_or_self()
    try:
        if isinstance(node, Node) and _can_transfer_leadership(node):
            await node._on_own_loop(functools.partial(node.transfer_leader, timeout=node.config.close_timeout))
    except RaftError as error:
        node_id = node.status().id
        # Warn only if another voter is still connected: the transfer also fails when all nodes end at the same time.
        _log.log(
            logging.WARNING if isinstance(node, Node) and _can_transfer_leadership(node) else logging.INFO,
            "node %d remains the leader until it is closed, because no other node took over: %s",
            node_id,
            error,
            extra={"aioraft": {"node": node_id}},
        )


def _can_transfer_leadership(node: Node[Any]) -> bool:
    """Whether the node leads, and another voter is connected that could take over."""
    try:
        status = node.status()
    except RaftError:  # it is not started
        return False
    return status.role == "leader" and any(peer.votes and peer.connected for peer in status.peers)


class _InterruptingHandler:
    """A signal handler that calls `interrupt`, and then the handler that it has replaced."""

    def __init__(self, previous: Callable[[int, FrameType | None], object], interrupt: Callable[[int], None]) -> None:
        self.previous = previous
        self.__self__: object = getattr(previous, "__self__", None)
        """The server, as on the replaced handler."""
        self._interrupt = interrupt

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self._interrupt(number)
        self.previous(number, frame)


@contextlib.asynccontextmanager
async def interruptible() -> AsyncGenerator[None]:
    """Cancel the body `_START_GRACE_S` after SIGTERM or Ctrl-C, or at a second signal that is no duplicate, and raise
    `NodeClosedError`. The server's own handler gets the signals too.

    Servers such as uvicorn only record a signal, and act on it once the application has started. But a start can wait
    for ever, for a cluster that does not run.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    loop = asyncio.get_running_loop()
    limit = asyncio.timeout(None)
    is_waiting = True
    duplicates = signals.DuplicateFilter()

    def cancel() -> None:
        if is_waiting and not limit.expired():
            limit.reschedule(loop.time() + (_START_GRACE_S if limit.when() is None else 0))

    def interrupt(number: int) -> None:
        if is_waiting and not duplicates.is_duplicate(number):
            loop.call_soon_threadsafe(cancel)

    handlers = {it: _InterruptingHandler(found, interrupt) for it in SIGNALS if callable(found := signal.getsignal(it))}
    try:
        async with limit:
            for number, handler in handlers.items():
                signal.signal(number, handler)
            if any(getattr(handler.__self__, "should_exit", False) for handler in handlers.values()):
                interrupt(signal.SIGTERM)  # uvicorn got the signal while it imported the application
            try:
                yield
            finally:
                is_waiting = False
    except TimeoutError:
        if not limit.expired():
            raise
        raise NodeClosedError("a signal stopped the application during startup") from None
    finally:
        for number, handler in handlers.items():
            previous = handler.previous
            if signal.getsignal(number) is handler:
                signal.signal(number, previous)


async def start_node(node: Calls[Any] | SyncCalls, stack: contextlib.AsyncExitStack) -> None:
    """Run `node` until `stack` closes. End the process with status 1 if the node's disk fails or is full.

    After such a failure only a new process, which a supervisor starts, can open the data directory again. The same
    holds for a removed node that would rejoin, but cannot replace the application's state machine.

    A node that runs already stays its owner's, which decides all that.
    """
    if _runs_already(node):
        if node not in _have_run:
            _borrowed.add(node)
        stack.callback(Recorder.forget_if_ended, node)  # the next application needs streams of events again
        return
    _borrowed.discard(node)
    if node in _have_run and unwrapped(node)._closing:  # tests start an application again and again
        node._renew()
        Recorder.forget(node)
    unwrapped(node)._serve()
    await _start_when_port_is_free(node, stack)
    _have_run.add(node)
    disk_watch = asyncio.create_task(_exit_if_disk_fails(node))
    stack.callback(disk_watch.cancel)
    if isinstance(node, Client):
        on_teardown = functools.partial(_expect_disconnects, node)
        disk_watch.add_done_callback(on_teardown)
        stack.callback(disk_watch.remove_done_callback, on_teardown)


def _expect_disconnects(client: Client, disk_watch: asyncio.Task[None]) -> None:
    """Prepare the client's drivers for closing, if the server has cancelled `disk_watch`.

    After a failed startup, the server cancels all tasks without closing the client first. That includes the task that
    runs a worker's node, so the loss of its connections deserves no warning.
    """
    if disk_watch.cancelled():
        for route in client._routes():
            route.started_driver().prepare_to_close()


def _runs_already(given: Calls[Any] | SyncCalls) -> bool:
    node: Calls[Any] = unwrapped(given)
    # A blocking client or worker starts by itself at its first call, which makes that caller no owner.
    return node._is_started and (isinstance(node, Node) or not isinstance(given, SyncCalls))


async def _start_when_port_is_free(node: Calls[Any] | SyncCalls, stack: contextlib.AsyncExitStack) -> None:
    """Start `node`. If its port is in use, wait for it: when gunicorn reloads an application, the old process still
    answers its last requests.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + _PORT_TIMEOUT_S
    has_warned = False
    while True:
        try:
            if isinstance(node, SyncCalls):
                await node._astart()
                stack.push_async_callback(node._aclose)
            else:
                await stack.enter_async_context(node)
        except ConfigError as error:
            is_port_in_use = isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.EADDRINUSE
            if not is_port_in_use or loop.time() >= deadline_s:
                raise
            if not has_warned:
                _log.warning("the node is waiting up to %g s for its port: %s", _PORT_TIMEOUT_S, error)
            has_warned = True
            await asyncio.sleep(_PORT_RETRY_S)
        else:
            return


async def _exit_if_disk_fails(given: Calls[Any] | SyncCalls) -> None:
    node: Calls[Any] = unwrapped(given)
    try:
        await on_loop_of(given, lambda _: node.wait_stopped())
    except FatalError as error:
        joins_at_start = isinstance(error, RemovedError) and isinstance(node, Node) and node._can_join_anew
        if error.needs_new_process or joins_at_start:
            _log.critical("this process is exiting so that its supervisor restarts the node in a new process")
            # Raise SystemExit from a callback, because this task would keep the exception as its result.
            asyncio.get_running_loop().call_soon(_exit)
    except RaftError:  # the node was closed before this task ran
        pass


def _exit() -> None:
    raise SystemExit(1)


class GracefulShutdown:
    """Handles the signal that ends a process: the nodes transfer leadership, then the web server gets the signal."""

    def __init__(self, end: Callable[[int], object]) -> None:
        """`end` ends the server, and takes the signal's number. Create this inside the running loop."""
        self._stop_server = end
        self._loop = asyncio.get_running_loop()
        self._nodes: list[tuple[Calls[Any] | SyncCalls, float]] = []
        self._handing_over: asyncio.Future[Any] | None = None

    def add(self, node: Calls[Any] | SyncCalls, linger: float) -> None:
        self._nodes.append((node, linger))

    def on_signal(self, number: int) -> None:
        """Handle a signal. A second signal cancels `hand_over`, so that the server ends at once."""
        if self._handing_over is None:
            transfers = (
                _prepare_to_end(node, linger, transfers_leadership=node not in _borrowed)
                for node, linger in self._nodes
            )
            self._handing_over = asyncio.gather(*transfers)
            self._handing_over.add_done_callback(functools.partial(self._finish, number))
        elif not self._handing_over.done():
            self._handing_over.cancel()
        else:
            self._stop_server(number)

    def _finish(self, number: int, handing_over: asyncio.Future[Any]) -> None:
        if not handing_over.cancelled():
            handing_over.exception()  # otherwise asyncio logs the CancelledError of a second signal
        self._stop_server(number)


def handle_signals_first(node: Calls[Any] | SyncCalls, linger: float = 0.0) -> Callable[[], None]:
    """Handle signals before a server that uses `signal.signal`, as uvicorn does. Return the function that undoes this.

    A server that uses `loop.add_signal_handler` gets the signal at once, while leadership is being transferred.
    """
    recorder = Recorder.of(node)
    if recorder.has_signal_handlers or threading.current_thread() is not threading.main_thread():
        return lambda: None
    previous_handlers = {int(number): handler for number in SIGNALS if callable(handler := signal.getsignal(number))}
    recorder.is_server_listening = functools.partial(
        _is_listening, getattr(previous_handlers.get(signal.SIGTERM), "__self__", None)
    )
    loop = asyncio.get_running_loop()
    fallback_timer: threading.Timer | None = None
    is_passed_on = False
    duplicates = signals.DuplicateFilter()
    # The timer's signal must come too late to count as a duplicate.
    limit_s = linger + unwrapped(node).config.close_timeout + signals.DUPLICATE_WINDOW_S

    def pass_on(number: int, frame: FrameType | None = None) -> None:
        nonlocal is_passed_on
        is_passed_on = True
        if fallback_timer is not None:
            fallback_timer.cancel()
        previous_handlers[number](number, frame)

    leaving = GracefulShutdown(lambda number: None if is_passed_on else pass_on(number))
    leaving.add(node, linger)

    def on_signal(number: int, frame: FrameType | None) -> None:
        """Begin the graceful shutdown.

        The loop may be blocked, so a second signal is passed on without it, and a timer thread sends one after
        `limit_s`.
        """
        nonlocal fallback_timer
        if duplicates.is_duplicate(number):
            return
        if not loop.is_closed():
            loop.call_soon_threadsafe(leaving.on_signal, number)
        if fallback_timer is not None or loop.is_closed():
            pass_on(number, frame)
        else:
            fallback_timer = threading.Timer(limit_s, signals.send_to_main_thread, [number])
            fallback_timer.daemon = True
            with contextlib.suppress(RuntimeError):  # without a thread, only a blocked loop needs a second signal
                fallback_timer.start()

    def undo() -> None:
        if fallback_timer is not None:
            fallback_timer.cancel()
        recorder.has_signal_handlers = False
        for number, handler in previous_handlers.items():
            if signal.getsignal(number) is on_signal:
                signal.signal(number, handler)

    recorder.has_signal_handlers = True
    for number in previous_handlers:
        signal.signal(number, on_signal)
    return undo


def _is_listening(server: object) -> bool:
    """Whether uvicorn still listens.

    At `--limit-max-requests`, uvicorn stops listening without a signal, and waits for all open requests. So the
    streams of `/events` must end then too.
    """
    sockets: list[asyncio.Server] = getattr(server, "servers", [])
    return not sockets or any(one.is_serving() for one in sockets)
