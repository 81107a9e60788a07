"""`HttpWorkload`: sends requests to a web application throughout a run, and checks that it recovers from the faults.

The *visitor* is the function that the test passes as `World.run(visitor=...)`. A *visit* is one call of it.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeAlias

from ..._binding._cluster._node import Node
from ..._binding._errors import ConfigError, NodeClosedError, WrongLoopError
from ._machines import Machine
from ._scheduler import Scheduler
from ._verdict import LIMIT_S, ViolationError, format_await_stack
from ._web_client import WebClient

Visitor: TypeAlias = Callable[[WebClient], Awaitable[object]]

_ISOLATION_ADVICE: Final = (
    "\nEach process has its own copy of the application, whose objects the test cannot call. In "
    '`check(node)`, read `await node.objects["name"].items()`. To send a request there, use `world.client`.'
)

_VISITORS: Final = 3
_THINK_TIME_MAX_S: Final = 1.0
_GOOD_VISITS: Final = 30
"""How many visits in a row must see no server error. With few, a route that only some visits use could stay broken."""
_RECOVERY_CHECK: Final = "the application answers again"


def advice_for(error: BaseException | None) -> str:
    """Return a further line for the error of a visitor or a check that has tried to reach the state in a wrong way."""
    is_node_as_client = isinstance(error, AttributeError) and isinstance(error.obj, Node)
    is_out_of_reach = isinstance(error, ConfigError | NodeClosedError | WrongLoopError) or "different loop" in str(
        error
    )
    return _ISOLATION_ADVICE if is_node_as_client or is_out_of_reach else ""


class HttpWorkload:
    def __init__(self, scheduler: Scheduler, machines: Sequence[Machine], visitor: Visitor) -> None:
        """Begin to call `visitor`, again and again, in several tasks of the test."""
        self._scheduler, self._machines, self._visitor = scheduler, machines, visitor
        self._client = WebClient(scheduler, machines, self._observe)
        self._good_visits = self._answers = 0
        self._has_succeeded = self._is_over = False
        self._last_answer = ""
        self._deadline_s = self._last_visit_s = float("inf")
        self._tasks = [asyncio.create_task(self._visit()) for _ in range(_VISITORS)]

    async def finish(self) -> None:
        """After the last fault: go on until all processes answer well, and let the last visits end."""
        now = self._scheduler.director.time
        self._deadline_s = now() + LIMIT_S
        self._last_visit_s = now()
        self._good_visits = self._answers = 0
        while waiting := (await asyncio.wait(self._tasks, timeout=_THINK_TIME_MAX_S))[1]:
            processes = [it for machine in self._machines for it in machine.processes]
            for process in processes:
                for name, error in process._ended_tasks.items():
                    how = f"raised {error!r}" if error else "returned"
                    raise ViolationError("every task runs on", f"The task {name} of {process} has {how}") from error
            if starting := next((it for it in processes if it._server is None), None):
                self._record_failure(f"{starting} has not finished its startup", None)
            if now() > self._last_visit_s + 2 * LIMIT_S:
                advice = "It must return after one visit, because it is called repeatedly"
                raise ViolationError(
                    "every visit ends", f"The visitor waits at{format_await_stack(waiting.pop())}\n{advice}"
                )
            self._is_over |= self._good_visits >= max(_GOOD_VISITS, 2 * len(processes))
        if not self._answers:
            raise ViolationError(_RECOVERY_CHECK, 'The last visits sent no request: write `await client.get("/path")`')
        if not self._has_succeeded:
            raise ViolationError(
                "some request succeeds", f"No status was below 400. Most recently, {self._last_answer}"
            )

    async def _visit(self) -> None:
        while not self._is_over:
            await asyncio.sleep(self._scheduler.random.uniform(0, _THINK_TIME_MAX_S))
            try:
                if not inspect.isawaitable(visit := self._visitor(self._client)):
                    raise TypeError("the visitor must await its requests: define it with `async def`")
                await visit
            except (asyncio.CancelledError, GeneratorExit, KeyboardInterrupt):
                raise
            except BaseException as error:  # `pytest.fail` raises no `Exception`
                name = getattr(self._visitor, "__name__", "visitor")
                return self._scheduler.fail(name, f"{type(error).__name__}: {error}{advice_for(error)}", error)
            self._good_visits += 1
            self._last_visit_s = self._scheduler.director.time()

    def _observe(self, status: int, event: str, cause: BaseException | None) -> None:
        self._last_answer = event
        self._has_succeeded = self._has_succeeded or status < 400
        self._answers += 1
        if status >= 500:
            self._record_failure(event + (f", after {cause!r}" if cause else ""), cause)

    def _record_failure(self, event: str, cause: BaseException | None) -> None:
        """Restart the count of good visits. Fail the run if the time for recovery is over."""
        self._good_visits = 0
        if self._scheduler.director.time() > self._deadline_s:
            self._scheduler.fail(_RECOVERY_CHECK, f"After {LIMIT_S:g} s without a fault, {event}", cause)
