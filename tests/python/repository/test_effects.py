"""No entry changes its effect: long logs give the results, verdicts and digests that they gave on f1f607db."""

import pytest

from tests.formats import effects_archive

LOGS = effects_archive.read()


@pytest.mark.mostly_slow
@pytest.mark.parametrize("number", range(len(LOGS)))
@pytest.mark.parametrize(("build", "batch_size"), [(1, 1), (0, 50)])
def test_each_entry_has_the_effect_that_it_had(number, build, batch_size):
    entries, expected = LOGS[number]
    assert [*effects_archive.effects(entries, build, batch_size)] == expected
