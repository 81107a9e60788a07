"""aioraft imports lazily: a program that only reads its version, or only runs pytest, loads little of it."""

from __future__ import annotations

import json
import pickle
import subprocess
import sys
import unittest.mock

import pytest

import aioraft
import aioraft.objects

pytestmark = pytest.mark.unit

PUBLIC = ["coordination", "objects", "raw", "sync"]


def loaded_by(program: str, *, after: str = "") -> list[str]:
    """Return the modules that `program` loads in a new interpreter, except those that `after` has loaded first."""
    program = f"import json, sys\n{after}\nbefore = set(sys.modules)\n{program}\nprint(json.dumps([*set(sys.modules) - before]))"
    done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, check=True, text=True)
    found: list[str] = json.loads(done.stdout)
    return sorted(found)


def test_the_import_loads_neither_asyncio_nor_anything_else_that_takes_long() -> None:
    assert set(loaded_by("import aioraft; aioraft.__version__")) <= {
        "__future__",
        "aioraft",
        "aioraft._core",
        "aioraft._core._raw",
        "aioraft._moved_modules",
        "aioraft._importing",
        "atexit",
        "types",
    }


@pytest.mark.slow
def test_pytest_loads_no_node_where_no_test_uses_one() -> None:
    found = loaded_by("import aioraft.testing.plugin", after="import pytest")
    assert not [name for name in found if not name.startswith("aioraft")]
    assert "aioraft._binding._cluster._node" not in found


@pytest.mark.slow
@pytest.mark.parametrize("command", ["status", "inspect"])
def test_a_command_for_operators_loads_neither_a_node_nor_asyncio(command: str) -> None:
    """Probes and scripts run these commands every few seconds."""
    run = f"from aioraft import _cli; _cli.main(['{command}'])"
    found = loaded_by(f"import contextlib\nwith contextlib.suppress(SystemExit): {run}")
    assert {"aioraft._cli", "argparse"} <= set(found)
    assert not {
        "asyncio",
        "aioraft._public",
        "aioraft._binding._cluster._node",
        "aioraft._binding._cluster._client",
    } & set(found)


@pytest.mark.slow
def test_a_node_loads_no_third_party_package() -> None:
    found = loaded_by("import aioraft; aioraft.Node")
    assert {"aioraft._binding._cluster._node", "asyncio"} <= set(found)
    assert not {"aiohttp", "argparse", "cronsim", "msgspec", "prometheus_client", "pytest", "rich"} & set(found)


@pytest.mark.slow
@pytest.mark.parametrize("module", PUBLIC)
def test_each_public_module_can_be_imported_first(module: str) -> None:
    assert f"aioraft.{module}" in loaded_by(f"import aioraft.{module}; aioraft.{module}.__all__")


def test_lazy_loading_does_not_overwrite_a_patched_name() -> None:
    with unittest.mock.patch("aioraft.Node") as node:
        from aioraft import testing  # not an attribute of `aioraft` until it is imported

        assert "Cluster" in dir(testing)
        assert not hasattr(aioraft, "Nod")
        assert "Node" in dir(aioraft)
        assert aioraft.Node is node


@pytest.mark.slow
def test_dir_and_star_import_work_before_any_name_is_used() -> None:
    shown = "import aioraft; assert set(aioraft.__all__) < set(dir(aioraft)); from aioraft import *; Node"
    loaded_by(shown)
    with pytest.raises(AttributeError, match="module 'aioraft' has no attribute 'Nod'"):
        _ = aioraft.Nod
    with pytest.raises(ImportError, match="cannot import name 'Nod'"):
        from aioraft import Nod  # noqa: F401


def test_a_former_pickle_of_the_class_table_is_read() -> None:
    assert pickle.loads(b"caioraft.objects._values\nTable\n.") is aioraft.objects.Table


def test_pickles_of_the_last_release_find_the_classes_of_results():
    for module, name in ("_jobs", "Job"), ("_messages", "Message"), ("_waiting", "Update"), ("_table", "Table"):
        assert pickle.loads(f"caioraft.objects.{module}\n{name}\n.".encode()) is getattr(aioraft.objects, name)
