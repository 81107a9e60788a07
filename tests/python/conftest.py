"""Setup for all tests: a marker for each folder, fixtures for failing disks, and a working SIGINT handler."""

from __future__ import annotations

import collections
import contextlib
import gc
import inspect
import os
import pathlib
import random
import signal
import sys
from collections.abc import Generator, Iterator

import hypothesis
import pytest

from tests.support.disks import Disks, build_shim, can_build_shim, preload
from tests.support.thorough import NIGHTLY
from tests.support.virtual_time import run_in_virtual_time
from tests.support.warm_starts import warm_starts
from tests.support.windows_skips import skip_on_windows

HERE = pathlib.Path(__file__).parent
FOLDERS = {
    "binding": "nodes, clients, workers, groups, state machines, locks and aioraft.raw, in a folder for each subject",
    "objects": "ready-made objects, own classes, transactions and stored types, in a folder for each subject",
    "integrations": "web frameworks, plug-ins, SQLite, aioraft.sync, aioraft.testing and the CLI, in a folder each",
    "contract": "what each call does, through every way to reach it",
    "simulation": "the seeded scenarios: whole applications under faults, in virtual time",
    "documents": "README, docs and examples, run as they are written",
    "repository": "the package as a whole, its archived formats, the benches and the scripts of .ci",
}
"""What each folder tests. Its name is a marker of its tests."""
EXPENSIVE_FOLDERS = ("documents", "repository", "integrations/cli", "contract")
"""The most expensive first."""

# This must run before the tests are imported, because they take their settings from the profile. In `make test`,
# Hypothesis always tries the same examples, so only a change of the code can cause a new failure. In `make nightly` it
# tries new examples, and prints how to reproduce a failure.
hypothesis.settings.register_profile("aioraft", derandomize=not NIGHTLY, deadline=None, print_blob=True)
hypothesis.settings.load_profile("aioraft")


@pytest.fixture(scope="session", autouse=True)
def quick_starts() -> Iterator[None]:
    """In `make nightly`, every program gets a new interpreter."""
    with contextlib.nullcontext() if NIGHTLY else warm_starts():
        yield


@pytest.fixture(scope="session", autouse=True)
def own_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """`aioraft` without `--node` uses the node that runs in the current folder. That must not be another test's."""
    with contextlib.chdir(tmp_path_factory.mktemp("current")):
        yield


@pytest.fixture(scope="session")
def shim(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    if not can_build_shim():
        pytest.skip("a disk that fails needs Linux and a C compiler")
    return build_shim(tmp_path_factory.mktemp("shim"))


@pytest.fixture
def disks(shim: pathlib.Path, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Disks:
    for name, value in preload(shim, tmp_path).items():
        monkeypatch.setenv(name, value)
    return Disks(tmp_path)


@pytest.fixture
def no_timed_checkpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes take no snapshot seconds after a change. With `close_timeout=0` they take none when they close either."""
    monkeypatch.setattr("aioraft._binding._replica._checks._restart_replay_check._CHECKPOINT_PAUSE_S", 3600.0)


def pytest_configure(config: pytest.Config) -> None:
    for marker, meaning in FOLDERS.items():
        config.addinivalue_line("markers", f"{marker}: {meaning}")
    if not NIGHTLY and config.option.raft_seed is None:
        config.option.raft_seed = 5
    # For `aioraft.UsageWarning` in the programs that tests start. Python reads this before it can import that class.
    of_others = "The configuration option", "It is recommended to use web."  # pytest-asyncio, aiohttp-session
    os.environ["PYTHONWARNINGS"] = ",".join(["error::UserWarning", *(f"default:{it}" for it in of_others)])
    # Each import of aiohttp reads the system's certificates twice, and no test needs them.
    os.environ["SSL_CERT_FILE"] = os.devnull
    # A shell starts background jobs with SIGINT ignored. The programs under test would inherit that, and miss the
    # Ctrl-C that tests send.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # Likewise `nohup` and SIGHUP. A handler, unlike SIG_IGN, is not inherited.
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    gc.disable()  # it would take a fifth of the time, and find little
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_runtest_setup(item: pytest.Item) -> None:
    if not NIGHTLY:
        random.seed(item.nodeid)
    if item.path.name == "test_world.py":
        gc.unfreeze()  # a world searches all objects for clocks, and that module keeps some
    else:
        # A collection of all that pytest has gathered can stop the event loop for longer than a lock's ttl.
        gc.collect()
        gc.freeze()
    if sys.platform == "win32":
        skip_on_windows(item)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    test, marked = inspect.unwrap(pyfuncitem.obj), pyfuncitem.get_closest_marker
    virtual = marked("virtual")
    if not virtual or marked("real_time") or not inspect.iscoroutinefunction(test):
        return None
    if NIGHTLY and not virtual.kwargs.get("always"):
        return None
    is_runnable_at_night = marked("asyncio") or not inspect.iscoroutinefunction(pyfuncitem.obj)
    assert is_runnable_at_night, "mark it `asyncio` too: `make nightly` runs it in real time"
    run_in_virtual_time(test, {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters})
    return True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if HERE in item.path.parents:
            item.add_marker(item.path.relative_to(HERE).parts[0])
    items.sort(key=place_in_the_run)
    names_a_test = any("::" in argument for argument in config.args)
    if not NIGHTLY and not names_a_test:
        deselected = nightly_only_tests(items)
        left_out = set(deselected)
        items[:] = [item for item in items if item not in left_out]
        config.hook.pytest_deselected(items=deselected)
    mark_slow_cases(items)


def place_in_the_run(item: pytest.Item) -> int:
    """Expensive tests come first, so that the workers have only short ones to share at the end."""
    if item.get_closest_marker("processes"):
        return -1
    if item.get_closest_marker("unit") or item.path.parent == HERE / "binding/raw":
        return len(EXPENSIVE_FOLDERS) + 1
    places = (place for place, folder in enumerate(EXPENSIVE_FOLDERS) if item.path.parent == HERE / folder)
    return next(places, len(EXPENSIVE_FOLDERS))


def mark_slow_cases(items: list[pytest.Item]) -> None:
    quick = {}
    for item in items:
        if marker := item.get_closest_marker("mostly_slow"):
            case = item.callspec.id
            if case not in quick.setdefault((item.path, item.originalname), marker.args or (case,)):
                item.add_marker("slow")


def nightly_only_tests(items: list[pytest.Item]) -> list[pytest.Item]:
    """Return the tests that `make nightly` runs and `make test` does not."""
    deselected = [item for item in items if item.get_closest_marker("nightly")]
    combinations = collections.defaultdict(list)
    for item in items:
        marker = item.get_closest_marker("once_each")
        if marker is not None and isinstance(item, pytest.Function):
            values = tuple(item.callspec.params[name] for name in marker.args)
            combinations[item.path, item.originalname].append((repr(values), item))
    for cases in combinations.values():
        items_by_value = collections.defaultdict(list)
        for value, item in cases:
            items_by_value[value].append(item)
        for turn, same in enumerate(items_by_value.values()):
            # Rotate, so that each value runs with a different combination of the other parameters.
            chosen = same[turn % len(same)]
            deselected += [item for item in same if item is not chosen]
    return deselected
