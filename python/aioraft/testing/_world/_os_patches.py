"""Replaces the operating system for simulated processes: clocks, randomness, files, threads and sockets.

Only the simulation's thread is affected. Other threads keep the real functions.
"""

from __future__ import annotations

import _socket
import asyncio
import contextlib
import gc
import importlib
import logging
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Generator, Iterable
from types import BuiltinFunctionType
from typing import Any, Final
from unittest import mock

from ..._binding._cluster._env_names import CONNECT, VARIABLE_PREFIX
from ..._binding._cluster._node import Node
from ..._binding._cluster._state_machine_folder import StateFolder
from ..._binding._errors import ConfigError
from ..._binding._runtime import runtime
from ..._binding._system import files
from ..._web._status_history import Recorder
from .._builtin_patches import redirected
from .._clocks import Clocks
from ._application import Application
from ._loop import THREAD_MAX_S, Loop
from ._machines import Process, RunContext
from ._scheduler import Scheduler

_BASE_BYTES: Final = 32 << 20

_CLOCKS: Final = Clocks()
"""One `Clocks` for all runs: a `datetime.now` that is looked up in one run may be called in the next."""

_FORBIDDEN_CALLS: Final = (
    (threading.Thread, "start", "starts a thread"),
    (socket.socket, "__init__", "opens a socket"),
    (_socket, "getaddrinfo", "looks up a name for a socket"),
    (subprocess.Popen, "__init__", "starts a program"),
)


