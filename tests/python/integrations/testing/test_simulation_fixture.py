"""The pytest plugin: raft_simulation, its seeds, and what a failing test's report holds."""

from __future__ import annotations

import shlex
import textwrap

import pytest

from tests.support.documents import blocks

PLAIN = (
    *("-p", "no:cacheprovider", "-W", "ignore::pytest.PytestDeprecationWarning"),
    *("-p", "no:hypothesispytest"),  # importing it takes longer than these tests
)
MACHINES = """
    import json
    import random
    import time

    import pytest

    import aioraft

    class Counter(aioraft.StateMachine[int]):
        count = 0

        def apply(self, entry):
            self.count += 1
            return self.count

    class Rare(Counter):
        def apply(self, entry):
            return random.random() < 0.01

    WORDS = "one two three four five six seven eight nine ten".split()

    def word(rng):
        return rng.choice(WORDS).encode()
"""


def run(pytester: pytest.Pytester, test: str, *options: str, has_fixed_seed: bool = True) -> pytest.RunResult:
    pytester.makepyfile(MACHINES + test)
    if has_fixed_seed and not any(it.startswith("--raft-seed") for it in options):
        options += ("--raft-seed=5",)
    options = (*options, *PLAIN)
    return pytester.runpytest_subprocess(*options)


PASSES = """
    def test_counter(raft_simulation):
        raft_simulation(3, Counter, command=word).run(seconds=5)
"""

FAILS = """
    def test_rare(raft_simulation):
        raft_simulation(3, Rare, command=word).run(seconds=300)
"""


@pytest.mark.slow
def test_a_test_passes_with_a_new_seed_each_time(pytester: pytest.Pytester) -> None:
    seeds = """
    def test_seed(raft_simulation, raft_seed):
        simulation = raft_simulation(3, Counter, command=word)
        assert simulation.seed == raft_seed
        print("seed", raft_seed)
"""
    outputs = [run(pytester, seeds, "-s", has_fixed_seed=False).stdout.str() for _ in range(2)]
    seed = [next(line for line in output.splitlines() if "seed " in line) for output in outputs]
    assert seed[0] != seed[1]


@pytest.mark.slow
def test_each_of_many_seeds_is_a_test_with_the_seed_in_its_id(pytester: pytest.Pytester) -> None:
    result = run(pytester, PASSES, "--raft-seeds", "3", "-v", "--raft-once")
    result.assert_outcomes(passed=3)
    result.stdout.fnmatch_lines([f"*::test_counter[[]seed-{seed}] PASSED*" for seed in (1, 2, 3)])


@pytest.mark.nightly
def test_many_seeds_begin_at_the_given_seed(pytester: pytest.Pytester) -> None:
    result = run(pytester, PASSES, "--raft-seeds", "2", "--raft-seed", "70", "-v", "--raft-once")
    result.assert_outcomes(passed=2)
    result.stdout.fnmatch_lines(["*seed-70] PASSED*", "*seed-71] PASSED*"])


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize(
    ("option", "text", "said"),
    [
        ("--raft-seeds", "0", "'0' is not a number of seeds, which must be a positive integer"),
        ("--raft-seeds", "many", "'many' is not a number of seeds"),
        ("--raft-seed", "x", "'x' is not a seed, which must be an integer from 0 to 2[*][*]64 - 1"),
        ("--raft-seed", str(1 << 64), "is not a seed"),
    ],
)
def test_an_invalid_seed_or_number_of_seeds_is_refused(
    pytester: pytest.Pytester, option: str, text: str, said: str
) -> None:
    result = run(pytester, PASSES, option, text)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines([f"*{said}*"])


@pytest.mark.nightly
def test_seeds_combine_with_other_parameters(pytester: pytest.Pytester) -> None:
    test = """
    @pytest.mark.parametrize("n", [2, 3])
    def test_counter(raft_simulation, n):
        raft_simulation(n, Counter, command=word).run(seconds=5)
"""
    run(pytester, test, "--raft-seeds", "2", "--raft-once").assert_outcomes(passed=4)


@pytest.mark.slow
def test_a_failure_reports_the_entry_and_a_seed_that_reproduces_it(pytester: pytest.Pytester) -> None:
    first = run(pytester, FAILS)
    first.assert_outcomes(failed=1)
    first.stdout.fnmatch_lines(
        [
            "*SimulationError: with seed * this does not hold: apply is deterministic*",
            "*First diverging entry: Entry(index=*, data=b'*",
            "*To run it again: pytest *::test_rare --raft-seed *",
            "*aioraft simulation*",
            "* node *: *",
            "*aioraft seed*",
        ]
    )
    command = next(line for line in first.stdout.str().splitlines() if line.startswith("pytest "))
    seed = command.rpartition(" ")[2]
    again = run(pytester, FAILS, "--raft-seed", seed)
    again.assert_outcomes(failed=1)

    def entry(result: pytest.RunResult) -> str:
        return next(line for line in result.stdout.str().splitlines() if "First diverging entry" in line)

    assert entry(first) == entry(again)


