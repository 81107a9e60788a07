"""A node's log records reach Python's `logging`, including those of raft-rs."""

from __future__ import annotations

import json
import logging
import pathlib
import re
import subprocess
import sys

import pytest

import aioraft
from aioraft.testing import Cluster
from tests import ROOT
from tests.support.documents import blocks, text_of
from tests.support.machines import Adder


@pytest.mark.asyncio
async def test_records_of_driver_and_raft_have_fields(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, logger="aioraft")
    async with Cluster(1, Adder) as cluster:
        await cluster.leader()
    fields = {record.name: vars(record).get("aioraft") for record in caplog.records}
    driver = [record for record in caplog.records if record.name.startswith("aioraft.driver")]
    raft = [record for record in caplog.records if record.name.startswith("aioraft.raft")]
    assert any(vars(record)["aioraft"].get("boot") == 1 for record in driver), fields
    assert any("became leader" in record.getMessage() and vars(record)["aioraft"] for record in raft), fields


@pytest.mark.asyncio
@pytest.mark.parametrize("name", ["aioraft.client", "aioraft.driver", "aioraft.raft"])
async def test_one_logger_can_have_a_lower_level_than_the_others(caplog: pytest.LogCaptureFixture, name: str) -> None:
    caplog.set_level(logging.WARNING, logger="aioraft")
    caplog.set_level(logging.DEBUG, logger=name)
    async with Cluster(1, Adder) as cluster, cluster.connect() as client:
        await client.propose(b"1")
    assert {record.name for record in caplog.records if record.levelno < logging.WARNING} == {name}


class Broken(Adder):
    def apply(self, entry: aioraft.Entry) -> int:
        raise OSError("the application's own disk")


@pytest.mark.asyncio
async def test_a_fatal_error_is_logged_once_with_its_cause(caplog: pytest.LogCaptureFixture) -> None:
    async with Cluster(1, Broken) as cluster:
        with pytest.raises(aioraft.FatalError):
            await cluster.nodes[0].propose(b"1")
    said = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert len(said) == 1, said
    assert said[0].name == "aioraft.node"
    assert said[0].exc_info
    assert isinstance(said[0].exc_info[1], OSError)


TERMINAL, JSON = blocks("docs/operations/monitoring.md#logging", "python")


def run_documented(program: str) -> list[str]:
    """Run a logging configuration from the document, followed by a node. Return the logged lines."""
    done = subprocess.run(
        [sys.executable, "-c", f"{program}\nimport tests.support.programs.logging_program"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout == ""
    return done.stderr.splitlines()


@pytest.mark.slow
def test_the_documented_configuration_for_a_terminal() -> None:
    lines = run_documented(TERMINAL)
    assert any(re.fullmatch(r"\S+ \S+ INFO aioraft\.node: node 1 of .* listens on .*", line) for line in lines), lines
    assert any("aioraft.raft: became leader" in line for line in lines), lines
    assert any("WARNING aioraft.node: node 1 keeps its log in memory" in line for line in lines), lines
    assert any("ERROR aioraft.apply: apply raised for the entry" in line for line in lines), lines


@pytest.mark.slow
def test_the_documented_configuration_for_json() -> None:
    records = [json.loads(line) for line in run_documented(JSON)]
    assert all(isinstance(record["time"], float) for record in records)
    leads = [record for record in records if record["logger"] == "aioraft.driver" and record.get("leader") == 1]
    assert leads, records
    assert {"level": "INFO", "leader": 1}.items() <= leads[-1].items()
    assert leads[-1]["term"] > 0
    assert [record["node"] for record in records if record["logger"] == "aioraft.node"] == [1, 1, 1]
    raised = [record for record in records if record["logger"] == "aioraft.apply"]
    assert [record["level"] for record in raised] == ["ERROR"]
    assert "ValueError: told to fail" in raised[0]["exception"]
    assert raised[0]["index"] > 0


def test_every_logger_is_documented() -> None:
    text = text_of("docs/operations/monitoring.md#logging")
    subjects = " ".join(re.findall(r"^\| (.*?) \|", text, re.MULTILINE))
    rows = set(re.findall(r"`(aioraft\.\w+)`", subjects))
    rust = {
        # Code in src/core/node and src/io/system works for the driver, and logs as `aioraft.driver`.
        "aioraft.driver" if path.name in ("node", "system") else f"aioraft.{path.name}"
        for path in (ROOT / "src").glob("*/*")
        if says(path, "*.rs", r"tracing::\w+!\((?!\s*target)")
    }
    assert rust - {"aioraft.bridge"} <= rows, "the first folder of a module is its logger's name"
    others = {"aioraft.node", "aioraft.apply", "aioraft.copies", "aioraft.locks", "aioraft.snapshot", "aioraft.serve"}
    others.add("aioraft.tasks")
    others |= {"aioraft.raft", "aioraft.raw", "aioraft.spans", "aioraft.web"}
    assert rows - rust == others
    assert says(ROOT / "python", "*.py", r'getLogger\("aioraft\.node"\)')
    assert says(ROOT / "python", "*.py", r'getLogger\("aioraft\.locks"\)')


def says(folder: pathlib.Path, files: str, pattern: str) -> bool:
    return any(re.search(pattern, path.read_text()) for path in folder.rglob(files))
