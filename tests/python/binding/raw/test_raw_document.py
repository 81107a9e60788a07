"""docs/advanced/raw.md: its program runs, and its guide for users of rraft-py leaves no public name out."""

from __future__ import annotations

import fnmatch
import pathlib
import re
import subprocess
import sys

import pytest

from aioraft import raw
from tests import ROOT
from tests.support.documents import blocks

NAMES = pathlib.Path(__file__).with_name("rraft_names.txt")
"""The public names of rraft-py 0.2.27, as its stubs list them: those of each class, and those outside classes."""


def rows() -> list[list[str]]:
    """Return the first two cells of each row of the guide."""
    guide = (ROOT / "docs/advanced/raw.md").read_text().partition("## Migrating from rraft-py")[2]
    return [line.strip("|").split("|")[:2] for line in guide.splitlines() if line.startswith("| ")]


def spans(cell: str) -> list[str]:
    return re.findall(r"`([^`]+)`", cell)


def test_the_program(capsys: pytest.CaptureFixture[str]) -> None:
    (program,) = blocks("docs/advanced/raw.md", "python")
    exec(compile(program, "docs/advanced/raw.md", "exec", dont_inherit=True), {"__name__": __name__})
    assert capsys.readouterr().out == "[b'', b'hello']\n"


@pytest.mark.slow
def test_the_guide_has_every_name_of_rraft_py() -> None:
    known = [pattern for old, _ in rows() for pattern in spans(old)]
    names = []
    for line in NAMES.read_text().splitlines():
        kind, _, members = line.partition(": ")
        names += [kind, *(f"{kind}.{member}" for member in members.split())]
    assert len(names) > 1000
    missing = [name for name in names if not any(fnmatch.fnmatchcase(name, pattern) for pattern in known)]
    assert not missing
    unknown = [pattern for pattern in known[1:] if not fnmatch.filter(names, pattern) and pattern != "aioraft.raw"]
    assert not unknown


def test_the_new_names_in_the_guide_exist() -> None:
    for name in {name for _, new in rows() for name in spans(new)} - {"aioraft.raw"}:
        found: object = raw
        for part in name.split("."):
            found = getattr(found, part)


def test_the_names_that_the_guide_calls_unchanged_exist() -> None:
    """The guide says "the same names" for the names of rraft-py that have no row of their own: they must exist."""
    lines = (ROOT / "docs/advanced/raw.md").read_text().partition("## Migrating from rraft-py")[2].splitlines()
    rows_of_their_own = [line for line in lines if line.startswith("| ") and "the same names" not in line]
    others = [pattern for line in rows_of_their_own for pattern in spans(line.split("|")[1])]
    compared = 0
    for line in NAMES.read_text().splitlines():
        kind, _, members = line.partition(": ")
        for member in ("", *members.split()):
            if any(fnmatch.fnmatchcase(f"{kind}.{member}".strip("."), pattern) for pattern in others):
                continue
            known = getattr(raw, kind.removeprefix("InMemory"))
            there = {"", *dir(known), *getattr(known, "__dataclass_fields__", ())}
            attribute = re.sub(r"^[gs]et_", "", member)
            assert there & {member, attribute, f"{attribute}_"}, f"{kind}.{member}"
            compared += 1
    assert compared > 100


def example(name: str, *arguments: str) -> list[str]:
    command = [sys.executable, str(ROOT / "examples" / name), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_one_node_in_a_coroutine() -> None:
    assert example("raw_one_node.py") == ["one is entry 2", "two is entry 3", "three is entry 4"]


@pytest.mark.slow
def test_three_nodes_on_sqlite_resume_after_a_restart(tmp_path: pathlib.Path) -> None:
    for commands in (3, 6):
        printed = example("raw_sqlite.py", str(tmp_path))
        assert printed == [f"node {number} has applied {commands} commands" for number in (1, 2, 3)]
