"""`ProcessComparison`: starts the processes that replay a simulation's logs, and decides what a difference proves."""

from __future__ import annotations

import os
import pathlib
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from typing import Any, Final

from ..._binding._errors import safe_repr
from ..._binding._state_machine import StateMachine, has_folder, is_durable
from ..._test_run import VARIABLE as TEST_RUN_VARIABLE
from .._application_code import is_in_standard_library, is_installed
from .._clocks import Clocks
from .._experiments._instances import InstanceFactory
from .._experiments._isolation import CheckSkipped
from .._experiments._saved_state import list_differences
from .._experiments._values import find_difference
from .._findings import Disagreement
from .._patches import describe_bindings
from .._program import START_TIME_S
from .._replicas import Record, differences_between, parts_of
from ._messages import Job, Mismatch, ModuleLocation, Obstacle, Reply
from ._pickling import dump_factory

_OTHER_TIME_ZONE: Final = "SIM-11:30"

_CONTROL_RUNS_MAX: Final = 5
"""A set of two strings has the same order in every second process."""

_STARTUP_TIMEOUT_S: Final = 60.0

_COVERAGE_VARIABLES: Final = ("COV_CORE", "COVERAGE_PROCESS")
"""The prefixes of the variables with which a new process would write coverage data."""

_PROGRAM: Final = "import sys; from aioraft.testing._second_process._replay import main; main(*sys.argv[1:])"

_PLACES: Final = "in this process", "in one with another PYTHONHASHSEED and time zone"


class ProcessComparison:
    """Compares the logs of one simulation with their replay in other processes."""

    def __init__(
        self, factory: Callable[[], StateMachine[Any]], sample: StateMachine[Any], logs: Sequence[list[Record]]
    ) -> None:
        """`sample` is one of the factory's state machines."""
        self._factory = factory
        self._sample = sample
        self._logs = list(logs)

    def run(self, simulation_s: float) -> tuple[int, Disagreement] | None:
        """Return the number of a log and its proven difference, if there is one. Raises `CheckSkipped`.

        `simulation_s` is how long the simulation has taken. A replay is faster.
        """
        timeout_s = _STARTUP_TIMEOUT_S + simulation_s
        job = self._job()
        hash_seeds = [str(seed) for seed in range(1, _CONTROL_RUNS_MAX + 2)]
        if (own_seed := os.environ.get("PYTHONHASHSEED", "")).isdigit():
            hash_seeds = ["2" if int(own_seed) == 1 else "1", own_seed]
        mismatch = _run_process(job, {"PYTHONHASHSEED": hash_seeds[0], "TZ": _OTHER_TIME_ZONE}, timeout_s)
        if mismatch is None:
            return None
        # A new process lacks what the test has set up. So only a difference between two new ones proves anything.
        for hash_seed in hash_seeds[1:]:
            if not self._are_equal(mismatch, _run_process(job, {"PYTHONHASHSEED": hash_seed}, timeout_s)):
                return mismatch.log, self._disagreement(mismatch)
        raise CheckSkipped(
            "its replay differs in every new process, so it probably lacks something that the test sets up"
        )

    def _job(self) -> bytes:
        if is_durable(self._sample) and not has_folder(self._sample):
            raise CheckSkipped("it has durable_applied() and no folder=True, so it might share the test's database")
        try:
            factory = dump_factory(self._factory)
        except Exception as error:
            raise CheckSkipped(f"its factory cannot be pickled: {safe_repr(error)}") from None
        django = sys.modules.get("django.apps")
        uses_django = django is not None and django.apps.ready and "DJANGO_SETTINGS_MODULE" in os.environ
        bindings = describe_bindings(map(type, parts_of(self._sample)))
        return pickle.dumps(Job(factory, _application_modules(), uses_django, bindings, self._logs))

    def _instances(self) -> InstanceFactory:
        return InstanceFactory(self._factory, self._sample, Clocks(), START_TIME_S)

    def _are_equal(self, one: Mismatch, other: Mismatch | None) -> bool:
        if other is None or (one.log, one.position) != (other.log, other.position):
            return False
        if one.state is None or other.state is None:
            return not find_difference("", one.outcome, other.outcome)
        return not differences_between(self._instances(), one.state, other.state)

    def _disagreement(self, mismatch: Mismatch) -> Disagreement:
        record = self._logs[mismatch.log][mismatch.position]
        if record.state is not None and mismatch.state is not None:
            check = "replicas agree on the state"
            differences = differences_between(self._instances(), record.state, mismatch.state)
        else:
            check = "apply is deterministic"
            difference = find_difference("The result", record.outcome, mismatch.outcome)
            differences = {} if difference is None else {"": difference}
        advice = (
            "`apply` depends on the order of a set, on `hash`, on local time, or on something else that processes do "
            "not share."
        )
        return Disagreement(check, record.entry, "\n".join([*list_differences(differences, *_PLACES), advice]))


def _run_process(job: bytes, variables: dict[str, str], timeout_s: float) -> Mismatch | None:
    """Replay the logs in a new process, which has these further environment variables. Raises `CheckSkipped`."""
    with tempfile.TemporaryDirectory(prefix="aioraft-") as folder:
        job_file = pathlib.Path(folder, "job")
        reply_file = pathlib.Path(folder, "reply")
        job_file.write_bytes(job)
        environment = {name: value for name, value in os.environ.items() if not name.startswith(_COVERAGE_VARIABLES)}
        environment |= variables | {"TMPDIR": folder, TEST_RUN_VARIABLE: folder}
        environment["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, sys.path))
        try:
            process = subprocess.run(
                [sys.executable, "-B", "-P", "-Wignore", "-c", _PROGRAM, job_file, reply_file],
                env=environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=timeout_s,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise CheckSkipped(f"the process failed with {type(error).__name__}") from None
        if not reply_file.exists():
            last_line = process.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise CheckSkipped(f"the process exited with {process.returncode}: {last_line}")
        reply: Reply = pickle.loads(reply_file.read_bytes())  # noqa: S301  # that process has written it
    if isinstance(reply, Obstacle):
        raise CheckSkipped(reply.reason)
    return reply


def _application_modules() -> dict[str, ModuleLocation]:
    """Return where this process has found the modules that are not installed, and the packages around them."""
    found: dict[str, ModuleLocation] = {}
    for name, module in list(sys.modules.items()):
        variables = _variables_of(module)
        file = variables.get("__file__")
        if not isinstance(file, str) or not file.endswith(".py") or is_installed(file) or is_in_standard_library(file):
            continue
        found[name] = ModuleLocation(file, _search_path(variables))
    for name in list(found):
        while (name := name.rpartition(".")[0]) and name not in found:
            variables = _variables_of(sys.modules.get(name))
            if not os.path.isfile(variables.get("__file__") or ""):  # pytest makes up such packages
                found[name] = ModuleLocation(None, _search_path(variables))
    return found


def _variables_of(module: object) -> dict[str, Any]:
    """Return a module's variables, without making a lazy module load itself."""
    try:
        variables: dict[str, Any] = object.__getattribute__(module, "__dict__")
    except AttributeError:
        return {}
    return variables


def _search_path(variables: dict[str, Any]) -> list[str] | None:
    return list(map(os.fspath, variables["__path__"])) if "__path__" in variables else None
