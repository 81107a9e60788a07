"""Which tests CI runs with which version of Python."""

import pkgutil

import pytest

import aioraft
import interpreters
import pythons
from interpreters import FREE_THREADED, NEWEST, OLDEST, PROJECT, ROOT, SUPPORTED, Python


@pytest.fixture
def runs(monkeypatch, tmp_path):
    """Pretend that no Python is installed, and that all tests pass. Return the arguments of pytest by version."""

    def install(name):
        installed[name] = Python(name, "python", (99,))

    def run(python, wheels, tests):
        found[python.name] = tests
        return True

    installed, found = {}, {}
    monkeypatch.setattr(interpreters, "_INSTALLED", tmp_path)
    monkeypatch.setattr(interpreters, "find", installed.get)
    monkeypatch.setattr(interpreters, "_install", install)
    monkeypatch.setattr(pythons, "run", run)
    monkeypatch.setattr(pythons, "OWN", OLDEST)
    monkeypatch.setattr(pythons, "IS_NIGHTLY", False)
    return found


def test_the_classifiers_list_each_version_from_the_required_one_on():
    assert PROJECT["project"]["requires-python"] == f">={OLDEST}"
    first = int(OLDEST.removeprefix("3."))
    assert [f"3.{first + number}" for number in range(len(SUPPORTED))] == SUPPORTED


def test_ci_installs_the_newest_python_and_runs_all_quick_tests_with_it(runs):
    assert pythons.main(["dist"]) == 0
    assert runs == {NEWEST: ["-m", "not slow"]}


def test_ci_runs_the_entry_points_with_an_installed_version_between(runs):
    interpreters.require(SUPPORTED[1])
    pythons.main(["dist"])
    assert "tests/python/integrations/sync/test_sync.py" in runs[SUPPORTED[1]]


def test_every_claimed_version_runs_at_night(runs, monkeypatch):
    monkeypatch.setattr(pythons, "IS_NIGHTLY", True)
    pythons.main(["dist"])
    assert runs.pop(FREE_THREADED)
    assert runs == {name: [] for name in SUPPORTED[1:]}


def test_ci_fails_if_it_cannot_install_the_newest_python(monkeypatch, tmp_path):
    monkeypatch.setattr(interpreters, "_INSTALLED", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(SystemExit, match="micromamba"):
        pythons.interpreter_for(NEWEST)


def test_each_public_module_has_tests_for_the_versions_between():
    modules = {f"aioraft.{it.name}" for it in pkgutil.iter_modules(aioraft.__path__) if not it.name.startswith("_")}
    assert modules <= pythons.ENTRY_POINTS.keys()
    assert all((ROOT / "tests/python" / path).exists() for paths in pythons.ENTRY_POINTS.values() for path in paths)
