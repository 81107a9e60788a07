"""The second process of `raft_simulation`, which replays the logs with other string hashes and another time zone."""

from __future__ import annotations

import os
import socket
import sqlite3
import subprocess
import sys
import textwrap
import threading
import time
from typing import Any
from unittest import mock

import pytest

import aioraft
from aioraft.objects import Dict
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import SimulationError
from aioraft.testing._findings import Finding
from tests.support.simulations import QUICK_SEED, Stock, any_change

pytestmark = pytest.mark.slow

WORDS = ["one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten"]
WORDS_IN_ANY_ORDER = list(set(WORDS))
FEE = 1


def findings_of(factory: Any = None, **options: Any) -> list[Finding]:
    simulation = aioraft.testing.Simulation(QUICK_SEED, 3, factory, **{"command": any_change, **options})
    simulation._aioraft_uses_second_process = True
    simulation.run()
    return simulation._aioraft_findings_at_teardown()


def note_of(factory: Any) -> str:
    [note] = [finding for finding in findings_of(factory) if "second process" in finding.text]
    assert note.is_note
    return note.text


RESULTS = {
    "set": lambda: " ".join(set(WORDS)),
    "set at import": lambda: WORDS_IN_ANY_ORDER,
    "hash": lambda: hash("word"),
    "process ID": os.getpid,
    "time zone": lambda: time.tzname[0],
}


