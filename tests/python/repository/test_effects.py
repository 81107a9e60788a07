"""No entry changes its effect: long logs give the results, verdicts and digests that they gave on f1f607db."""

import pytest

import effects_archive
from aioraft.objects._replica import _dispatcher

LOGS = effects_archive.read()


@pytest.mark.parametrize("number", range(len(LOGS)))
@pytest.mark.parametrize(("build", "batch_size", "has_shortcuts"), [(1, 1, True), (0, 50, True), (1, 50, False)])
def test_each_entry_has_the_effect_that_it_had(number, build, batch_size, has_shortcuts, monkeypatch):
    if not has_shortcuts:
        monkeypatch.setattr(_dispatcher, "shortcut_for", lambda *_: None)
    entries, expected = LOGS[number]
    assert [*effects_archive.effects(entries, build, batch_size)] == expected
