"""Tests the lowest versions of the dependencies, of pydantic and of pytest: `make test-lowest`.

For each Python, these are the lowest versions that pyproject.toml allows and that have a wheel. Indirect dependencies
get their newest allowed version, as with any pip install: an old aiohttp has to work with today's yarl.

CI runs the quick tests with the oldest and the newest Python. With AIORAFT_NIGHTLY=1, every supported version also runs
the slow ones.
"""

from __future__ import annotations

import os
import subprocess
import sys
from typing import Final

import interpreters
from interpreters import IS_NIGHTLY, NEWEST, OLDEST, PROJECT, ROOT, SUPPORTED, Python

FOLDER: Final = ROOT / "target" / "lowest"

TESTS: Final = (
    "integrations/cli/test_serve.py",
    "integrations/cli/test_top.py",
    "integrations/plugins/test_prometheus.py",
    "integrations/web/test_admin.py",
    "integrations/web/test_aiohttp.py",
    "integrations/web/test_errors_over_http.py",
    "integrations/web/test_on_leader.py",
    "binding/clients/test_outcomes.py",
    "binding/clients/test_client_queries.py",
    "binding/coordination/test_schedules.py",
    "objects/catalog/test_masking.py",
    "objects/changing_types/test_schema_history.py",
    "objects/changing_types/test_objects_changed_types.py",
    "objects/changing_types/test_objects_losses.py",
    "objects/classes/test_objects_state.py",
    "objects/collections/test_objects_ready_made.py",
    "objects/memory/test_memory_figures.py",
    "objects/stored_types/test_objects_models.py",
    "objects/stored_types/test_objects_random_values.py",
    "objects/stored_types/test_objects_values.py",
)

# The oldest pytest that runs on Python 3.11. The plugin cannot require a newer one: any installed pytest loads it.
PYTEST: Final = ("pytest==6.2.5", "pluggy==0.13.1")
PLUGIN_TEST: Final = """
import asyncio
import aioraft


class Adder(aioraft.StateMachine[int]):
    total = 0

    def apply(self, entry):
        self.total += int(entry.data)
        return self.total


def test_a_cluster(raft_cluster):
    async def add():
        async with raft_cluster(3, Adder) as cluster:
            return await (await cluster.leader()).propose(b"5")

    assert asyncio.run(add()) == 5


def test_a_simulation(raft_simulation):
    raft_simulation(3, Adder, command=[b"1", b"2"]).run(seconds=60)
"""


def requirements() -> list[str]:
    """Return the packages that aioraft and its extras ask for, and pydantic."""
    # Today's FastAPI would need a newer pydantic.
    models = [it for it in PROJECT["dependency-groups"]["test"] if it.startswith(("fastapi>", "pydantic>"))]
    lists = [PROJECT["project"]["dependencies"], *PROJECT["project"]["optional-dependencies"].values(), models]
    return sorted({requirement for listed in lists for requirement in listed})


def tool_requirements() -> list[str]:
    """Return the test tools, in the versions of constraints.txt."""
    plugins = ("pytest-asyncio", "pytest-timeout", "pytest-xdist")
    names = ("httpx2", "hypothesis", "pytest", *plugins, "uvicorn", "uvloop")
    lines = (ROOT / ".ci/constraints.txt").read_text().splitlines()
    return [line for line in lines if line.split("==")[0] in names]


def create_venv(python: Python, name: str, *packages: str) -> str:
    """Make a virtual environment with the lowest versions of `packages`, which pip cannot select; return its Python."""
    folder = FOLDER / name
    subprocess.run([python.path, "-m", "venv", "--clear", "--without-pip", folder], check=True)
    program = str(folder / "bin" / "python")
    # Patroni needs ydiff, which has no wheel.
    selection = ["--resolution=lowest-direct", "--only-binary=:all:", "--no-binary=ydiff"]
    install = [sys.executable, "-m", "uv", "pip", "install", "--no-config", "--compile-bytecode", "--python", program]
    subprocess.run([*install, *selection, *packages], check=True)
    return program


def main() -> None:
    """Test the plugin, then the extras. Stop at the first failure."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    os.environ["PYTHONPATH"] = str(ROOT / "python")
    os.environ["PYTEST_ADDOPTS"] = "-p aioraft.testing.plugin"

    program = create_venv(interpreters.require(OLDEST), "pytest", *PYTEST, *PROJECT["project"]["dependencies"])
    (FOLDER / "test_plugin.py").write_text(PLUGIN_TEST)
    (FOLDER / "pytest.ini").write_text("[pytest]\n")  # not this repository's settings
    subprocess.run([program, "-m", "pytest", "--rootdir", FOLDER, "test_plugin.py"], cwd=FOLDER, check=True)

    # An old FastAPI calls this, and the tests turn warnings into errors.
    ignored = "ignore:'asyncio.iscoroutinefunction' is deprecated:DeprecationWarning"
    options = ["-q", "-n", "2", "-W", ignored, *([] if IS_NIGHTLY else ["-m", "not slow"])]
    for name in SUPPORTED if IS_NIGHTLY else (OLDEST, NEWEST):
        python = interpreters.require(name)
        print(f"== {python}", flush=True)
        program = create_venv(python, name, *requirements(), *tool_requirements())
        tests = [f"tests/python/{test}" for test in TESTS]
        subprocess.run([program, "-m", "pytest", *options, *tests], cwd=ROOT, check=True)


if __name__ == "__main__":
    main()
