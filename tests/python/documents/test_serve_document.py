"""docs/advanced/serve.md: its commands and its program work, and three nodes run with its configuration file."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from aioraft._cli._server._settings import example, lists_members_or_seeds, read_settings
from tests.support.certificates import Authority
from tests.support.documents import blocks, commands
from tests.support.served import QUICK, Served, serving, three_served

DOCUMENT = "docs/advanced/serve.md"


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Served]]:
    with three_served(tmp_path_factory.mktemp("served")) as served:
        yield served


def here(text: str, served: list[Served]) -> str:
    """Replace the document's addresses with those of the test."""
    for one in served:
        text = text.replace(f"http://127.0.0.1:800{one.number}", one.url)
        text = text.replace(f"127.0.0.1:740{one.number}", one.address)
    return text


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed here")
def test_the_commands_are_answered(served: list[Served]) -> None:
    install, serve, *rest = commands(DOCUMENT)
    assert (install, serve) == ("pip install '.[cli]'", "aioraft serve --id 1")  # not run: `served` has the nodes
    assert rest.pop(-2) == "aioraft serve --config node.toml"  # tested below
    said: list[str] = []
    for line in rest:
        program, *arguments = shlex.split(here(line, served))
        begin = ["curl", "-sS", "--fail-with-body"] if program == "curl" else [sys.executable, "-m", program]
        done = subprocess.run([*begin, *arguments], capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, (line, done)
        said.append(done.stdout)
    _, blue, top, _, _, owner, page, _, *objects, file = said
    assert blue == "blue"
    assert "3 of 3 voters run" in top
    assert owner == '{"owner/import": "node-2"}'
    assert page == '["colour"]'
    *objects, job = objects
    assert [json.loads(one) for one in objects] == [1, 6, 6, None]
    assert json.loads(job)["item"] == "resize 1.jpg"
    assert file == example()


def test_the_program_uses_the_same_keys(served: list[Served], capsys: pytest.CaptureFixture[str]) -> None:
    [program] = blocks(DOCUMENT, "python")
    shown: dict[str, Any] = {"__name__": __name__}
    exec(compile(here(program, served), DOCUMENT, "exec", dont_inherit=True), shown)
    asyncio.run(shown["main"]())
    assert "'colour': 'green'" in capsys.readouterr().out


def test_the_transaction(served: list[Served]) -> None:
    [body] = blocks(DOCUMENT, "json")
    # The other tests share these nodes, and take the first job.
    body = body.replace('"ship order 7"', '"ship order 7", "priority": -1')
    for expected in ({"succeeded": True, "results": [None, None]}, {"succeeded": False, "results": ["paid"]}):
        with urllib.request.urlopen(f"{served[0].url}/transaction", body.encode(), timeout=60) as answer:
            assert json.load(answer) == expected


@pytest.mark.slow
def test_environment_variables_alone_configure_a_node() -> None:
    [variables] = blocks(DOCUMENT, "ini")
    environment = dict(line.split("=", 1) for line in variables.splitlines())
    assert lists_members_or_seeds(environment)
    settings = read_settings("", environment=environment)
    assert settings.node["members"][settings.node["id"]] == "node-1:7400"
    assert (settings.http.token, settings.objects) == ("<a long secret>", {"hits": "Counter"})


@pytest.mark.slow
def test_three_nodes_run_with_the_file(tmp_path: pathlib.Path) -> None:
    [file] = blocks(DOCUMENT, "toml")
    text = re.sub(r"10\.0\.0\.(\d):7400", r"127.0.0.1:740\1", file).replace("/var/lib/aioraft", "data-{id}")
    authority = Authority(tmp_path)
    with serving(tmp_path, f'{text}\n[http]\nlisten = "127.0.0.1:800{{id}}"\n{QUICK}') as served:
        for one in served:
            authority.tls(f"node-{one.number}")
            one.start()
        for one in served:
            one.wait_answer()
