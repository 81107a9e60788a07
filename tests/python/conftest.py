"""What holds for all tests: a marker for each folder, disks that fail, and signals as a terminal has them."""

from __future__ import annotations

import collections
import pathlib
import signal

import hypothesis
import pytest

from disks import Disks, build_shim, can_build_shim, preload
from thorough import NIGHTLY

HERE = pathlib.Path(__file__).parent
FOLDERS = {
    "unit": "no cluster: objects, arguments, and the extension module over an echo instead of Raft",
    "raw": "aioraft.raw, by the sections of the Raft paper",
    "simulation": "clusters in virtual time: aioraft.testing.Simulation",
    "cluster": "nodes in the test's own process",
    "tools": "the command aioraft, and the benches",
    "documents": "README, docs and examples, run as they are written",
    "processes": "nodes in processes of their own, which are killed, frozen and starved",
}
"""What each folder's tests touch, the cheapest first."""
MARKERS = {
    "nightly": "left out unless AIORAFT_NIGHTLY=1: another case of what a cheaper test shows, or the test of a measurement",
    "once_each(*names)": "of its parameters' combinations `make test` runs one for each value of these, and `make nightly` all",
}

# Before the tests are imported, which take their settings from it. What Hypothesis tries is the same at each `make test`,
# which so fails for what was changed only. `make nightly` tries something else each time, and prints how to have it again.
hypothesis.settings.register_profile("aioraft", derandomize=not NIGHTLY, deadline=None, print_blob=True)
hypothesis.settings.load_profile("aioraft")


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


def pytest_configure(config: pytest.Config) -> None:
    for marker, meaning in (FOLDERS | MARKERS).items():
        config.addinivalue_line("markers", f"{marker}: {meaning}")
    # A shell starts what it runs in the background with SIGINT ignored; the programs under test would inherit that, and
    # never see the Ctrl-C that they are tested with.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    cheapest_first = list(FOLDERS)
    costs = {}
    for item in items:
        if HERE in item.path.parents:
            folder = item.path.relative_to(HERE).parts[0]
            item.add_marker(folder)
            costs[item] = cheapest_first.index(folder)
    # The longest first: at the end, only short tests are left to share among the workers.
    items.sort(key=lambda item: -costs.get(item, 0))
    names_a_test = any("::" in argument for argument in config.args)
    if not NIGHTLY and not names_a_test:
        left_out = of_the_night(items)
        items[:] = [item for item in items if item not in left_out]
        config.hook.pytest_deselected(items=left_out)


def of_the_night(items: list[pytest.Item]) -> list[pytest.Item]:
    """Return the tests that `make nightly` runs and `make test` does not."""
    left_out = [item for item in items if item.get_closest_marker("nightly")]
    combinations = collections.defaultdict(list)
    for item in items:
        marker = item.get_closest_marker("once_each")
        if marker is not None and isinstance(item, pytest.Function):
            values = tuple(item.callspec.params[name] for name in marker.args)
            combinations[item.path, item.originalname].append((repr(values), item))
    for cases in combinations.values():
        of_value = collections.defaultdict(list)
        for value, item in cases:
            of_value[value].append(item)
        for turn, same in enumerate(of_value.values()):
            # Each value with another of the parameters beside it.
            chosen = same[turn % len(same)]
            left_out += [item for item in same if item is not chosen]
    return left_out