@pytest.mark.slow
def test_any_failure_reports_the_seed(pytester: pytest.Pytester) -> None:
    test = """
    def test_counter(raft_simulation):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        assert False
"""
    result = run(pytester, test, "--raft-seed", "42")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*aioraft seed*", "pytest *::test_counter --raft-seed 42"])


@pytest.mark.nightly
def test_the_command_that_repeats_a_failure_names_its_parameters(pytester: pytest.Pytester) -> None:
    test = """
    @pytest.mark.parametrize("n", [-1, 1])
    def test_counter(raft_simulation, n):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        assert n == 1
"""
    output = run(pytester, test, "--raft-seeds", "1", "--raft-once").stdout.str()
    (command,) = (line for line in output.splitlines() if line.startswith("pytest "))
    again = pytester.runpytest_subprocess(*shlex.split(command)[1:], *PLAIN)
    again.assert_outcomes(failed=1)


@pytest.mark.nightly
def test_the_command_that_repeats_a_failure_is_for_the_folder_where_pytest_was_started(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytester.makeini("[pytest]")
    monkeypatch.chdir(pytester.mkdir("inside"))
    (pytester.path / "inside" / "test_it.py").write_text(textwrap.dedent(MACHINES + FAILS))
    output = pytester.runpytest_subprocess(*PLAIN).stdout.str()
    (command,) = (line for line in output.splitlines() if line.startswith("pytest "))
    assert command.startswith("pytest test_it.py::test_rare --raft-seed ")


@pytest.mark.nightly
def test_a_rerun_of_a_test_starts_afresh(pytester: pytest.Pytester) -> None:
    # Run each test twice and report only the second run, as pytest-rerunfailures does after a failure.
    pytester.makeconftest("""
    from _pytest.runner import runtestprotocol

    def pytest_runtest_protocol(item, nextitem):
        for _ in range(2):
            item._initrequest()
            reports = runtestprotocol(item, nextitem=nextitem, log=False)
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        return True
""")
    test = """
    def test_hash(raft_simulation):
        class Hash(Counter):
            def apply(self, entry):
                return hash("word")

        raft_simulation(3, Hash, command=word).run(seconds=5)

    runs = []

    def test_flaky(raft_simulation):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        runs.append(1)
        assert len(runs) > 1
"""
    result = run(pytester, test)
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(["*this does not hold: apply is deterministic*"])


SHOWN = blocks("docs/guide/testing.md", "python") + blocks("docs/reference/testing.md", "python")


@pytest.mark.slow
@pytest.mark.parametrize("place", range(len(SHOWN)))
def test_the_document_shows_tests_that_pass(pytester: pytest.Pytester, place: int) -> None:
    shown = SHOWN[place].replace("seconds=600", "seconds=60")
    pytester.makepyfile(shown)
    pytester.runpytest_subprocess("--asyncio-mode=auto", "--raft-seed=5", *PLAIN).assert_outcomes(
        passed=shown.count("def test_")
    )


# Clusters

OPEN = """
    async def opens(raft_cluster, tmp_path):
        cluster = raft_cluster(3, Counter, data_dir=tmp_path)
        await cluster.__aenter__()
        assert await (await cluster.leader()).propose(b"") == 1
"""

THREADS_GONE = """
    def test_no_thread_is_left():
        import pathlib

        deadline = time.monotonic() + 20
        while left := [task for task in pathlib.Path("/proc/self/task").iterdir() if named(task).startswith("aioraft")]:
            assert time.monotonic() < deadline, list(map(named, left))
            time.sleep(0.01)

    def named(task):
        try:
            return (task / "comm").read_text()
        except OSError:
            return ""
"""


@pytest.mark.slow
def test_a_cluster_that_is_left_open_is_closed_with_its_loop(pytester: pytest.Pytester) -> None:
    test = OPEN.replace("async def opens", "@pytest.mark.asyncio\n    async def test_opens") + THREADS_GONE
    run(pytester, test, "--asyncio-mode=strict").assert_outcomes(passed=2)


@pytest.mark.slow
def test_a_cluster_that_is_left_open_is_closed_without_its_loop(pytester: pytest.Pytester) -> None:
    test = (
        OPEN
        + """
    def test_opens(raft_cluster, tmp_path):
        import asyncio

        asyncio.run(opens(raft_cluster, tmp_path))
"""
        + THREADS_GONE
    )
    run(pytester, test, "-p", "no:asyncio").assert_outcomes(passed=2)


@pytest.mark.slow
def test_a_failure_shows_what_the_nodes_have_logged(pytester: pytest.Pytester) -> None:
    test = """
    async def test_fails(raft_cluster):
        async with raft_cluster(3, Counter, seed=77) as cluster:
            await cluster.leader()
            assert False
"""
    for options in ((), ("-p", "no:logging"), ("--log-level=ERROR",)):
        result = run(pytester, test, "--asyncio-mode=auto", *options)
        result.assert_outcomes(failed=1)
        result.stdout.fnmatch_lines(["*aioraft seed*", "raft_cluster(..., seed=77)"])
        said = [line for line in result.stdout.lines if "INFO" in line and "node 2 started" in line]
        assert len(said) == 1, options
