"""Each page that has files prints what it shows, when `lessons.py` follows it."""

from __future__ import annotations

import pathlib
import re
import shutil

import pytest

from tests.support.documents import DOCUMENTS, files
from tests.support.lessons import follow, steps

LESSONS = [document for document in DOCUMENTS if files(document)]
SLOW = ("docs/guide/fastapi.md", "docs/guide/django.md", "docs/guide/testing.md", "docs/operations/recovery.md")
"""These start many interpreters. test_workers_document.py and test_world_web.py have cheaper tests of the same."""


@pytest.mark.parametrize("document", LESSONS)
def test_every_file_is_run_or_imported(document: str) -> None:
    typed, code = "\n".join(command for command, _ in steps(document)), "".join(files(document).values())
    for name in files(document):
        module = name.removesuffix(".py")
        assert re.search(rf" {module}(\.py|:)", typed) or re.search(f'from {module} import|"{module}:', code), name


@pytest.mark.mostly_slow("README.md", "docs/guide/data.md")
@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("bash")), reason="the pages use a shell and curl")
@pytest.mark.parametrize(
    "document", [pytest.param(it, marks=[pytest.mark.nightly] if it in SLOW else []) for it in LESSONS]
)
def test_a_page_prints_what_it_shows(document: str, tmp_path: pathlib.Path) -> None:
    follow(document, tmp_path)
