"""Rule E16, without a cluster: the histories of two nodes through any restarts, and the verdict about them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from aioraft._binding._replica._checks._apply_failures import History, Verdict, compare_histories

pytestmark = pytest.mark.unit


def history(raised, since=0):
    found = History(replaced_at=since, total_since=since, recent_since=since)
    for index in raised:
        found = found.with_raised(index)
    return found


def verdict(ours, theirs, index=1000, before=None, *, has_equal_digest=False, differing=()):
    return compare_histories(
        before or Verdict(), index, ours, theirs, has_equal_digest=has_equal_digest, differing=differing
    )


def test_the_first_entry_for_which_only_one_node_has_raised_is_named():
    assert verdict(history([5, 7, 9]), history([5])).describe() == "whether apply raised for entry 7"
    assert verdict(history([5]), history([5])).describe() is None


def test_only_entries_that_both_have_applied_count():
    assert verdict(history([5, 12]), history([12], since=10)).describe() is None
    assert verdict(history([5, 11, 12]), history([12], since=10)).describe() == "whether apply raised for entry 11"


def test_the_sums_find_an_entry_that_the_lists_no_longer_have():
    assert verdict(history(range(5, 100)), history(range(6, 100))).describe() is not None

    first = verdict(history([5]), history([], since=10), 20)
    assert verdict(history([5, *range(30, 99)]), history(range(30, 99), since=10), before=first).describe() is None
    second = verdict(history([5, *range(30, 99)]), history(range(31, 99), since=10), before=first)
    assert second.describe() == "where apply raised between entries 20 and 1000"


def test_a_difference_outlasts_a_crash_but_not_a_repair_or_an_equal_digest():
    ours, theirs = history([5]), history([])
    found = verdict(ours, theirs, 10)
    assert verdict(ours.resumed(3, 20), theirs, 30, found).describe() == found.describe()
    assert verdict(ours, history([], since=20), 30, found).describe() is None
    from_node_3 = history([], since=20)._replace(source=3)
    assert verdict(ours, from_node_3, 30, found, differing=[2, 3]).describe() == found.describe()
    equal = verdict(ours, theirs, 30, found, has_equal_digest=True)
    assert equal.describe() is verdict(ours, theirs, 40, equal).describe() is None


def test_an_entry_from_before_a_gap_is_still_compared():
    ours = history([5]).resumed(known_through=10, start=20)
    assert verdict(ours, history([5, 15])).describe() is None
    assert verdict(ours, history([15])).describe() == "whether apply raised for entry 5"


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["apply", "store", "restart", "replace", "compare"]), st.integers(0, 1), st.integers(0, 80)
    )
)


@pytest.mark.slow
@given(STEPS, st.integers(1, 5))
def test_nodes_that_raise_alike_never_differ(steps, every):
    def applied(found, after, through):
        for index in range(after + 1, through + 1):
            found = found.with_raised(index) if index % every == 0 else found
        return found

    index, nodes, stored, last = 0, [History(), History()], [(History(), 0)] * 2, Verdict()
    for step, node, count in steps:
        if step == "apply":
            nodes, index = [applied(it, index, index + count) for it in nodes], index + count
        elif step == "store":
            stored[node] = History.from_numbers(nodes[node].as_numbers()), index
        elif step == "restart":
            start = max(0, index - count)
            nodes[node] = applied(stored[node][0].resumed(stored[node][1], start), start, index)
        elif step == "replace":
            nodes[node] = history([], since=index)
        else:
            last = verdict(*nodes, index, last)
            assert last.describe() is None
