"""docs/operations/scaling.md: its node has valid arguments."""

from __future__ import annotations

import pytest

import aioraft
from aioraft._binding._cluster._workers._settings_from_env import read_environment
from tests.support.documents import blocks


def test_the_node_can_be_made(monkeypatch: pytest.MonkeyPatch) -> None:
    (block,) = blocks("docs/operations/scaling.md", "ini")
    for line in block.splitlines():
        monkeypatch.setenv(*line.split("="))
    settings = read_environment({}).node or {}
    assert (settings["voters"], settings["bootstrap_expect"]) == (3, 3)
    assert "app-7" in repr(aioraft.Node(**settings, objects={}))
