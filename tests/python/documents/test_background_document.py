"""docs/background.md: its program works."""

from __future__ import annotations

import pathlib
from typing import Any

import pytest
from aiohttp.test_utils import TestServer

from aioraft.testing import advance
from documents import blocks


@pytest.mark.asyncio
async def test_each_report_is_mailed(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    page: dict[str, Any] = {}
    [program] = blocks("docs/background.md", "python")
    exec(program, page)
    async with TestServer(page["app"]):
        await advance(page["node"], 60)
        assert capsys.readouterr().out == "mail to ada@example.org\n" * 2
