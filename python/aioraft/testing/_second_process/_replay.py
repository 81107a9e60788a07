"""The program of a second process: replays logs, and reports the first difference from the simulation."""

from __future__ import annotations

import importlib.machinery
import importlib.util
import os
import pathlib
import pickle
import sys
from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from ..._binding._errors import safe_repr
from ..._binding._state_machine import StateMachine
from .._clocks import Clock, Clocks, seeded_random
from .._experiments._instances import InstanceFactory, with_folders
from .._experiments._values import find_difference
from .._patches import describe_bindings
from .._program import START_TIME_S
from .._replayer import Replayer
from .._replicas import Record, StateComparison, freeze_result, parts_of, saved_state, upgrade_to_known_version
from ._messages import Job, Mismatch, ModuleLocation, Obstacle, Reply
from ._pickling import load_factory
from ._sandbox import Sandbox


def main(job_file: str, reply_file: str) -> NoReturn:
    """Do a job, and write the reply. The folder of `reply_file` is the only one that this process may change."""

    def exit_with(reply: Reply) -> NoReturn:
        pathlib.Path(reply_file).write_bytes(pickle.dumps(reply))
        os._exit(0)  # the application's threads and exit handlers have nothing to finish

    job: Job = pickle.loads(pathlib.Path(job_file).read_bytes())  # noqa: S301  # the parent process has written it
    Sandbox(pathlib.Path(reply_file).parent, lambda reason: exit_with(Obstacle(reason))).enter()
    try:
        exit_with(_run(job))
    except BaseException as error:  # such as that of `pytest.skip` in a module
        exit_with(Obstacle(f"it raised {safe_repr(error)}"))


class _Finder:
    """Finds modules where the test's process has found them."""

    def __init__(self, modules: Mapping[str, ModuleLocation]) -> None:
        self._modules = modules

    def find_spec(self, name: str, *_: object) -> importlib.machinery.ModuleSpec | None:
        if name not in self._modules:
            return None
        file, search_path = self._modules[name]
        if file is not None:
            return importlib.util.spec_from_file_location(name, file, submodule_search_locations=search_path)
        spec = importlib.machinery.ModuleSpec(name, None)
        spec.submodule_search_locations = search_path or []
        return spec


def _run(job: Job) -> Reply:
    sys.meta_path.insert(0, _Finder(job.modules))
    if job.uses_django:
        _set_up_django()
    factory: Callable[[], StateMachine[Any]] = load_factory(job.factory)
    sample = factory()
    # Without the test's mocks, `apply` would do for real what they have prevented.
    for name, kinds in sorted(describe_bindings(map(type, parts_of(sample))).items()):
        if not job.bindings.get(name, kinds) <= kinds:
            return Obstacle(f"{name} is different there, as if the test had patched it")
    clocks = Clocks()
    with seeded_random(0), clocks.installed(*parts_of(sample)), with_folders(factory) as make:
        instances = InstanceFactory(make, sample, clocks, START_TIME_S)
        with clocks.at(Clock(START_TIME_S)):
            for number, log in enumerate(job.logs):
                if mismatch := _replay(instances, number, log):
                    return mismatch
    return None


def _set_up_django() -> None:
    """Let the application import its models. They get no database: the settings name the real one, not the test's."""
    importlib.import_module("django.conf").settings.DATABASES = {}
    importlib.import_module("django").setup()


def _replay(instances: InstanceFactory, number: int, log: list[Record]) -> Mismatch | None:
    replayer = Replayer(upgrade_to_known_version(instances.new().machine), log, "")
    comparison = StateComparison(instances)
    for position, record in enumerate(log):
        outcome = freeze_result(*replayer.outcome(record.entry))
        if find_difference("", record.outcome, outcome):
            return Mismatch(number, position, outcome, None)
        if record.state is not None:
            with instances.at_fixed_time():
                state = saved_state(replayer.machine, record.entry)
            if comparison.differences(record.state, state):
                return Mismatch(number, position, outcome, state)
    return None
