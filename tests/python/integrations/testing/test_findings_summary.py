"""The findings of the fixtures in pytest's summary, and the setting `raft_strict`."""

import pytest

CONFTEST = """
    from unittest import mock

    import pytest

    from aioraft.testing import Simulation
    from aioraft.testing._findings import Finding

    @pytest.fixture
    def report(raft_simulation):
        def report(text, **kinds):
            with mock.patch.object(Simulation, "_aioraft_findings_at_teardown", return_value=[Finding(text, **kinds)]):
                raft_simulation(3, objects={}, command=[b""])

        return report
"""


@pytest.fixture
def run(pytester):
    """Return a function that runs the tests in a source text, which have the fixture `report`."""

    def run(source, *arguments):
        pytester.makeconftest(CONFTEST)
        pytester.makepyfile(test_shop=source)
        return pytester.runpytest_inprocess("-p", "no:asyncio", "-p", "no:cacheprovider", "-W", "error", *arguments)

    return run


def test_an_uncertain_finding_is_listed_and_fails_nothing(run):
    result = run("def test_one(report): report('stock is lost')")
    result.assert_outcomes(passed=1, warnings=0)
    result.stdout.fnmatch_lines(
        ["*= aioraft findings =*", "test_shop.py::test_one", "  stock is lost", "*raft_strict*"]
    )


def test_raft_strict_fails_a_test_for_a_finding_but_not_for_a_note(run):
    source = """
        def test_bug(report): report("stock is lost")
        def test_note(report): report("too large", is_note=True)
    """
    result = run(source, "-o", "raft_strict=true")
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["*ERROR at teardown of test_bug*", "E * stock is lost"])


def test_a_proven_finding_fails_its_test_by_default(run):
    result = run("def test_one(report): report('stock is lost', is_proven=True)")
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["E * stock is lost", "E *check_replicas=False*"])


def test_a_test_that_did_not_pass_has_no_findings(run):
    source = """
        import pytest

        @pytest.mark.parametrize("end", [pytest.fail, pytest.skip, pytest.xfail])
        def test_one(report, end):
            report("stock is lost")
            end("early")
    """
    result = run(source, "-o", "raft_strict=true")
    result.assert_outcomes(failed=1, skipped=1, xfailed=1)
    result.stdout.no_fnmatch_line("*aioraft findings*")


@pytest.mark.slow
def test_the_same_note_from_several_workers_is_listed_once(run):
    source = """
        import pytest

        @pytest.mark.parametrize("number", range(4))
        def test_one(report, number): report("too large", is_note=True)
    """
    result = run(source, "-n", "2")
    result.stdout.fnmatch_lines(["test_shop.py::test_one[[]0[]] and 3 more tests", "  note: too large"])
    assert result.stdout.str().count("too large") == 1
