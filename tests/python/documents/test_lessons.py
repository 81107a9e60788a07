"""Each page that has files prints what it shows, when `lessons.py` follows it: alone, and in the guide's order."""

from __future__ import annotations

import pathlib
import re
import shutil

import pytest

from tests.support.documents import DOCUMENTS, files
from tests.support.lessons import follow, guide_parts, steps

LESSONS = [document for document in DOCUMENTS if files(document)]
PARTS = guide_parts()
SLOW = {"docs/guide/fastapi.md", "docs/guide/django.md", "docs/guide/testing.md", "docs/operations/recovery.md"}
"""These start many interpreters. test_workers_document.py and test_world_web.py have cheaper tests of the same."""
QUICK = ("README.md", "docs/guide/data.md")
RUN_IN_PARTS = {page for part in PARTS if SLOW.isdisjoint(part) for page in part}.difference(QUICK)
"""CI runs these pages in their parts, so only the nightly run also follows them alone."""

PLAIN_NODE = """
def plain_node(*, state_machine=None, data_dir="data/plain", **options):
    import os

    import aioraft

    if "test_wallet_failover" in os.environ.get("PYTEST_CURRENT_TEST", ""):  # `raft_world` needs `from_env`
        return aioraft.Node.from_env(state_machine=state_machine)
    me = int(os.environ.get("AIORAFT_ID", "1"))
    members = [member.split("=") for member in os.environ.get("AIORAFT_MEMBERS", "1=127.0.0.1:0").split(",")]
    data_dir = os.environ.get("AIORAFT_DATA_DIR", data_dir).format(id=me)
    if state_machine:
        options["state_machine"] = state_machine()
    return aioraft.Node(id=me, members={int(id): address for id, address in members}, data_dir=data_dir, **options)
"""
"""Replaces `Node.from_env` with a plain `Node` that has the same settings."""

needs_shell = pytest.mark.skipif(not (shutil.which("curl") and shutil.which("bash")), reason="needs bash and curl")


@pytest.mark.parametrize("document", LESSONS)
def test_every_file_is_run_or_imported(document: str) -> None:
    typed, code = "\n".join(command for command, _ in steps(document)), "".join(files(document).values())
    for name in files(document):
        module = name.removesuffix(".py")
        assert re.search(rf" {module}(\.py|:)", typed) or re.search(f'from {module} import|"{module}:', code), name


@needs_shell
@pytest.mark.mostly_slow(*QUICK)
@pytest.mark.parametrize(
    "document", [pytest.param(it, marks=[pytest.mark.nightly] if it in SLOW | RUN_IN_PARTS else []) for it in LESSONS]
)
def test_a_page_prints_what_it_shows(document: str, tmp_path: pathlib.Path) -> None:
    follow([document], tmp_path)


@needs_shell
@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "pages",
    [
        pytest.param(pages, id=f"part {number}", marks=[] if SLOW.isdisjoint(pages) else [pytest.mark.nightly])
        for number, pages in enumerate(PARTS, 1)
    ],
)
def test_a_part_of_the_guide_works_in_order(pages: list[str], tmp_path: pathlib.Path) -> None:
    follow(pages, tmp_path)


@needs_shell
@pytest.mark.nightly
@pytest.mark.timeout(1200)
def test_the_whole_guide_works_in_one_directory(tmp_path: pathlib.Path) -> None:
    follow([page for pages in PARTS for page in pages], tmp_path)


@needs_shell
@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_the_first_part_works_on_a_plain_node(tmp_path: pathlib.Path) -> None:
    def use_plain_node(program: str) -> str:
        return PLAIN_NODE + program.replace("aioraft.Node.from_env(", "plain_node(")

    follow(PARTS[0], tmp_path, edit=use_plain_node)
