"""The `tasks=` of a web application: started after its node, and ended before it."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from typing import Any, Final, TypeAlias, cast

from .._binding._background._supervisor import takes_arguments
from .._binding._cluster._calls import Calls
from .._binding._errors import ConfigError, describe_type
from .._binding._runtime import runtime
from .._binding._runtime._process import call_on_thread
from .._binding._runtime._reaching import SyncCalls, unwrapped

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


@contextlib.asynccontextmanager
async def running_tasks(node: Calls[Any] | SyncCalls, tasks: list[Task]) -> AsyncGenerator[None]:
    """Run `tasks` during the body. Then cancel them, and wait for `Config.close_timeout` at most."""
    loops, is_ending = unwrapped(node)._loops, False

    async def run(task: Task, name: str) -> None:
        error: BaseException | None = None
        try:
            if not isinstance(node, SyncCalls):
                await loops.rejoining.outlast(lambda: cast("Awaitable[object]", task()), lambda: is_ending)
            elif inspect.iscoroutinefunction(task):
                await task()
            # A blocking loop ends only when its node closes. As a daemon, it delays no exit.
            elif inspect.isawaitable(result := await call_on_thread(name, task, is_daemon=True)):
                await result
        except (Exception, asyncio.CancelledError) as raised:
            error = raised
            runtime.note_failure(f"the task {name}", error)
        if not is_ending and not loops.is_closing:
            loops.ended.append(name)
            runtime.note_ended_task(name, error)
        elif not isinstance(error, Exception):
            return
        _log.error("the task %s has ended", name, exc_info=error, extra={"aioraft": {"task": name}})

    names = (f"{getattr(task, '__name__', type(task).__name__)!r} (tasks[{at}])" for at, task in enumerate(tasks))
    running = [asyncio.create_task(run(task, name), name=name) for task, name in zip(tasks, names, strict=True)]
    try:
        yield
    finally:
        is_ending = True
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running, timeout=unwrapped(node).config.close_timeout)
