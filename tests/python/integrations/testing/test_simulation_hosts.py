"""A simulation varies what `apply` reads from its host, and disturbs nothing else."""

from __future__ import annotations

import builtins
import importlib
import logging
import os
import pathlib
import platform
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from socket import gethostname
from typing import Any

import pytest

import aioraft
from aioraft.testing import SimulationError
from tests.support.simulations import OutOfStock, Stock, findings_of, marked_line, simulate


@pytest.fixture(autouse=True)
def host(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "rates.txt").write_text("19")
    monkeypatch.setenv("SHOP_REGION", "north")
    monkeypatch.delenv("SHOP_FEE", raising=False)


def storing(read: Callable[[], object]) -> type[Stock]:
    """Return a state machine that stores what `read` returns."""

    class Stores(Stock):
        def note(self, item: str, change: int) -> None:
            self.extra["read"] = read()

    return Stores


def calling(action: Callable[[], object]) -> type[Stock]:
    """Return a correct state machine that calls `action` in a few of its commands."""

    class Calls(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            if entry.index % 100 == 10:
                action()
            return super().apply(entry)

    return Calls


READS: dict[str, tuple[Callable[[], object], str]] = {
    "gethostname": (lambda: socket.gethostname(), "the host name"),
    "imported by name": (lambda: gethostname(), "the host name"),
    "platform.node": (lambda: platform.node(), "the host name"),
    "platform.uname": (lambda: platform.uname().node, "the host name"),
    "os.uname": (lambda: os.uname()[1] if hasattr(os, "uname") else gethostname(), "the host name"),
    "Path.cwd": (lambda: str(pathlib.Path.cwd()), "the working directory"),
    "abspath": (lambda: os.path.abspath("uploads"), "the working directory"),
    "file": (lambda: pathlib.Path("rates.txt").read_text(), "the file rates.txt"),
    "set variable": (lambda: os.environ["SHOP_REGION"], "variable SHOP_REGION"),
    "unset variable": (lambda: int(os.getenv("SHOP_FEE", "1")), "variable SHOP_FEE"),
    "flag": (lambda: os.environ.get("SHOP_FEE") == "true", "variable SHOP_FEE"),
    "presence": (lambda: "SHOP_REGION" in os.environ, "variable SHOP_REGION"),
}


@pytest.mark.mostly_slow("unset variable")
@pytest.mark.parametrize("name", READS)
def test_a_state_that_depends_on_the_host_is_a_finding(name: str) -> None:
    read, source = READS[name]
    [finding] = findings_of(storing(read))
    assert not finding.is_note
    assert source in finding.text


@pytest.mark.slow
def test_a_rejection_that_depends_on_the_host_is_reported_with_the_line_of_the_read() -> None:
    class Limited(Stock):
        def note(self, item: str, change: int) -> None:
            if change > int(os.environ.get("SHOP_FEE", "100")):  # limit
                raise OutOfStock(item)

    [finding] = findings_of(Limited)
    assert marked_line(__file__, "limit") in finding.text


def choose_log_level() -> None:
    logging.Logger("shop").setLevel(os.environ.get("SHOP_FEE", "INFO"))  # an invented value raises


def stop_in_debug_mode() -> None:
    if os.environ.get("SHOP_FEE"):
        breakpoint()


@pytest.mark.slow
@pytest.mark.parametrize("action", [choose_log_level, stop_in_debug_mode, lambda: socket.gethostname()])
def test_a_read_without_an_effect_is_not_reported(action: Callable[[], object]) -> None:
    assert findings_of(calling(action)) == []


@pytest.mark.slow
def test_the_factory_is_not_called_again_unless_apply_reads_from_its_host() -> None:
    made: list[str] = []

    def factory() -> Stock:
        made.append(os.environ["SHOP_REGION"])
        return Stock()

    simulation = simulate(factory)
    made.clear()
    assert simulation._aioraft_findings_at_teardown() == []
    assert made == []


@pytest.mark.slow
def test_a_difference_that_remains_without_the_variation_gives_a_note(monkeypatch: pytest.MonkeyPatch) -> None:
    simulation = simulate(storing(lambda: os.getenv("SHOP_REGION")))
    monkeypatch.delenv("SHOP_REGION")  # as when the test's fixture has ended first
    [note] = simulation._aioraft_findings_at_teardown()
    assert note.is_note


@pytest.mark.slow
def test_a_durable_state_machine_is_not_replayed() -> None:
    class Durable(storing(lambda: socket.gethostname())):
        def durable_applied(self) -> None:
            return None

    with pytest.warns(aioraft.UsageWarning, match="folder=True"):
        [note] = findings_of(Durable)
    assert note.is_note
    assert "the host name" in note.text


@pytest.mark.slow
def test_the_replays_write_no_files(tmp_path: pathlib.Path) -> None:
    def audit() -> None:
        with open(os.environ.get("SHOP_FEE", "audit.txt"), "a") as file:
            file.write(os.getcwd())

    simulation = simulate(calling(audit))
    files = {path: path.read_text() for path in tmp_path.iterdir()}
    assert simulation._aioraft_findings_at_teardown() == []
    assert {path: path.read_text() for path in tmp_path.iterdir()} == files


@pytest.mark.slow
def test_threads_imports_logging_and_subprocesses_see_the_real_host(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "shop_settings.py").write_text("import os\nDIRECTORY = os.getcwd()")
    monkeypatch.syspath_prepend("")
    seen: list[str] = []

    def use_everything() -> None:
        if os.getcwd() == str(tmp_path):
            return  # only the variation is of interest
        thread = threading.Thread(target=lambda: seen.append(os.getcwd()))
        thread.start()
        thread.join()
        seen.append(importlib.import_module("shop_settings").DIRECTORY)
        del sys.modules["shop_settings"]
        seen.append(os.path.dirname(logging.FileHandler("shop.log", delay=True).baseFilename))
        seen.append(
            subprocess.check_output([sys.executable, "-Sc", "import os; print(os.getcwd())"], text=True).strip()
        )

    assert findings_of(calling(use_everything)) == []
    assert set(seen) == {str(tmp_path)}


@pytest.mark.slow
def test_the_real_functions_are_back_afterwards() -> None:
    def functions() -> list[object]:
        return [builtins.open, os.getcwd, socket.gethostname, gethostname, type(os.environ).__getitem__]

    before = functions()
    findings_of(storing(lambda: gethostname()))
    assert functions() == before


@pytest.mark.mostly_slow
@pytest.mark.parametrize("days", [0.01, 7, 3 * 365])
def test_a_deadline_that_is_compared_with_the_local_clock_is_found(days: float) -> None:
    class Expires(Stock):
        def apply(self, entry: aioraft.Entry) -> Any:
            return time.time() < entry.wall_time + days * 86_400

    with pytest.raises(SimulationError, match="apply is deterministic"):
        simulate(Expires)
