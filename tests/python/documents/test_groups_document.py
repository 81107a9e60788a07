"""docs/advanced/groups.md: the names in its tables exist."""

from __future__ import annotations

import re

import aioraft
from tests.support.documents import text_of

TEXT = text_of("docs/advanced/groups.md")


def test_the_methods_in_the_tables_exist() -> None:
    named = re.findall(r"^\| (`.+?) \| ", TEXT, re.MULTILINE)
    methods = {
        method for cell in named for method in re.findall(r"`(?:ann\.|await carts\.)?([a-z_]+)(?:\(name\))?`", cell)
    }
    assert len(methods) > 15
    missing = {name for name in methods if not hasattr(aioraft.Group, name) and not hasattr(aioraft.Groups, name)}
    assert not missing
