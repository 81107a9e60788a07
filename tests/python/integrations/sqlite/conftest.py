"""Opens a `SQLiteStateMachine` without a node."""

import contextlib
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.databases import Statements

NEEDS_ESCAPING = "a #%ö" if sys.platform == "win32" else "a ?#%ö"
"""A file name that must be escaped in SQLite's URIs. Windows allows no question mark in a name."""


@pytest.fixture
def opened(tmp_path):
    with contextlib.ExitStack() as stack:

        def open_machine(kind=Statements, folder=None):
            machine = kind()
            machine.open_folder(folder or Path(tempfile.mkdtemp(prefix=NEEDS_ESCAPING, dir=tmp_path)))
            stack.callback(machine.close_folder)
            return machine

        yield open_machine
