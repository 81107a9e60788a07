"""Runs a simulation's test again in a process with other string hashes, and compares the outcomes.

Python seeds `hash` of strings per process, but all replicas of a simulation share one process. So results that depend
on hashes are equal there, but would differ in a real cluster. The whole test runs again, because its state machine may
be defined inside it.

The pytest plugin imports this module in every test run, so it must not import the code of a node.
"""

from __future__ import annotations

import json
import os
import pathlib
import shlex
import subprocess
import sys
import tempfile
import warnings
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from .._core import Entry
    from ._simulation import ClusterLog, Simulation, SimulationError

LOGS_FILE_VARIABLE: Final = "AIORAFT_SIMULATION_LIVES"
TIME_ZONE: Final = "SIM-11:30"
OUTPUT_CHARACTERS_MAX: Final = 3000

_REPORT_OPTIONS: Final = ("xmlpath", "htmlpath", "report_log")
"""The destinations of `--junitxml`, pytest-html and pytest-reportlog."""

_DROPPED_VARIABLES: Final = ("PYTEST_ADDOPTS", "PYTEST_XDIST", "COV_CORE", "COVERAGE_PROCESS")
"""The prefixes of variables that would make the second process a worker, or let it overwrite coverage data."""


def is_second_process() -> bool:
    """Whether this process is the one that runs a test again."""
    return LOGS_FILE_VARIABLE in os.environ


def keep_files_of_first_process(config: pytest.Config) -> None:
    """In the second process: turn off the options that write a file, which pytest's configuration or a conftest.py
    may have set. The first process has the same ones, and its log file is open.
    """
    config.option.log_file = os.devnull
    for name in _REPORT_OPTIONS:
        if hasattr(config.option, name):
            setattr(config.option, name, None)


def write_logs(simulations: list[Simulation[Any]]) -> None:
    """In the second process: write the outcomes of the test's simulations to a file, for the first one."""
    logs = [[log.seed, log.lines] for log in _logs(simulations)]
    pathlib.Path(os.environ[LOGS_FILE_VARIABLE]).write_text(json.dumps(logs))


def compare_with_second_process(
    item: pytest.Item, seed: int, simulations: list[Simulation[Any]]
) -> SimulationError | None:
    """Run the test of `item` again in a second process; raises `SimulationError` if any outcome differs there.

    Return the error instead if the test's function has returned there, and something else has failed, such as a subtest
    or a teardown. That shows nondeterminism only if nothing fails in this process, which is not known yet.
    """
    __tracebackhide__ = True
    if not _logs(simulations):
        return None
    with tempfile.TemporaryDirectory() as folder:
        file = pathlib.Path(folder) / "logs.json"
        process = subprocess.run(
            _second_process_command(item, seed, folder),
            cwd=item.config.invocation_params.dir,
            env=_environment(file),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            check=False,
        )
        if process.returncode == 0 and not file.exists():
            warnings.warn(
                "the second process skipped this test, so its results were not compared: it receives neither the "
                "options from conftest.py nor PYTEST_ADDOPTS (`--raft-once` omits the second run)",
                pytest.PytestWarning,
                stacklevel=2,
            )
            return None
        failure = None
        if process.returncode != 0:
            details = (
                "It passed in this process, but failed in one with another PYTHONHASHSEED and time zone "
                "(`--raft-once` skips that run):\n"
                f"{process.stdout[-OUTPUT_CHARACTERS_MAX:]}"
            )
            failure = _error(item, "the test passes in another process", seed, None, details)
            if not file.exists():
                raise failure
        logs = json.loads(file.read_text())
    _compare(item, simulations, logs)
    return failure


def _compare(item: pytest.Item, simulations: list[Simulation[Any]], theirs: list[Any]) -> None:
    __tracebackhide__ = True
    ours = _logs(simulations)
    if [log.seed for log in ours] != [seed for seed, _ in theirs]:
        raise _different_commands_error(item, ours[0].seed)
    for log, (_, others) in zip(ours, theirs, strict=True):
        if list(map(_entry_fields, log.lines)) != list(map(_entry_fields, others)):
            raise _different_commands_error(item, log.seed)
        for entry, line, other in zip(log.entries, log.lines, others, strict=True):
            if line != other:
                raise _different_outcome_error(item, log.seed, entry, line, other)


