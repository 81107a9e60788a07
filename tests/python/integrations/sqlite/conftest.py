"""Opens a `SQLiteStateMachine` without a node."""

import contextlib
import tempfile
from pathlib import Path

import pytest

from tests.support.databases import Statements


@pytest.fixture
def opened(tmp_path):
    with contextlib.ExitStack() as stack:

        def open_machine(kind=Statements, folder=None):
            machine = kind()
            machine.open_folder(folder or Path(tempfile.mkdtemp(prefix="a ?#%ö", dir=tmp_path)))
            stack.callback(machine.close_folder)
            return machine

        yield open_machine
