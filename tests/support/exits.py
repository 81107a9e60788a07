"""Runs programs that are interrupted or exit without cleaning up, each many times.

A module of such programs is started as `python MODULE LOOP`. It reads from standard input which programs to run, and
how often. Each run is a process forked before any node or thread exists, which saves the time for imports. A run prints
"done" when it reaches its intended end. The test checks how the interpreter exits after that.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

from tests.support.driver_help import DEADLINE, LOOPS

RUNS_VARIABLE = "AIORAFT_EXIT_RUNS"
END_MARKER = "over\n"
"""Written when all runs of a program have ended."""
A_MOMENT_S = 2.0
"""The time limit for the interpreter's exit. Only `make exits` checks it."""

kept: list[object] = []
"""Keeps objects alive until the interpreter ends."""


class Programs(dict[str, Callable[[str], None]]):
    """Programs by their names; each is called with the kind of event loop to use."""

    def add(self, main: Callable[[str], None]) -> Callable[[str], None]:
        """Register `main` as a program. Use it as a decorator."""
        self[main.__name__] = main
        return main

    def run(self) -> None:
        """Run the programs named on standard input, on the kind of loop named on the command line."""
        (kind,) = sys.argv[1:]
        LOOPS[kind]().close()  # imports the loop's module before the forks
        for line in sys.stdin:
            name, times = line.split()
            if _fork_runs(int(times)):
                self[name](kind)
                return
            sys.stdout.write(END_MARKER)
            sys.stdout.flush()


def run(kind: str, main: Coroutine[Any, Any, Any]) -> Any:
    with asyncio.Runner(loop_factory=LOOPS[kind]) as runner:
        return runner.run(main)


def say_done() -> None:
    _say("done")


def _say(what: str) -> None:
    sys.stdout.write(f"{what} {time.monotonic()}\n")
    sys.stdout.flush()


def _fork_runs(times: int) -> bool:
    """Fork `times` children, one after the other. Return True in each child, and False in the parent at the end."""
    for _ in range(times):
        pid = os.fork()
        if pid == 0:
            return True
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        _say("ended")
        if status != 0:
            sys.stderr.write(f"it ended with {status}\n")
    return False


def assert_it_ends(module: str | None, name: str, *, runs: int, within_s: float) -> None:
    """Run a program `runs` times on each kind of loop. It must print "done" and nothing else, and exit.

    Only `make exits` checks `within_s`, because no other tests load the machine then.
    """
    assert module is not None
    is_measured = RUNS_VARIABLE in os.environ
    runs = int(os.environ.get(RUNS_VARIABLE) or runs)
    parents = [_parents.get((module, kind)) or _Parent(module, kind) for kind in LOOPS]
    for parent in parents:
        parent.begin(name, runs)
    results = [parent.ended(DEADLINE * (1 + runs / 10)) for parent in parents]
    for parent, (output, errors) in zip(parents, results, strict=True):
        assert not errors, f"{parent.kind}: {errors}"
        said = [line.split() for line in output]
        assert [what for what, _ in said] == ["done", "ended"] * runs, parent.kind
        moments = [float(at) for _, at in said]
        longest_s = max(ended - done for done, ended in zip(moments[::2], moments[1::2], strict=True))
        assert longest_s < within_s or not is_measured, parent.kind
        sys.stdout.write(f"{name} on {parent.kind}: {runs} runs, the longest end took {longest_s:.3f} s\n")


_parents: dict[tuple[str, str], _Parent] = {}
"""The parent processes, by module and kind of loop. When pytest exits, their standard input closes and they exit."""


class _Parent:
    """A process that runs programs of a module, each in a process forked from it."""

    def __init__(self, module: str, kind: str) -> None:
        self.kind = kind
        self._key = module, kind
        self._errors = tempfile.TemporaryFile("w+")  # noqa: SIM115 - open for as long as the process runs
        self._process = subprocess.Popen(
            [sys.executable, "-X", "faulthandler", "-W", "error", module, kind],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            text=True,
            start_new_session=True,
        )
        _parents[self._key] = self

    def begin(self, name: str, runs: int) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{name} {runs}\n")
        self._process.stdin.flush()

    def ended(self, within_s: float) -> tuple[list[str], str]:
        """Return what the program's processes have written to standard output and standard error."""
        assert self._process.stdout is not None
        watchdog = threading.Timer(within_s, os.killpg, (self._process.pid, signal.SIGKILL))
        watchdog.start()
        output: list[str] = []
        for line in self._process.stdout:
            if line == END_MARKER:
                break
            output.append(line)
        else:
            del _parents[self._key]
            self._errors.write(f"the program did not end within {within_s} s, or its parent process has ended\n")
        watchdog.cancel()
        self._errors.seek(0)
        errors = self._errors.read()
        self._errors.seek(0)
        self._errors.truncate()
        return output, errors
