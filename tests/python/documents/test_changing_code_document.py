"""docs/advanced/changing-code.md: its programs do what it says."""

from __future__ import annotations

from typing import Any

import pytest

import aioraft
from tests.support.documents import blocks

BANK, SCORE, _, LINES = blocks("docs/advanced/changing-code.md", "python")


def run(program: str) -> dict[str, Any]:
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(program, "docs/advanced/changing-code.md", "exec", dont_inherit=True), shown)
    return shown


def test_a_refused_deposit_stays_refused(capsys: pytest.CaptureFixture[str]) -> None:
    run(BANK)
    assert capsys.readouterr().out == blocks("docs/advanced/changing-code.md", "text")[0]


def test_the_checksum_is_that_of_a_restored_state() -> None:
    applied, restored = (kind() for kind in [run(LINES)["Lines"]] * 2)
    for index, line in enumerate((b"one ", b"two"), 1):
        applied.apply(aioraft.Entry(index, 1, line))
    restored.restore(applied.snapshot())
    assert applied.state_digest() == restored.state_digest() != 0


def test_both_versions_of_a_score() -> None:
    score = run(SCORE)["Score"]
    assert list(score().add.__self__._schema().commands["add"]) == [2, 1]
