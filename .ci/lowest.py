"""Test with the oldest allowed versions of the dependencies, of pydantic and of pytest: `make test-lowest`.

These versions are the `>=` bounds in pyproject.toml. Indirect dependencies get their newest allowed version, as with
any pip install: an old aiohttp has to work with today's yarl.
"""

from __future__ import annotations

import os
import pathlib
import subprocess
import sys
import tomllib
from typing import Final

ROOT: Final = pathlib.Path(__file__).parents[1]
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


def lowest_requirements() -> list[str]:
    """Return the packages that aioraft and its extras ask for, and pydantic, each in its oldest allowed version."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    # Today's FastAPI would need a newer pydantic.
    models = [it for it in settings["dependency-groups"]["test"] if it.startswith(("fastapi>", "pydantic>"))]
    lists = [settings["project"]["dependencies"], *settings["project"]["optional-dependencies"].values(), models]
    return sorted({requirement.replace(">=", "==") for requirements in lists for requirement in requirements})


def tool_requirements() -> list[str]:
    """Return the test tools, in the versions of constraints.txt."""
    names = ("httpx2", "hypothesis", "pytest", "pytest-asyncio", "pytest-timeout", "uvicorn", "uvloop")
    lines = (ROOT / ".ci/constraints.txt").read_text().splitlines()
    return [line for line in lines if line.split("==")[0] in names]


def create_venv(name: str, *packages: str) -> str:
    """Make a virtual environment; return its Python."""
    folder = FOLDER / name
    subprocess.run([sys.executable, "-m", "venv", "--clear", folder], check=True)
    python = str(folder / "bin" / "python")
    variables = {key: value for key, value in os.environ.items() if key != "PIP_CONSTRAINT"}
    subprocess.run([python, "-m", "pip", "install", "--quiet", *packages], check=True, env=variables)
    return python


def main() -> None:
    """Test the plugin, then the extras. Stop at the first failure."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    os.environ["PYTHONPATH"] = str(ROOT / "python")
    os.environ["PYTEST_ADDOPTS"] = "-p aioraft.testing.plugin"

    python = create_venv("pytest", *PYTEST, "msgspec")
    (FOLDER / "test_plugin.py").write_text(PLUGIN_TEST)
    (FOLDER / "pytest.ini").write_text("[pytest]\n")  # not this repository's settings
    subprocess.run([python, "-m", "pytest", "--rootdir", FOLDER, "test_plugin.py"], cwd=FOLDER, check=True)

    python = create_venv("extras", *lowest_requirements(), *tool_requirements())
    subprocess.run([python, "-m", "pytest", *(f"tests/python/{test}" for test in TESTS)], cwd=ROOT, check=True)


if __name__ == "__main__":
    main()