@pytest.mark.parametrize(
    "result", ["hash", *(pytest.param(name, marks=pytest.mark.nightly) for name in RESULTS if name != "hash")]
)
def test_a_result_that_depends_on_the_process_is_found_in_a_local_class(result: str) -> None:
    compute = RESULTS[result]

    class Local(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            return super().apply(entry), compute()

    with pytest.raises(SimulationError, match="another PYTHONHASHSEED") as caught:
        findings_of(lambda: Local())
    assert caught.value.check == "apply is deterministic"


def test_a_field_that_depends_on_the_process_is_named_in_a_local_object() -> None:
    class Names(aioraft.Replicated):
        names: list[str]

        @aioraft.command
        def add(self, name: str) -> None:
            self.names = list({*self.names, name})

    commands = [Names.add.encode("names", word) for word in WORDS]
    with pytest.raises(SimulationError, match=r"objects\['names'\]\.names is .* in this process"):
        findings_of(objects={"names": Names(), "prices": Dict[int]()}, command=commands)


def test_a_database_is_replayed_in_a_temporary_folder() -> None:
    class Journal(SQLiteStateMachine[None]):
        schema = {1: "CREATE TABLE journal (data)"}  # noqa: RUF012

        def apply(self, entry: aioraft.Entry) -> None:
            self.db.execute("INSERT INTO journal VALUES (?)", [hash(entry.data)])

    with pytest.raises(SimulationError, match="another PYTHONHASHSEED"):
        findings_of(Journal)


class Charges(Stock):
    def apply(self, entry: aioraft.Entry) -> Any:
        return super().apply(entry), FEE


def test_a_difference_that_the_setup_of_the_test_causes_is_only_a_note(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.modules[__name__], "FEE", 2)
    assert "lacks something that the test sets up" in note_of(Charges)


def send_mail() -> None:
    raise NotImplementedError


class Mails(Stock):
    def note(self, item: str, change: int) -> None:
        send_mail()


def test_what_the_test_has_mocked_is_not_called() -> None:
    with mock.patch.object(sys.modules[__name__], "send_mail"):
        assert "send_mail is different there" in note_of(Mails)


def test_a_factory_that_cannot_be_pickled_leads_to_a_note() -> None:
    lock = threading.Lock()
    assert "cannot be pickled" in note_of(lambda: lock and Stock())


def only_in_second_process(effect: Any) -> Any:
    first_process = os.getpid()

    def factory() -> Stock:
        if os.getpid() != first_process:
            effect()
        return Stock()

    return factory


EFFECTS = {
    "remove": lambda path: path.unlink(),
    "update": lambda path: path.open("r+").write("lost"),
    "sqlite": lambda path: sqlite3.connect(path),
    "program": lambda path: subprocess.run([sys.executable, "-c", f"open({str(path)!r}, 'w')"], check=False),
}


@pytest.mark.once_each()
@pytest.mark.parametrize("effect", EFFECTS)
def test_the_second_process_ends_before_it_changes_a_file(effect: str, tmp_path: Any) -> None:
    file = tmp_path / "suite"
    file.write_text("kept")
    assert "it would" in note_of(only_in_second_process(lambda: EFFECTS[effect](file)))
    assert file.read_text() == "kept"


def test_what_the_second_process_writes_to_a_log_file_is_discarded(tmp_path: Any) -> None:
    file = tmp_path / "log"
    file.write_text("kept")
    assert findings_of(only_in_second_process(lambda: file.write_text("lost"))) == []
    assert file.read_text() == "kept"


def test_the_second_process_ends_before_it_connects_a_socket() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        assert "would use the network" in note_of(only_in_second_process(lambda: socket.create_connection(address)))


PROJECT_PLUGIN = """
    import pathlib

    import pytest

    def record(event):
        with pathlib.Path("events").open("a") as file:
            print(event, file=file)

    def pytest_addoption(parser):
        parser.addoption("--shop", required=True)

    @pytest.fixture(scope="session", autouse=True)
    def database():
        record("created")
        yield
        record("dropped")
"""

PROJECT_TESTS = """
    import aioraft
    from project_plugin import record

    class Hashes(aioraft.StateMachine):
        def apply(self, entry):
            return hash(entry.data)

    def test_hashes(raft_simulation):
        record("tested")
        raft_simulation(3, Hashes, command=[b"word"]).run(seconds=5)
"""


@pytest.mark.parametrize("options", ["--import-mode=importlib", pytest.param("-n 1", marks=pytest.mark.nightly)])
def test_the_second_process_repeats_no_fixture_and_needs_no_options(pytester: pytest.Pytester, options: str) -> None:
    pytester.makeini(f"[pytest]\npythonpath = .\naddopts = -p project_plugin --shop=1 --raft-seed=5 {options}")
    pytester.makepyfile(project_plugin=PROJECT_PLUGIN)
    folder = pytester.mkdir("tests.unit")  # `import` cannot find a module in it
    (folder / "test_shop.py").write_text(textwrap.dedent(PROJECT_TESTS))
    result = pytester.runpytest_subprocess("-p", "no:asyncio", "-p", "no:hypothesispytest")
    result.stdout.fnmatch_lines(["*SimulationError*apply is deterministic*"])
    assert (pytester.path / "events").read_text().split() == ["created", "tested", "dropped"]


DJANGO_TESTS = """
    import os

    import django

    os.environ["DJANGO_SETTINGS_MODULE"] = "shop_settings"
    if "PYTEST_CURRENT_TEST" not in os.environ:  # as a plugin does, before it imports the tests
        django.setup()

    from django.contrib.contenttypes.models import ContentType

    import aioraft

    class Hashes(aioraft.StateMachine):
        def apply(self, entry):
            return hash(ContentType.__name__)

    def test_hashes(raft_simulation):
        raft_simulation(3, Hashes, command=[b"word"]).run(seconds=5)
"""


def test_the_module_of_a_state_machine_may_import_django_models(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("django")
    monkeypatch.delenv("PYTEST_CURRENT_TEST")
    pytester.makepyfile(shop_settings="INSTALLED_APPS = ['django.contrib.contenttypes']", test_shop=DJANGO_TESTS)
    result = pytester.runpytest_subprocess("--raft-seed=5", "-p", "no:asyncio", "-p", "no:hypothesispytest")
    result.stdout.fnmatch_lines(["*SimulationError*apply is deterministic*"])


@pytest.mark.parametrize(("options", "failed"), [(["--raft-seeds=3"], 1), (["--raft-once"], 0)])
def test_only_the_first_seed_gets_a_second_process_and_raft_once_gets_none(
    pytester: pytest.Pytester, options: list[str], failed: int
) -> None:
    pytester.makepyfile("""
        def test_seed(raft_simulation):
            assert not raft_simulation(3, objects={}, command=[b""])._aioraft_uses_second_process
    """)
    outcomes = pytester.runpytest_inprocess("-p", "no:asyncio", *options).parseoutcomes()
    assert outcomes.get("failed", 0) == failed
