"""docs/groups.md: its program prints what the page says, and the names in its tables exist."""

from __future__ import annotations

import asyncio
import pathlib
import re
import subprocess
import sys

import pytest

import aioraft
from documents import ROOT, blocks
from processes import DEADLINE_S

(PROGRAM,) = blocks("docs/groups.md", "python")
TEXT = (ROOT / "docs/groups.md").read_text(encoding="utf-8")


@pytest.mark.asyncio
async def test_the_program(tmp_path: pathlib.Path) -> None:
    (said,) = re.findall(r"program prints `([^`]+)`", TEXT)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", PROGRAM, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    output, errors = await asyncio.wait_for(process.communicate(), DEADLINE_S)
    assert (process.returncode, output.decode()) == (0, f"{said}\n"), errors.decode()


def test_the_methods_in_the_tables_exist() -> None:
    named = re.findall(r"^\| (`.+?) \| ", TEXT, re.MULTILINE)
    methods = {
        method for cell in named for method in re.findall(r"`(?:ann\.|await carts\.)?([a-z_]+)(?:\(name\))?`", cell)
    }
    assert len(methods) > 15
    missing = {name for name in methods if not hasattr(aioraft.Group, name) and not hasattr(aioraft.Groups, name)}
    assert not missing
