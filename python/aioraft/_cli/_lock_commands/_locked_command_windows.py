"""The variant of `_locked_command` for Windows, where a command can be killed, but not asked to end."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Generator, Mapping
from typing import Final

from aioraft._binding._system import signals

from .._output import report_not_run

_POLL_S: Final = 0.02

if sys.platform == "win32":
    from aioraft._binding._system.windows import CREATE_SUSPENDED, Job

    @contextlib.contextmanager
    def forward_signals(child: LockedCommand) -> Generator[asyncio.Future[int]]:
        """Yield a future for a signal before the command has begun. The console sends later ones to it as well."""
        loop = asyncio.get_running_loop()
        early_signal: asyncio.Future[int] = loop.create_future()

        def on_signal(number: int) -> None:
            child.is_stopping = True
            if not child.has_begun and not early_signal.done():
                early_signal.set_result(number)

        with contextlib.ExitStack() as stack:
            for number in signals.STOPPING:
                signals.add_handler(loop, number, on_signal)
                stack.callback(signals.restore_default, loop, number)
            yield early_signal

    class LockedCommand:
        """Runs `command` under a lock. It is killed, with all that it has started, if this process ends first."""

        def __init__(self, command: list[str], grace: float) -> None:
            self._command, self._grace, self._job = command, grace, Job()
            self._process: subprocess.Popen[bytes] | None = None
            self._status: int | None = None
            self.has_begun = False
            self.is_stopping = False

        def begin(self, environment: Mapping[str, str]) -> None:
            self.has_begun = True
            # Windows would first look beside the base interpreter, so `python` would leave a virtual environment. It
            # would also miss scripts such as npm.cmd.
            command = [shutil.which(self._command[0]) or self._command[0], *self._command[1:]]
            try:
                self._process = subprocess.Popen(  # noqa: S603 - the caller's own command
                    command, env={**os.environ, **environment}, close_fds=False, creationflags=CREATE_SUSPENDED
                )
                self._job.adopt_and_resume(self._process.pid)
            except OSError as error:
                if self._process is not None:
                    self._process.kill()
                self._status = report_not_run(self._command[0], error)

        async def wait(self) -> int:
            while self._status is None:
                await asyncio.sleep(_POLL_S)
                if self._process is not None and (status := self._process.poll()) is not None:
                    self._status = status - (status >> 31 << 32)  # `sys.exit` takes a signed number of 32 bits
            return self._status

        async def end_remaining_processes(self, seconds: float) -> None:
            """After Ctrl-C, wait up to `seconds` for the processes that the command has started, then kill them."""
            if self.is_stopping:
                await self._wait_for_all(seconds)
                await self.end()

        async def end(self) -> None:
            self._job.kill()
            await self._wait_for_all(self._grace)

        async def _wait_for_all(self, seconds: float) -> None:
            deadline = time.monotonic() + seconds
            while self._job.has_processes() and time.monotonic() < deadline:  # noqa: ASYNC110 - a job has no event
                await asyncio.sleep(_POLL_S)

        def close(self) -> None:
            if self._status is None:
                self._job.kill()
            self._job.release()
