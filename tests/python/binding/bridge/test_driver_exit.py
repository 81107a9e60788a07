"""Processes that exit without cleaning up a `DriverHandle` do not hang, crash or print errors.

`DriverHandle` is the Rust side of a node. Here it runs the echo driver, which answers proposals without Raft.
"""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.driver_help import DEADLINE
from tests.support.exits import A_MOMENT_S, assert_it_ends
from tests.support.programs import driver_programs
from tests.support.thorough import rounds

pytestmark = pytest.mark.processes


@pytest.mark.parametrize("name", driver_programs.PROGRAMS)
def test_a_program_ends(name: str) -> None:
    assert_it_ends(driver_programs.__file__, name, runs=rounds(1, nightly=7), within_s=A_MOMENT_S)


SECOND_INTERPRETER = """
import sys
try:
    import _interpreters as interpreters
except ImportError:
    import _xxsubinterpreters as interpreters
import aioraft
second = interpreters.create()
failed = interpreters.run_string(second, '''
try:
    import aioraft
except ImportError as error:
    assert "interpreter" in str(error), error
else:
    raise AssertionError("it was imported")
''')
interpreters.destroy(second)
sys.exit(0 if failed is None else str(failed))
"""


def test_a_second_interpreter_is_refused() -> None:
    ended = subprocess.run(
        [sys.executable, "-c", SECOND_INTERPRETER], capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    assert (ended.returncode, ended.stderr) == (0, "")
