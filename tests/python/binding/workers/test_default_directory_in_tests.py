"""A test run uses a temporary directory in place of the default one."""

import os
import pathlib
import subprocess
import sys

import pytest

import aioraft
import aioraft.sync
from aioraft import _cli
from aioraft._binding._cluster._default_directory import DEFAULT_DIR, default_directory
from aioraft.objects import Counter
from tests.support.processes import DEADLINE_S

STORE = """
import aioraft.sync
from aioraft.objects import Counter

node = aioraft.sync.Node.from_env(objects={"runs": Counter()})
runs = node.object(Counter, "runs")
"""
ADD = "from store import runs; print(runs.add())"
TEST = f"""
import subprocess, sys, unittest
from store import runs

runs.add()  # during collection

class Runs(unittest.TestCase):
    def test_a_subprocess_shares_the_data(self):
        self.assertEqual(int(subprocess.check_output([sys.executable, "-c", {ADD!r}])), 2)
        self.assertEqual(runs.add(), 3)

if __name__ == "__main__":
    unittest.main()
"""
SUBPROCESS_TEST = f"""
import subprocess, sys, unittest

class Runs(unittest.TestCase):
    def test_subprocesses_share_the_data(self):
        for total in 1, 2:
            self.assertEqual(int(subprocess.check_output([sys.executable, "-c", {ADD!r}])), total)
"""
PARALLEL_TEST = """
import os, pathlib, time, unittest
import aioraft

class One(unittest.TestCase):
    def test_note_the_directory(self):
        pathlib.Path(f"{os.getpid()}.inherited").write_text(os.environ["AIORAFT_TEST_RUN"])
        while len(list(pathlib.Path().glob("*.inherited"))) < 2:  # so that no worker runs both tests
            time.sleep(0.01)

class Two(One):
    pass
"""
MANAGE = """
import sys
from django.conf import settings
from django.core.management import execute_from_command_line

settings.configure(INSTALLED_APPS=APPS)
if __name__ == "__main__":
    execute_from_command_line(sys.argv)
"""
PYTEST = ("-m", "pytest", "-p", "aioraft.testing.plugin")


class Project:
    """A developer's folder, whose commands run outside this test run."""

    def __init__(self, folder):
        self.folder = folder
        self.temporary = folder / "tmp"
        self.temporary.mkdir()
        self.write("store.py", STORE)
        self.write("manage.py", MANAGE.replace("APPS)", "[])"))

    def write(self, name, text):
        (self.folder / name).write_text(text)

    def variables(self):
        variables = {name: text for name, text in os.environ.items() if not name.startswith(("AIORAFT_", "PYTEST_"))}
        return variables | {"TMPDIR": str(self.temporary), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def run(self, *arguments):
        return subprocess.run(
            [sys.executable, "-B", *arguments],
            cwd=self.folder,
            env=self.variables(),
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )

    def output(self, *arguments):
        result = self.run(*arguments)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Project(tmp_path)


@pytest.mark.asyncio
async def test_each_working_directory_has_its_own_substitute(tmp_path, monkeypatch, caplog):
    totals = []
    for name in "one", "other", "one":
        (tmp_path / name).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / name)
        async with aioraft.Node.from_env(objects={"runs": (runs := Counter())}):
            totals.append(await runs.add())
        assert not os.listdir()
    assert totals == [1, 1, 2]
    assert "empty store" not in caplog.text


def test_a_test_that_clears_the_environment_keeps_its_substitute(monkeypatch):
    before = default_directory()
    monkeypatch.delenv("AIORAFT_TEST_RUN")
    assert default_directory() == before != DEFAULT_DIR


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [PYTEST, ("-m", "pytest"), ("-m", "unittest"), ("test_runs.py",), ("manage.py", "test")],
    ids=["pytest", "pytest without the plugin", "unittest", "unittest.main", "django"],
)
def test_a_run_leaves_the_developers_data_alone_and_removes_its_own(project, command):
    project.write("test_runs.py", TEST)
    assert project.output("-c", ADD) == "1\n"
    project.output(*command)
    assert project.output("-c", ADD) == "2\n"
    assert not list(project.temporary.glob("aioraft-*"))


@pytest.mark.slow
def test_a_node_that_was_declared_before_the_run_uses_the_runs_directory(project):
    project.write("test_runs.py", TEST)
    project.output("-c", "import store, unittest; unittest.main('test_runs')")
    assert not pathlib.Path(DEFAULT_DIR).exists()
    assert not list(project.temporary.glob("aioraft-*"))


@pytest.mark.slow
def test_django_loads_its_applications_as_part_of_the_run(project):
    project.write("manage.py", MANAGE.replace("APPS)", "['shop'])"))
    project.write("shop.py", ADD)
    assert project.output("manage.py", "check").startswith("1\n")
    assert project.output("manage.py", "test").startswith("1\n")
    assert project.output("manage.py", "check").startswith("2\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "imports"), [(PYTEST, ""), (("-m", "unittest"), "import aioraft")], ids=["pytest", "unittest"]
)
def test_subprocesses_share_a_directory_though_the_test_has_no_node(project, command, imports):
    project.write("test_runs.py", imports + SUBPROCESS_TEST)
    project.output(*command)
    assert not pathlib.Path(DEFAULT_DIR).exists()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows the command lines of a process's ancestors")
@pytest.mark.parametrize("command", [("-m", "pytest"), ("-m", "unittest"), ("manage.py", "test")], ids=" ".join)
def test_a_subprocess_is_refused_if_its_run_has_never_imported_aioraft(project, command):
    project.write("test_runs.py", SUBPROCESS_TEST)
    result = project.run(*command)
    assert "a test has started this process" in result.stdout + result.stderr
    assert not pathlib.Path(DEFAULT_DIR).exists()

    project.write("store.py", STORE.replace("objects=", "data_dir='named', objects="))
    project.output(*command)


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [(*PYTEST, "-p", "xdist.plugin", "-n", "2"), ("manage.py", "test", "--parallel", "2")],
    ids=["xdist", "django"],
)
def test_parallel_workers_have_separate_directories(project, command):
    project.write("test_runs.py", PARALLEL_TEST)
    project.output(*command)
    assert len({path.read_text() for path in project.folder.glob("*.inherited")}) == 2


@pytest.mark.slow
def test_importing_a_runner_is_no_test_run(project):
    project.write("test_data.py", f"import django.test.runner, pytest, unittest\ndef main():\n    {ADD}\nmain()")
    assert project.output("test_data.py") == "1\n"
    assert project.output("-c", ADD) == "2\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    [
        f"import unittest; unittest.main('test_nothing', exit=False); {ADD}",
        "import pytest, subprocess, sys; pytest.main(['-p', 'aioraft.testing.plugin']);"
        f"subprocess.run([sys.executable, '-c', {ADD!r}])",
    ],
    ids=["in its process", "in a subprocess"],
)
def test_a_service_that_starts_after_its_tests_keeps_its_data(project, program):
    project.write("test_nothing.py", "import aioraft")
    project.output("-c", program)
    assert project.output("-c", ADD) == "2\n"


@pytest.mark.slow
def test_a_command_in_a_test_does_not_find_the_developers_node(project):
    with aioraft.sync.Node.from_env(data_dir=DEFAULT_DIR) as developers:
        developers.ready()
        with pytest.raises(SystemExit):
            _cli.main(["status"])
