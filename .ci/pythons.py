"""Runs tests with other versions of Python than that of .venv. One wheel works for all that have a GIL.

.ci/pythons.py dist                     # as CI does; with AIORAFT_NIGHTLY=1, all tests with every version
.ci/pythons.py dist unit                # with each installed version; `unit` stands for the files with that marker
.ci/pythons.py --free-threaded          # prints the path of the free-threaded Python that has wheels, if there is one

CI runs all quick tests with the oldest and the newest version, and installs these if they are missing. The other
versions run the tests of the public entry points, if they are installed.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from typing import Final

import check_wheel
import interpreters
from interpreters import FREE_THREADED, IS_NIGHTLY, NEWEST, OLDEST, ROOT, SUPPORTED, Python

ENTRY_POINTS: Final = {
    "aioraft": (
        "contract",
        "binding/proposals/test_propose.py",
        "binding/proposals/test_threads.py",
        "binding/workers/test_from_env.py",
        "binding/workers/test_task_factories.py",
    ),
    "aioraft.__main__": ("integrations/cli/test_cli.py", "integrations/cli/test_serve.py"),
    "aioraft.aiohttp": ("integrations/web/test_aiohttp.py",),
    "aioraft.aiohttp_session": ("integrations/plugins/test_web_sessions.py",),
    "aioraft.asgi": ("integrations/web/test_running_node.py",),
    "aioraft.coordination": ("binding/coordination/test_elections.py",),
    "aioraft.django": ("integrations/web/test_wsgi_errors.py",),
    "aioraft.flask": ("integrations/web/test_wsgi_errors.py",),
    "aioraft.limits": ("integrations/plugins/test_back_ends.py",),
    "aioraft.objects": ("objects/collections/test_objects_ready_made.py", "objects/classes/test_objects_state.py"),
    "aioraft.opentelemetry": ("integrations/plugins/test_tracing.py",),
    "aioraft.prometheus": ("integrations/plugins/test_prometheus.py",),
    "aioraft.raw": ("binding/raw/test_raw_replication.py",),
    "aioraft.socketio": ("integrations/plugins/test_back_ends.py",),
    "aioraft.sqlite": ("integrations/sqlite/test_database_calls.py", "integrations/sqlite/test_sqlite_nodes.py"),
    "aioraft.sync": ("integrations/sync/test_sync.py",),
    "aioraft.testing": ("integrations/testing/test_testing.py", "integrations/testing/test_simulation.py"),
    "aioraft-patroni": ("integrations/plugins/test_patroni_node.py",),
}
"""The tests of each public module and command, below tests/python."""

QUICK: Final = ("-m", "not slow")

OWN: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
"""The version of .venv, with which `make test` runs."""


def unit_tests() -> list[str]:
    """Return the files that are marked `unit`. `pytest -m unit` would import the others, and some need Linux."""
    files = sorted((ROOT / "tests/python").rglob("test_*.py"))
    return [it.relative_to(ROOT).as_posix() for it in files if b"pytest.mark.unit" in it.read_bytes()]


def interpreter_for(name: str) -> Python | None:
    """Return the interpreter for a run of CI, or None if this version may be left out and is not installed."""
    if name in (OLDEST, NEWEST) or IS_NIGHTLY:
        return interpreters.require(name)
    return interpreters.find(name)


def tests_for(name: str) -> list[str]:
    """Return the arguments of pytest for a run of CI with this version."""
    if name != FREE_THREADED and IS_NIGHTLY:
        return []
    if name in (OLDEST, NEWEST):
        return [*QUICK]
    return [*QUICK, *sorted({f"tests/python/{path}" for paths in ENTRY_POINTS.values() for path in paths})]


def run(python: Python, wheels: str, tests: Sequence[str]) -> bool:
    """Run the tests in a virtual environment of this interpreter, which is kept for the next time."""
    print(f"== {python}", flush=True)
    abi = f"cp{python.name.replace('.', '')}" if python.name == FREE_THREADED else "abi3"
    wheel = check_wheel.newest_wheel(wheels, abi).resolve()
    folder = ROOT / "target" / "pythons" / python.name
    program = str(folder / "bin" / "python")
    pip = [program, "-m", "pip", "install", "--quiet"]
    commands = [
        [python.path, "-m", "venv", str(folder)],
        [*pip, "--upgrade", "pip>=25.1"],
        [*pip, "--no-compile", "--group", "test"],  # the tests import a small part of it
        [*pip, "--no-deps", "--force-reinstall", str(wheel)],
        [program, "-m", "pytest", "-q", "-p", "no:cacheprovider", *tests],
    ]
    # Tests run `python`, `aioraft` and `gunicorn` by name, and make puts those of .venv first.
    variables = os.environ | {"PATH": os.pathsep.join([str(folder / "bin"), *os.get_exec_path()])}
    return all(subprocess.run(command, cwd=ROOT, env=variables, check=False).returncode == 0 for command in commands)


def main(arguments: Sequence[str]) -> int:
    """Return 1 if a test failed."""
    if arguments[0] == "--free-threaded":
        if python := interpreter_for(FREE_THREADED):
            print(python.path)
        return 0
    wheels, *given = arguments
    chosen = [test for argument in given for test in (unit_tests() if argument == "unit" else [argument])]
    results = {}
    for name in (*SUPPORTED, FREE_THREADED):
        if name == OWN and not chosen:
            continue
        python = interpreters.find(name) if chosen else interpreter_for(name)
        if python is None:
            results[name] = "not installed"
        elif run(python, wheels, chosen or tests_for(name)):
            results[name] = "passed"
        else:
            results[name] = "FAILED"
    for name, result in results.items():
        print(f"{name:<8}{result}")
    return int("FAILED" in results.values() or "passed" not in results.values())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
