"""The `tasks=` of a web application: started after its node, and ended before it."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, TypeAlias, cast

from .._binding._cluster._calls import Calls
from .._binding._errors import ConfigError, describe_type
from .._binding._hook_detection import takes_arguments
from .._binding._runtime import runtime
from .._binding._runtime._accept_sync_nodes import SyncCalls, unwrapped
from .._binding._runtime._os_abstraction import call_on_thread

Task: TypeAlias = Callable[[], object]
"""Returns an awaitable. Beside a node of `aioraft.sync`, it may block instead."""

_log: Final = logging.getLogger("aioraft.tasks")


def check_tasks(tasks: Iterable[Task]) -> list[Task]:
    if not isinstance(tasks, Iterable):
        raise ConfigError(f"tasks = {describe_type(tasks)}: it must be a list of functions")
    checked = list(tasks)
    for task in checked:
        if not takes_arguments(task, 0):
            for coroutine in filter(inspect.iscoroutine, checked):
                coroutine.close()
            raise ConfigError(
                f"tasks has {describe_type(task)}: each must be a function without arguments, such as "
                "`lambda: jobs.consume(send_mail)`, which is called once the node runs"
            )
    return checked


class BackgroundTasks:
    """Runs the `tasks=` of one application, and reports those that end before it does."""

    def __init__(self, node: Calls[Any] | SyncCalls, tasks: list[Task]) -> None:
        self._node, self._tasks = node, tasks
        self._running: list[asyncio.Task[Any]] = []

    def start(self) -> None:
        """Call this once the node runs."""
        if not self._tasks:
            return
        # After a failed startup, `web.run_app` and `asyncio.run` cancel all tasks without a call of `stop`. This idle
        # task is cancelled in both cases, which distinguishes a shutdown from the failure of a single task.
        sentinel = asyncio.create_task(asyncio.Event().wait(), name="aioraft tasks")
        self._running = [sentinel]
        for position, task in enumerate(self._tasks):
            name = f"{getattr(task, '__name__', type(task).__name__)!r} (tasks[{position}])"
            run = self._run(task, name, is_ending=lambda: sentinel.cancelling() > 0)
            self._running.append(asyncio.create_task(run, name=name))

    async def stop(self) -> None:
        """Cancel the tasks, and wait for `Config.close_timeout` at most."""
        running, self._running = self._running, []
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running, timeout=unwrapped(self._node).config.close_timeout)

    async def _run(self, task: Task, name: str, is_ending: Callable[[], bool]) -> None:
        loops = unwrapped(self._node)._loops
        error: BaseException | None = None
        try:
            if not isinstance(self._node, SyncCalls):
                await loops.rejoining.outlast(lambda: cast("Awaitable[object]", task()), is_ending)
            elif inspect.iscoroutinefunction(task):
                await task()
            # A blocking loop ends only when its node closes. As a daemon, it delays no exit.
            elif inspect.isawaitable(result := await call_on_thread(name, task, is_daemon=True)):
                await result
        except (Exception, asyncio.CancelledError) as raised:
            error = raised
            runtime.note_failure(f"the task {name}", error)
        if not is_ending() and not loops.is_closing:
            loops.ended.append(name)
            runtime.note_ended_task(name, error)
        elif not isinstance(error, Exception):
            return
        _log.error("the task %s has exited", name, exc_info=error, extra={"aioraft": {"task": name}})