def _logs(simulations: list[Simulation[Any]]) -> list[ClusterLog]:
    return [log for one in simulations for log in one._logs or ()]


def _entry_fields(line: str) -> list[str]:
    return line.split(" ", 3)[:3]


def _different_outcome_error(item: pytest.Item, seed: int, entry: Entry, line: str, other: str) -> SimulationError:
    (*_, state, outcome), (*_, other_state, other_outcome) = line.split(" ", 4), other.split(" ", 4)
    check, what, one, two = "apply is deterministic", "had the outcome", outcome, other_outcome
    if outcome == other_outcome:
        check, what, one, two = "replicas agree on the state", "left a snapshot() of digest", state, other_state
    details = (
        f"`apply` {what}\n  {one}  in this process,\n  {two}  in one with another PYTHONHASHSEED and time zone.\n"
        "It depends on the order of a set, on `hash`, on local time, or on something else that processes do not share."
    )
    return _error(item, check, seed, entry, details)


def _different_commands_error(item: pytest.Item, seed: int) -> SimulationError:
    details = (
        "In a process with another PYTHONHASHSEED and time zone the test's commands differ: draw them from the "
        "`random.Random` that `command` is given, and from nothing else."
    )
    return _error(item, "the seed decides what the test does", seed, None, details)


def _error(item: pytest.Item, check: str, seed: int, entry: Entry | None, details: str) -> SimulationError:
    from ._simulation import SimulationError

    return SimulationError(check, seed=seed, entry=entry, details=details, again=repeat_command(item, seed))


def repeat_command(item: pytest.Item, seed: int | str) -> str:
    """Return the command that runs a test with a seed."""
    path, test = _test_location(item)
    name, options = f"{os.path.relpath(path, item.config.invocation_params.dir)}::{test}", f"--raft-seed {seed}"
    params = getattr(getattr(item, "callspec", None), "params", {})
    if "raft_seed" in params:
        name = name.replace(f"seed-{params['raft_seed']}", f"seed-{seed}")
        options += " --raft-seeds 1"
    return f"pytest {shlex.quote(name)} {options}"


def _test_location(item: pytest.Item) -> tuple[str, str]:
    """Return the file of a test, and its name there."""
    path = getattr(item, "path", None) or item.reportinfo()[0]  # pytest 6 has no such attribute
    return str(path), item.nodeid.partition("::")[2]


def _second_process_command(item: pytest.Item, seed: int, folder: str) -> list[str]:
    option = item.config.option
    command = [sys.executable, "-m", "pytest", f"--rootdir={item.config.rootpath}", "-o", "addopts="]
    if item.config.inipath is not None:
        command += ["-c", str(item.config.inipath)]
    for plugin in option.plugins or ():
        command += ["-p", plugin]
    for setting in option.override_ini or ():
        command += ["-o", setting]
    # A new numbered directory for `tmp_path` would make pytest delete older ones, in the end that of the first process.
    command.append(f"--basetemp={os.path.join(folder, 'tmp')}")
    # These would rewrite the cache of `--last-failed` and `--new-first`.
    command += ["-p", "no:lfplugin", "-p", "no:nfplugin"]
    command += [f"--import-mode={option.importmode}", f"--raft-seed={seed}"]
    if getattr(option, "asyncio_mode", None) is not None:  # of pytest-asyncio
        command.append(f"--asyncio-mode={option.asyncio_mode}")
    if "raft_seed" in getattr(getattr(item, "callspec", None), "params", {}):
        command.append("--raft-seeds=1")
    return [*command, "::".join(_test_location(item))]


def _environment(file: pathlib.Path) -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(_DROPPED_VARIABLES)}
    hash_seed = "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"
    return kept | {LOGS_FILE_VARIABLE: str(file), "PYTHONHASHSEED": hash_seed, "TZ": TIME_ZONE}
