"""Tests that run only on Windows: `make test-windows`."""

from __future__ import annotations

import ctypes
import pathlib
import sys

import pytest

if sys.platform == "win32":
    ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)  # children would inherit that Ctrl-C is ignored


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
