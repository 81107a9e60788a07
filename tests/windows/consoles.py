"""Runs programs on Windows, each in a console of its own, in which a test can press Ctrl-C."""

from __future__ import annotations

import contextlib
import os
import pathlib
import re
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator

from tests.support.processes import DEADLINE_S, FAULT

AIORAFT = str(pathlib.Path(sys.executable).with_name("aioraft.exe"))
_CREATE_NO_WINDOW = 0x0800_0000
_PRESS_CTRL_C = """
import ctypes, sys
kernel = ctypes.windll.kernel32
kernel.FreeConsole()
assert kernel.AttachConsole(int(sys.argv[1]))
assert kernel.SetConsoleCtrlHandler(None, True)
assert kernel.GenerateConsoleCtrlEvent(0, 0)
"""
_LOST_WAKE_UP = re.compile(r"Exception ignored .* signal wakeup fd:\nTraceback.*\n( .*\n)+.*WinError 10035.*")
"""Wine refuses one of two simultaneous sends on a socket: here CPython's for a signal, beside that of its handler."""


class Console:
    def __init__(self, process: subprocess.Popen[bytes], log: pathlib.Path) -> None:
        self.process, self._log = process, log

    @property
    def output(self) -> str:
        return self._log.read_text(encoding="utf-8", errors="replace")

    def wait_for(self, text: str) -> None:
        wait_until(lambda: text in self.output or self.process.poll() is not None)
        assert text in self.output

    def interrupt(self, fault: re.Pattern[str] = FAULT) -> int:
        """Press Ctrl-C, and return the exit status. The output must not match `fault`."""
        run(sys.executable, "-S", "-c", _PRESS_CTRL_C, str(self.process.pid))
        status = self.process.wait(DEADLINE_S)
        assert not fault.search(_LOST_WAKE_UP.sub("", self.output))
        return status

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def console(*command: str) -> Iterator[Console]:
    """Run a command in the current folder, and kill it at the end."""
    log = pathlib.Path(f"console-{len(list(pathlib.Path().glob('console-*')))}.log")
    with log.open("wb") as file:
        variables = os.environ | {"PYTHONUNBUFFERED": "1"}
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=variables, creationflags=_CREATE_NO_WINDOW
        )
    running = Console(process, log)
    try:
        yield running
    finally:
        running.kill()
        sys.stdout.write(f"{command}:\n{running.output}")


def run(*command: str, status: int = 0) -> str:
    """Return what a command prints."""
    done = subprocess.run(command, input="", capture_output=True, encoding="utf-8", timeout=3 * DEADLINE_S)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stderr if status else done.stdout


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def fetch(url: str, method: str = "GET", body: bytes | None = None) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(f"http://{url}", body, method=method), timeout=DEADLINE_S) as response:
        return str(response.read().decode())
