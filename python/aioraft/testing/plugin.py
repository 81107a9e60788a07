"""The pytest plugin: the fixtures `raft_cluster`, `raft_simulation` and `raft_world`. It is loaded automatically.

```python
@pytest.mark.asyncio
async def test_stock(raft_cluster):
    async with raft_cluster(3, Stock) as cluster:
        assert await cluster.nodes[0].propose(b'["bolt", 5]') == 5


def test_stock_for_ten_minutes(raft_simulation):
    raft_simulation(3, Stock, command=lambda rng: b'["bolt", %d]' % rng.randrange(9)).run(seconds=600)
```

It works with every plugin for asyncio tests, and with pytest-asyncio in strict and in auto mode.

| option | |
|---|---|
| `--raft-seeds N` | runs each test that uses `raft_simulation` or `raft_world` with the seeds 1 to N |
| `--raft-seed SEED` | runs them with this seed, or with N seeds starting from it; the default is a random seed |
| `--raft-once` | does not replay the logs of `raft_simulation` in a second process |

A proven replication bug fails its test. `raft_cluster` and `raft_simulation` list likely ones in pytest's summary. With
`raft_strict = true` in pytest's configuration, those fail their tests too, at the fixture's teardown.
"""

from __future__ import annotations

import argparse
import contextlib
import logging
import os
import random
import shlex
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar
from weakref import WeakKeyDictionary

import pytest

from .._test_run import run_directory, stop_exporting
from ._findings import describe_proofs
from ._summary import attach_findings, summary_lines

if TYPE_CHECKING:
    from .._binding._config import Config
    from .._binding._state_machine import StateMachine
    from ._cluster import Cluster
    from ._findings import Finding
    from ._simulation import Command, Simulation
    from ._state_factory import GivenGroups, GivenObjects
    from ._world import World
    from ._world._application import App
    from ._world._machines import Main

__all__ = ["RaftCluster", "RaftSimulation", "RaftWorld", "raft_cluster", "raft_seed", "raft_simulation", "raft_world"]

if TYPE_CHECKING:
    import typing_extensions

    R = typing_extensions.TypeVar("R", default=Any)  # for nodes without a state machine
else:
    R = TypeVar("R")

LOG_RECORDS_MAX: Final = 2000


class RaftCluster(Protocol):
    """The type of the fixture `raft_cluster`: called like `Cluster`."""

    def __call__(
        self,
        n: int,
        factory: Callable[[], StateMachine[R]] | None = None,
        *,
        objects: GivenObjects | None = None,
        groups: GivenGroups | None = None,
        config: Config | None = None,
        data_dir: str | os.PathLike[str] | None = None,
        seed: int | None = None,
        check_replicas: bool = True,
    ) -> Cluster[R]:
        """Create a cluster, to be opened with `async with`."""
        ...


class RaftSimulation(Protocol):
    """The type of the fixture `raft_simulation`: called like `Simulation`, without a seed."""

    def __call__(
        self,
        n: int,
        factory: Callable[[], StateMachine[R]] | None = None,
        *,
        objects: GivenObjects | None = None,
        command: Command | Sequence[bytes],
        query: Command | Sequence[bytes] | None = None,
    ) -> Simulation[R]:
        """Create a simulation with the test's seed, to be `run`."""
        ...


class RaftWorld(Protocol):
    """The type of the fixture `raft_world`: called like `World`, without a seed."""

    def __call__(
        self,
        *,
        main: Main | None = None,
        app: App | None = None,
        processes: int = 3,
        workers: int = 1,
        clients: int = 0,
        spares: int = 0,
        environment: Mapping[str, str] | None = None,
        restarts_after: Collection[type[BaseException]] = (),
    ) -> World:
        """Create a world with the test's seed, to be `run`."""
        ...


class FixtureUsage:
    """The clusters and logs that a test has created through the fixtures, kept for its report."""

    def __init__(self) -> None:
        self.seed: int | None = None
        self.clusters: list[Cluster[Any]] = []
        self.logs: NodeLogs | None = None
        self.has_passed = False
        self.has_failed = False
        """Whether any report of the test is a failure, including that of a subtest."""
        self.findings: list[Finding] = []


