"""docs/scaling.md: its node has valid arguments."""

from __future__ import annotations

from typing import Any

from documents import blocks


def test_the_node_can_be_made() -> None:
    (block,) = blocks("docs/scaling.md", "python")
    names: dict[str, Any] = {}
    exec(block, names)
    assert "app-7" in repr(names["node"])
