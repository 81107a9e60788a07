"""The data directory of `Node.from_env` if neither an argument nor a variable names one. Tests get a temporary one."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import pathlib
from collections.abc import Iterator
from typing import Final

from ..._test_run import run_directory
from .._errors import ConfigError
from .._runtime import runtime

DEFAULT_DIR: Final = "aioraft-data/app"

_RUNNER_ARGUMENTS: Final = frozenset(
    {(b"-m", b"unittest"), (b"manage.py", b"test"), (b"django-admin", b"test"), (b"django", b"test")}
)
"""Adjacent words on the command lines of test runners that set no variable."""


def default_directory() -> str:
    """Return `DEFAULT_DIR`, or during a test run its substitute. Each working directory has its own."""
    root = run_directory()
    if root is None:
        return DEFAULT_DIR
    return os.path.join(root, hashlib.sha256(os.fsencode(os.getcwd())).hexdigest()[:16])


def refuse_subprocess_of_tests(variable: str) -> None:
    """Raise `ConfigError` if tests have started this process, but have not passed on their run's directory.

    Call this before the default directory is used. `variable` is the one that names another directory.
    """
    if run_directory() is not None:
        return
    if "PYTEST_CURRENT_TEST" in runtime.environment() or any(map(_is_runner_command, _ancestor_commands())):
        raise ConfigError(
            f"a test has started this process, which must not use the application's data in {DEFAULT_DIR}: import "
            f"aioraft in the test and pass its environment on, or set {variable} to a temporary directory"
        )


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
