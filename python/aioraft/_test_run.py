"""Detects a run of pytest, unittest or Django's test runner, and gives it a temporary directory.

`Node.from_env` uses that in place of its default directory, so that tests cannot change the developer's data. A runner
counts while its code is on a thread's stack, which includes the import of the test modules. Subprocesses inherit the
directory through `VARIABLE`.

Importing aioraft imports this module in every test run, so it must not import the code of a node.
"""

from __future__ import annotations

import atexit
import contextlib
import dis
import itertools
import os
import pathlib
import shutil
import sys
import tempfile
from collections.abc import Iterator
from types import FrameType
from typing import Final

VARIABLE: Final = "AIORAFT_TEST_RUN"
"""Has the path of the run's directory, which is created when a node needs it."""

_RUNNER_MODULES: Final = frozenset(
    {"_pytest.config", "_pytest.main", "unittest.main", "unittest.loader", "unittest.suite", "django.test.runner"}
)
_RUNNER_ARGUMENTS: Final = frozenset(
    {(b"-m", b"unittest"), (b"manage.py", b"test"), (b"django-admin", b"test"), (b"django", b"test")}
)
"""Adjacent words on the command lines of test runners that set no variable."""


class _Run:
    """The test run of this process, or of the process that has forked it."""

    def __init__(self, runner: FrameType) -> None:
        self.runner = runner
        """The runner's outermost frame."""
        self.pid = os.getpid()
        # A runner may kill its parallel workers, so their directories are inside the one that it removes.
        parent = os.environ.get(VARIABLE) or tempfile.gettempdir()
        self.directory = os.path.join(parent, f"aioraft-tests-{os.urandom(8).hex()}")

    def is_in_progress(self) -> bool:
        """Return whether the runner has yet to return. Unlike a search of the stacks, this works in any greenlet."""
        if self.pid != os.getpid():
            return True
        try:
            self.runner.clear()
        except RuntimeError:  # the frame is executing
            return True
        return False


_run: _Run | None = None


def run_directory() -> str | None:
    """Return the directory of the test run to which this process belongs, and export it; None outside a test run."""
    global _run
    if _run is None:
        runner = _find_runner()
        if runner is None:
            return os.environ.get(VARIABLE) or None
        _run = _Run(runner)
        if sys.platform != "win32":
            os.register_at_fork(after_in_child=_separate_parallel_worker)
    elif not _run.is_in_progress():
        runner = _find_runner()
        if runner is None:
            stop_exporting()
            return None
        _run.runner = runner
    os.environ[VARIABLE] = _run.directory
    return _run.directory


def stop_exporting() -> None:
    """Keep later subprocesses out of the run's directory: a program may run its tests, and then start its service."""
    os.environ.pop(VARIABLE, None)


def is_started_by_tests() -> bool:
    """Return whether there are other signs than `VARIABLE` that a test has started this process."""
    return "PYTEST_CURRENT_TEST" in os.environ or any(map(_is_runner_command, _ancestor_commands()))


@atexit.register
def _remove_directory() -> None:
    """Remove the run's directory. `aioraft.sync` registers its handler later, and so has closed its nodes by now."""
    if _run is not None and _run.pid == os.getpid():
        shutil.rmtree(_run.directory, ignore_errors=True)


def _separate_parallel_worker() -> None:
    """In a forked child: if it is a worker of Django's `test --parallel`, give it a directory of its own."""
    functions = {frame.f_code.co_qualname for frame in _stack(sys._getframe())}
    is_worker = "ParallelTestSuite.run" in functions and "_run_subsuite" not in functions
    if _run is not None and is_worker:
        _run.directory = os.path.join(_run.directory, f"worker-{os.getpid()}")
        os.environ[VARIABLE] = _run.directory


def _find_runner() -> FrameType | None:
    """Return the outermost frame of a test runner, in any thread."""
    for innermost in sys._current_frames().values():
        runners = [frame for frame in _stack(innermost) if _is_runner(frame)]
        if runners:
            return runners[-1]
    return None


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _is_runner(frame: FrameType) -> bool:
    module = frame.f_globals.get("__name__")
    if frame.f_code.co_name == "<module>":
        return module == "__main__" and _is_test_script(frame)
    if module == "django.core.management":  # it loads the applications before the runner
        return frame.f_code.co_name == "execute" and frame.f_locals.get("subcommand") == "test"
    return module in _RUNNER_MODULES


def _is_test_script(frame: FrameType) -> bool:
    """Return whether the main module is a test file that starts its runner itself, after it has imported the
    application.
    """
    name = os.path.basename(frame.f_code.co_filename)
    if not (name.startswith("test_") or name.endswith(("_test.py", "tests.py"))):
        return False
    instructions = dis.get_instructions(frame.f_code)
    operands = (instruction.argval for instruction in instructions if instruction.opname != "EXTENDED_ARG")
    return any(pair in (("unittest", "main"), ("pytest", "main")) for pair in itertools.pairwise(operands))


def _is_runner_command(arguments: list[bytes]) -> bool:
    return not _RUNNER_ARGUMENTS.isdisjoint(itertools.pairwise(map(os.path.basename, arguments)))


def _ancestor_commands() -> Iterator[list[bytes]]:
    """On Linux, yield the command lines of this process's ancestors that are Python interpreters.

    Others, such as `timeout` or a process manager, may have a runner's command among their arguments.
    """
    pid = os.getppid()
    with contextlib.suppress(OSError, ValueError, IndexError):
        while pid > 0:
            process = pathlib.Path("/proc", str(pid))
            arguments = (process / "cmdline").read_bytes().split(b"\0")
            if os.path.basename(arguments[0]).startswith(b"python"):
                yield arguments
            # The parent's ID is the second field after the name, which is in parentheses.
            pid = int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