class Listening(contextlib.AbstractContextManager["Listening"]):
    """Stands for a bound socket. `DriverHandle` takes an address in place of a descriptor."""

    def __init__(self, address: str) -> None:
        self._address = address

    def fileno(self) -> str:
        return self._address

    def getsockname(self) -> list[str]:
        return self._address.split(":")

    def close(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass


class _SimulatedRuntime:
    """Each public attribute replaces that of `Runtime`."""

    has_threads = has_sockets = has_real_clock = False

    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._scheduler = context.scheduler
        self.random = context.scheduler.random
        self._own_files: set[int] = set()

    def _process(self) -> Process:
        if (process := self._context.processes.get(self.pid())) is None:
            raise ConfigError("the test itself has no machine for a node: start that in main, or use aioraft.connect")
        return process

    def _files(self) -> set[int]:
        """Return the open file descriptors of the current process, or of the test itself."""
        return self._process()._files if self.pid() else self._own_files

    def monotonic(self) -> float:
        return self._scheduler.read_ns() / 1e9

    work_time = monotonic

    def steady_ns(self) -> int:
        return self._scheduler.now_ns + self._scheduler.steady_offset_ns

    def pid(self) -> int:
        return self._scheduler.current.pid

    def program(self) -> object:
        return self._scheduler.current.main

    def parents(self) -> list[int]:
        return []

    def serves(self) -> bool:
        return False

    def is_under_test(self) -> bool:
        return True

    def exit(self, _: int) -> None:
        self._process().kill()

    def host(self) -> str:
        return f"machine-{self._scheduler.current.machine}"

    def environment(self) -> dict[str, str]:
        seeds = ",".join(self._context.seeds)
        if not self.pid() or self._process().machine.is_client:
            return self._context.environment | {CONNECT: seeds}
        settings = self._process().settings | {"seeds": seeds}
        node_variables = {f"{VARIABLE_PREFIX}NODE_{k.upper()}": str(it) for k, it in settings.items()}
        if isinstance((machine := self._process().machine).main, Application):
            node_variables[f"{VARIABLE_PREFIX}HTTP_URL"] = f"http://{machine.address}"
        return self._context.environment | node_variables

    def open_file(self, path: str, flags: int, mode: int) -> int:
        self._files().add(file := os.open(path, flags, mode))
        return file

    def unlock_file(self, file: int) -> None:
        if file in self._files():
            files.unlock(file)

    def close_file(self, file: int) -> None:
        self._files().remove(file)
        os.close(file)

    async def resolve(self, host: str, port: int, _: int = 0) -> object:
        return await asyncio.get_running_loop().getaddrinfo(host, port)

    async def to_thread(self, function: Callable[..., object], *args: object) -> object:
        await asyncio.sleep(self.random.uniform(0, THREAD_MAX_S))
        return function(*args)

    def start_thread(self, _: str, function: Callable[..., object], *args: object) -> None:
        self._scheduler.current.call_later(self.random.uniform(0, THREAD_MAX_S), function, *args)

    def start_loop(self, _: str, on_end: Callable[[], None]) -> asyncio.AbstractEventLoop:
        return self._scheduler.new_thread(on_end)

    def pause_thread(self, _: float) -> None:
        pass

    def note_failure(self, what: str, error: BaseException) -> None:
        self._scheduler.current.fail_if_bug(what, error)

    def note_ended_task(self, name: str, error: BaseException | None) -> None:
        if self.pid():
            self._process()._ended_tasks[name] = error

    def note_state_folder(self, folder: StateFolder) -> None:
        if self.pid():
            self._process()._open_state_folder(folder)

    def note_durable_state(self) -> None:
        if self.pid() and (files := self._process().machine._state_files) is not None:
            files.note_durable()

    def given_memory(self) -> tuple[int, int]:
        if not self.pid():
            return 8 << 30, _BASE_BYTES
        node = self._process()._node()
        return self._process().machine.memory, _BASE_BYTES + (
            node._log.route.budget._state_bytes if node and node._log.route.budget else 0
        )

    def given_socket(self, node: Node[Any]) -> Listening:
        process = self._process()
        if node._data_dir not in (None, process.machine.data_dir):
            raise ConfigError(
                f"data_dir = {node._data_dir!r} is not on the simulated disk: use Node.from_env, or "
                "Node(**process.settings)"
            )
        if process.node is None:
            process._node = weakref.ref(node)
        return Listening(process.machine.address)


class _ApplicationClock:
    """The clock that application code reads. A reading takes no virtual time, or a log record would change the run."""

    def __init__(self, context: RunContext) -> None:
        self._scheduler = context.scheduler

    def read_ns(self, *, is_wall: bool) -> int:
        return self._scheduler.now_ns + is_wall * self._scheduler.wall_offset_ns


def on_this_thread(owner: object, name: str, substitute: Callable[..., object]) -> Any:
    """Return a context manager that replaces `owner.name` with `substitute`, for calls on this thread only."""
    function = getattr(owner, name)
    thread = threading.get_ident()

    def wrap(real: Callable[..., object]) -> Callable[..., object]:
        def choose(*args: object, **keywords: object) -> object:
            return (substitute if threading.get_ident() == thread else real)(*args, **keywords)

        return choose

    if type(function) is BuiltinFunctionType:
        return redirected(function, wrap)
    return mock.patch.object(owner, name, wrap(function))


@contextlib.contextmanager
def simulated(context: RunContext, seed: int, held_clocks: Iterable[BuiltinFunctionType] = ()) -> Generator[None]:
    """Put the code on this thread into the simulation. Afterwards, end all its processes."""
    scheduler = context.scheduler
    substitute = _SimulatedRuntime(context)

    def refusal(what: str) -> Callable[..., object]:
        return lambda *_, **__: scheduler.refuse(what)

    with contextlib.ExitStack() as stack:
        if gc.isenabled():
            stack.callback(gc.enable)
        gc.disable()
        gc.collect(1)
        stack.callback(random.setstate, random.getstate())
        random.seed(f"random {seed}")
        stack.callback(sys.set_asyncgen_hooks, *sys.get_asyncgen_hooks())
        stack.callback(asyncio._set_running_loop, None)
        names = [name for name in dir(substitute) if not name.startswith("_")]
        stack.enter_context(mock.patch.dict(vars(runtime), {name: getattr(substitute, name) for name in names}))
        stack.enter_context(_CLOCKS.everywhere(_ApplicationClock(context), held_clocks))
        entropy = random.Random(f"entropy {seed}").randbytes
        stack.enter_context(on_this_thread(os, "urandom", entropy))
        for owner, name, what in _FORBIDDEN_CALLS:
            stack.enter_context(on_this_thread(owner, name, refusal(what)))
        # Otherwise the processes would replace the test's own handlers, and a killed one would never restore them.
        for name in "signal", "getsignal":
            stack.enter_context(on_this_thread(signal, name, mock.Mock(return_value=signal.SIG_DFL)))
        _run_threads_inline(scheduler, stack)
        stack.callback(_dispose, context)
        yield


def _run_threads_inline(scheduler: Scheduler, stack: contextlib.ExitStack) -> None:
    """Work for a thread goes to `Loop.run_in_executor`. Nothing else runs meanwhile, so it must wait for nothing."""
    real_wait = threading.Condition.wait

    def refuse(*_: object, **__: object) -> object:
        scheduler.refuse("lets a thread wait for the event loop, or for another thread")

    def wait(condition: threading.Condition, timeout: float | None = None) -> object:
        return real_wait(condition, timeout) if scheduler.current.thread_sleeps_s is None else refuse()

    def sleep(seconds: float) -> None:
        scheduler.current.sleep(seconds)

    stack.enter_context(on_this_thread(time, "sleep", sleep))
    stack.enter_context(on_this_thread(threading.Condition, "wait", wait))
    if "anyio" in sys.modules:  # FastAPI calls a plain `def` through it, and it has its own threads
        to_thread, from_thread = map(importlib.import_module, ("anyio.to_thread", "anyio.from_thread"))
        real_run = to_thread.run_sync

        async def run_sync(function: Callable[..., object], *args: object, **options: object) -> object:
            if isinstance(asyncio._get_running_loop(), Loop):
                return await asyncio.to_thread(function, *args)
            return await real_run(function, *args, **options)

        stack.enter_context(mock.patch.object(to_thread, "run_sync", run_sync))
        for name in "run", "run_sync":
            stack.enter_context(on_this_thread(from_thread, name, refuse))


def _dispose(context: RunContext) -> None:
    """End all processes. Their tasks end in the middle of their work, so warnings and log records are suppressed."""
    with contextlib.ExitStack() as stack:
        stack.enter_context(warnings.catch_warnings(action="ignore"))
        stack.enter_context(on_this_thread(sys, "unraisablehook", id))
        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable()
        for process in context.processes.values():
            process._end()
        context.scheduler.dispose()
        context.processes.clear()
        Recorder.forget_ended_loops()
        gc.collect(1)