class NodeLogs(logging.Handler):
    """The newest records of the logger `aioraft`, from INFO up."""

    def __init__(self) -> None:
        super().__init__(logging.INFO)
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)-7s %(name)s: %(message)s"))
        self._records: deque[logging.LogRecord] = deque(maxlen=LOG_RECORDS_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        """Keep the record."""
        self._records.append(record)

    @contextlib.contextmanager
    def capturing(self) -> Generator[None, None, None]:
        """Capture the records logged inside the `with` block."""
        logger = logging.getLogger("aioraft")
        level = logger.level
        if logger.getEffectiveLevel() > logging.INFO:
            logger.setLevel(logging.INFO)
        logger.addHandler(self)
        try:
            yield
        finally:
            logger.removeHandler(self)
            logger.setLevel(level)

    def text(self) -> str:
        """Return the records, one per line."""
        return "\n".join(map(self.format, self._records))


# pytest loads this module in every project that has aioraft installed. So it uses nothing that an old pytest or pluggy
# lacks, such as stashes and new-style wrappers, and imports the rest of aioraft only for the tests that use it.
USAGE_BY_TEST: Final[WeakKeyDictionary[pytest.Item, FixtureUsage]] = WeakKeyDictionary()
SESSIONS: Final[set[pytest.Config]] = set()
"""The sessions in progress. A test can run another one in its process."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Called by pytest."""
    group = parser.getgroup("aioraft", "tests with raft_simulation or raft_world")
    group.addoption("--raft-seeds", type=_positive, metavar="N", help="run them with N seeds: 1 to N")
    group.addoption(
        "--raft-seed", type=_seed, metavar="SEED", help="run them with this seed, or with N seeds starting from it"
    )
    group.addoption(
        "--raft-once",
        action="store_true",
        help="do not replay a simulation's logs in a second process with different string hashes",
    )
    parser.addini(
        "raft_strict",
        type="bool",
        default=False,
        help="fail a test for each likely bug that raft_cluster or raft_simulation finds, not only for proven ones",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Called by pytest."""
    SESSIONS.add(config)
    run_directory()  # aioraft may have been imported before pytest


def pytest_unconfigure(config: pytest.Config) -> None:
    """Called by pytest at the end of a session."""
    SESSIONS.discard(config)
    if not SESSIONS:
        stop_exporting()


def _positive(text: str) -> int:
    if not text.isascii() or not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seeds, which must be a positive integer")
    return int(text)


def _seed(text: str) -> int:
    if not text.isascii() or not text.isdigit() or int(text) >= 1 << 64:
        raise argparse.ArgumentTypeError(f"{text!r} is not a seed, which must be an integer from 0 to 2**64 - 1")
    return int(text)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Called by pytest: generate one test per seed."""
    count = metafunc.config.getoption("raft_seeds")
    if count is not None and "raft_seed" in metafunc.fixturenames:
        first = _first_seed(metafunc.config)
        seeds = range(first, first + count)
        metafunc.parametrize("raft_seed", seeds, indirect=True, ids=[f"seed-{seed}" for seed in seeds])


def _first_seed(config: pytest.Config) -> int:
    """Return where the seeds of `--raft-seeds` begin."""
    given = config.getoption("raft_seed")
    return 1 if given is None else int(given)


def _repeat_command(item: pytest.Item, seed: int | str) -> str:
    """Return the command that runs a test with a seed."""
    path = getattr(item, "path", None) or item.reportinfo()[0]  # pytest 6 has no such attribute
    name = f"{os.path.relpath(path, item.config.invocation_params.dir)}::{item.nodeid.partition('::')[2]}"
    options = f"--raft-seed {seed}"
    params = getattr(getattr(item, "callspec", None), "params", {})
    if "raft_seed" in params:
        name = name.replace(f"seed-{params['raft_seed']}", f"seed-{seed}")
        options += " --raft-seeds 1"
    return f"pytest {shlex.quote(name)} {options}"


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Called by pytest before a test, and again if a plugin repeats the test."""
    USAGE_BY_TEST.pop(item, None)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    """Called by pytest: add the findings to a report, and to a failure the reproduction command and the logs."""
    outcome = yield
    usage = USAGE_BY_TEST.get(item)
    if usage is None or outcome.excinfo is not None:
        return
    report: pytest.TestReport = outcome.get_result()
    if call.when == "call":
        usage.has_passed = report.passed and not usage.has_failed
    if call.when == "teardown" and usage.findings:
        attach_findings(report, usage.findings)
    if report.failed:
        usage.has_failed = True
        _add_report_sections(item, usage, call, report)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Called by pytest: list the findings of all tests."""
    reports = [report for category in terminalreporter.stats.values() for report in category]
    lines = summary_lines(reports, is_strict=config.getini("raft_strict"))
    if lines:
        terminalreporter.section("aioraft findings", yellow=True)
        for line in lines:
            terminalreporter.line(line)


def _add_report_sections(
    item: pytest.Item, usage: FixtureUsage, call: pytest.CallInfo[None], report: pytest.TestReport
) -> None:
    from ._simulation import SimulationError

    error = None if call.excinfo is None else call.excinfo.value
    if isinstance(error, SimulationError) and error.transcript:
        report.sections.append(("aioraft simulation, virtual seconds", "\n".join(error.transcript)))
    if usage.seed is not None:
        seed = error.seed if isinstance(error, SimulationError) else usage.seed
        report.sections.append(("aioraft seed", _repeat_command(item, seed)))
    for cluster in usage.clusters:
        report.sections.append(("aioraft seed", f"raft_cluster(..., seed={cluster.seed})"))
    if usage.logs is not None and not _shows_logs(item) and (text := usage.logs.text()):
        report.sections.append(("aioraft node logs", text))


def _shows_logs(item: pytest.Item) -> bool:
    """Whether pytest itself shows all that is logged."""
    plugin = item.config.pluginmanager.get_plugin("logging-plugin")
    return plugin is not None and getattr(plugin, "log_level", None) is None


def _usage_of(request: pytest.FixtureRequest) -> FixtureUsage:
    node: pytest.Item = request.node
    return USAGE_BY_TEST.setdefault(node, FixtureUsage())


def _run_teardown_checks(request: pytest.FixtureRequest, checks: Iterable[Callable[[], list[Finding]]]) -> None:
    """Run a fixture's checks. Fail the test for proven bugs, and keep the other findings for the summary."""
    __tracebackhide__ = True
    usage = _usage_of(request)
    if not usage.has_passed:  # it leaves misleading evidence, such as a simulation that was never run
        return
    findings = [finding for check in checks for finding in check()]
    usage.findings += [finding for finding in findings if not finding.is_proven]
    if proofs := dict.fromkeys(finding.text for finding in findings if finding.is_proven):
        _fail_with(describe_proofs(proofs))
    likely_bugs = dict.fromkeys(finding.text for finding in findings if not finding.is_note)
    if likely_bugs and request.config.getini("raft_strict"):
        _fail_with("\n".join([*likely_bugs, "(This fails the test because raft_strict is set.)"]))


def _fail_with(findings: str) -> None:
    # pytest shows the source of the innermost visible frame, so this function is short.
    raise AssertionError(findings)


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest) -> Iterator[RaftCluster]:
    """Create clusters of real nodes, each opened by the test: `async with raft_cluster(3, Stock) as cluster:`.

    Clusters that a test leaves open are closed at its end. If the test fails, its report includes the nodes' logs.

    If it passes, the fixture compares the replicas' results and saved states, and tries snapshots on new instances from
    the test's factory. A proven bug fails the test at the teardown, and a likely one goes into pytest's summary.
    """
    __tracebackhide__ = True
    from ._cluster import Cluster

    usage = _usage_of(request)
    usage.logs = NodeLogs()
    checks: list[Callable[[], list[Finding]]] = []

    def make(*args: Any, **settings: Any) -> Cluster[Any]:
        cluster: Cluster[Any] = Cluster(*args, **settings)
        usage.clusters.append(cluster)
        checks.append(cluster._aioraft_defer_findings())
        return cluster

    with usage.logs.capturing():
        yield make
        for cluster in usage.clusters:
            cluster._close_from_outside()
    _run_teardown_checks(request, checks)


@pytest.fixture
def raft_seed(request: pytest.FixtureRequest) -> int:
    """The seed of a test's simulations: taken from `--raft-seed` or `--raft-seeds`, or a new one each time."""
    given = getattr(request, "param", request.config.getoption("raft_seed"))
    return random.SystemRandom().getrandbits(32) if given is None else int(given)


@pytest.fixture
def raft_simulation(request: pytest.FixtureRequest, raft_seed: int) -> Iterator[RaftSimulation]:
    """Create simulated clusters: `raft_simulation(3, Stock, command=...).run(seconds=600)`.

    `run` also replays the logs in a process with different string hashes and a different time zone, which must produce
    the same results. With `--raft-seeds` this is done only for the first seed.
    """
    from ._simulation import Simulation

    _usage_of(request).seed = raft_seed
    is_first_seed = request.config.getoption("raft_seeds") is None or raft_seed == _first_seed(request.config)
    checks: list[Callable[[], list[Finding]]] = []

    def make(*args: Any, **settings: Any) -> Simulation[Any]:
        simulation: Simulation[Any] = Simulation(raft_seed, *args, **settings)
        simulation._repeat_template = _repeat_command(request.node, "SEED")
        simulation._aioraft_uses_second_process = is_first_seed and not request.config.getoption("raft_once")
        checks.append(simulation._aioraft_findings_at_teardown)
        return simulation

    yield make
    _run_teardown_checks(request, checks)


@pytest.fixture
def raft_world(request: pytest.FixtureRequest, raft_seed: int) -> RaftWorld:
    """Run an application with fault injection: `raft_world(processes=3, main=shop).run(seconds=600, check=...)`."""
    from ._world import World

    _usage_of(request).seed = raft_seed

    def make(**settings: Any) -> World:
        world = World(raft_seed, **settings)
        world._repeat_command = _repeat_command(request.node, raft_seed)
        return world

    return make
