"""The pytest plugin: raft_simulation, its seeds, its second process, and what a failing test's report holds."""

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


# The second process, in which the plugin repeats a test with another hash seed and time zone


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("result", ['" ".join(set(WORDS))', 'hash("word")', "os.getpid()", "time.tzname[0]"])
def test_results_that_depend_on_the_process_are_found_by_a_second_process(
    pytester: pytest.Pytester, result: str
) -> None:
    test = f"""
    import os

    def test_words(raft_simulation):
        class Words(Counter):  # not importable
            def apply(self, entry):
                return {result}

        raft_simulation(3, Words, command=word).run(seconds=5)
"""
    outcome = run(pytester, test)
    outcome.assert_outcomes(failed=1)
    outcome.stdout.fnmatch_lines(
        [
            "*with seed * this does not hold: apply is deterministic*",
            "*First diverging entry*",
            "*another PYTHONHASHSEED and time zone*",
        ]
    )
    run(pytester, test, "--raft-once").assert_outcomes(passed=1)


@pytest.mark.nightly
def test_a_state_that_agrees_in_one_process_only_is_found(pytester: pytest.Pytester) -> None:
    test = """
    class Joined(aioraft.StateMachine):
        text = ""

        def apply(self, entry):
            self.text = " ".join(set(WORDS))

        def snapshot(self):
            return self.text.encode()

        def restore(self, data):
            self.text = data.decode()

    def test_joined(raft_simulation):
        raft_simulation(3, Joined, command=word).run(seconds=5)
"""
    outcome = run(pytester, test)
    outcome.assert_outcomes(failed=1)
    outcome.stdout.fnmatch_lines(["*this does not hold: replicas agree on the state*"])


@pytest.mark.nightly
def test_commands_that_the_seed_does_not_decide_are_found(pytester: pytest.Pytester) -> None:
    test = """
    def test_counter(raft_simulation):
        raft_simulation(3, Counter, command=[word.encode() for word in set(WORDS)]).run(seconds=5)
"""
    outcome = run(pytester, test)
    outcome.assert_outcomes(failed=1)
    outcome.stdout.fnmatch_lines(["*this does not hold: the seed decides what the test does*"])


@pytest.mark.nightly
def test_a_failure_in_the_second_process_shows_its_output(pytester: pytest.Pytester) -> None:
    test = """
    import os

    def test_counter(raft_simulation):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        assert "AIORAFT_SIMULATION_LIVES" not in os.environ, "only here"
"""
    outcome = run(pytester, test)
    outcome.assert_outcomes(failed=1)
    outcome.stdout.fnmatch_lines(["*the test passes in another process*", "*only here*"])


@pytest.mark.nightly
def test_a_test_that_the_second_process_skips_passes_with_a_warning(pytester: pytest.Pytester) -> None:
    pytester.makeconftest("def pytest_addoption(parser): parser.addoption('--runslow', action='store_true')")
    test = """
    def test_counter(raft_simulation, pytestconfig):
        if not pytestconfig.option.runslow:
            pytest.skip("slow")
        raft_simulation(3, Counter, command=word).run(seconds=5)
    """
    result = run(pytester, test, "--runslow", "-Wdefault::UserWarning")
    result.assert_outcomes(passed=1, warnings=1)
    result.stdout.fnmatch_lines("*the second process skipped this test*")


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


@pytest.mark.nightly
def test_the_second_process_has_the_mode_of_asyncio_tests(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\naddopts = --asyncio-mode=auto")
    test = """
    async def test_counter(raft_simulation):
        raft_simulation(3, Counter, command=word).run(seconds=5)
"""
    run(pytester, test).assert_outcomes(passed=1)


@pytest.mark.nightly
def test_many_seeds_share_a_single_second_process(pytester: pytest.Pytester) -> None:
    test = """
    import os, pathlib

    def test_counter(raft_simulation):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        if "AIORAFT_SIMULATION_LIVES" in os.environ:
            with pathlib.Path("processes").open("a") as file:
                file.write(os.environ["PYTHONHASHSEED"])
"""
    run(pytester, test, "--raft-seeds", "4").assert_outcomes(passed=4)
    assert (pytester.path / "processes").read_text() in ("1", "2")


@pytest.mark.slow
def test_a_failure_that_is_expected_needs_no_second_process(pytester: pytest.Pytester) -> None:
    test = """
    def test_rare(raft_simulation):
        with pytest.raises(aioraft.testing.SimulationError):
            raft_simulation(3, Rare, command=word).run(seconds=300)
"""
    run(pytester, "    import aioraft.testing\n" + test).assert_outcomes(passed=1)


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


@pytest.mark.slow
def test_the_second_process_leaves_the_files_of_the_first_alone(pytester: pytest.Pytester, monkeypatch) -> None:
    test = """
    import logging
    import os

    def test_first():
        logging.getLogger("shop").warning("from the first test")

    def test_counter(raft_simulation, tmp_path, request):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        if "AIORAFT_SIMULATION_LIVES" in os.environ:
            assert not request.config.option.xmlpath
            assert "COVERAGE_PROCESS_START" not in os.environ
            assert not tmp_path.is_relative_to(os.environ["PYTEST_DEBUG_TEMPROOT"])
            assert not request.config.pluginmanager.has_plugin("lfplugin")
    """
    monkeypatch.setenv("COVERAGE_PROCESS_START", "")
    pytester.makeini("[pytest]\nlog_file = tests.log")
    pytester.makeconftest("def pytest_configure(config):\n    config.option.xmlpath = 'report.xml'")
    run(pytester, test).assert_outcomes(passed=2)
    assert "from the first test" in (pytester.path / "tests.log").read_text()


@pytest.mark.slow
def test_a_failure_beside_the_test_function_counts_as_nondeterminism_only_if_this_process_has_none(
    pytester: pytest.Pytester,
) -> None:
    test = """
    import os

    @pytest.fixture
    def broken():
        yield
        raise RuntimeError("in both")

    def test_subtest(raft_simulation, subtests):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        with subtests.test():
            assert not "in both"

    def test_teardown(raft_simulation, broken):
        raft_simulation(3, Counter, command=word).run(seconds=5)

    def test_only_there(raft_simulation, subtests):
        raft_simulation(3, Counter, command=word).run(seconds=5)
        with subtests.test():
            assert "AIORAFT_SIMULATION_LIVES" not in os.environ
    """
    result = run(pytester, test, "-rN")
    assert result.stdout.str().count("It passed in this process") == 1
    result.stdout.fnmatch_lines(["*ERROR at teardown of test_only_there*", "*the test passes in another process*"])
