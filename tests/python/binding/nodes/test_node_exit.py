"""Programs that interrupt a node, close it, or exit while it runs: every await ends, and so does the process."""

from __future__ import annotations

import pytest

from tests.support.exits import A_MOMENT_S, assert_it_ends
from tests.support.programs import node_programs
from tests.support.thorough import rounds

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("name", node_programs.PROGRAMS)
def test_a_program_ends(name: str) -> None:
    assert_it_ends(
        node_programs.__file__,
        name,
        runs=rounds(1, nightly=2),
        within_s=node_programs.CONFIG.close_timeout + A_MOMENT_S,
    )
