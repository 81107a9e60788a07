"""docs/tutorial.md, followed step by step: its files are saved, its tests pass, and its service answers as it says."""

from __future__ import annotations

import contextlib
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

from documents import blocks, check_programs
from processes import DEADLINE_S, reserved_addresses

TUTORIAL = "docs/tutorial.md"
SEATS, TEST_SEATS, SERVICE = blocks(TUTORIAL, "python")
INSTALLING, TESTING, *SERVING = blocks(TUTORIAL, "sh")
SAID = "".join(blocks(TUTORIAL, "text"))


FILES = {"seats.py": SEATS, "test_seats.py": TEST_SEATS, "service.py": SERVICE}


@pytest.fixture
def folder(tmp_path: pathlib.Path) -> pathlib.Path:
    """The reader's folder, with all files saved."""
    shorter = TEST_SEATS.replace("seconds=600", "seconds=60")
    assert shorter != TEST_SEATS
    for name, program in (FILES | {"test_seats.py": shorter}).items():
        (tmp_path / name).write_text(program, encoding="utf-8")
    return tmp_path


@pytest.mark.nightly  # `make verify` runs it too, with the other mypy checks
def test_the_programs_in_the_tutorial_pass_mypy(tmp_path: pathlib.Path) -> None:
    check_programs(FILES, tmp_path)


def test_its_other_commands_are_those_that_are_run_here() -> None:
    installing = ["mkdir seats && cd seats", "python3 -m venv .venv && . .venv/bin/activate"]
    installing += ["pip install '../aioraft[aiohttp]' pytest"]  # not run here: `make wheel` tests the installation
    assert INSTALLING.splitlines() == installing
    assert TESTING == "pytest test_seats.py\n"


@pytest.mark.skipif(shutil.which("curl") is None, reason="the tutorial asks its service with curl")
def test_it_can_be_followed_in_one_terminal(folder: pathlib.Path) -> None:
    tests = run([sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "test_seats.py"], folder)
    assert " 1 passed" in tests, tests
    with reserved_addresses(6) as addresses:
        shown = [f"127.0.0.1:{port}" for port in (7401, 7402, 7403, 8081, 8082, 8083)]
        places = dict(zip(shown, addresses.values(), strict=True))

        def here(text: str) -> str:
            return re.sub(r"127\.0\.0\.1:[78]\d{3}", lambda found: places[found[0]], text)

        ports = {number: int(places[f"127.0.0.1:808{number}"].rpartition(":")[2]) for number in (1, 2, 3)}
        assert "port=8080 + number" in SERVICE
        (folder / "service.py").write_text(here(SERVICE).replace("port=8080 + number", f"port={ports}[number]"))
        python = f'python() {{ exec {shlex.quote(sys.executable)} "$@"; }}\n'
        said = paste(python + here("".join(SERVING)), folder)
    # The servers share one terminal, so their start-up lines may be interleaved.
    answers = re.sub(r"=+ Running on \S+ =+|\(Press [^)]*\)", "", said)
    assert [line for line in answers.splitlines() if line] == ["ready", *SAID.splitlines()]


def paste(commands: str, folder: pathlib.Path) -> str:
    """Run the commands in one shell, including their background jobs, and return the output."""
    shell = subprocess.Popen(
        ["bash", "-c", commands], cwd=folder, stdout=subprocess.PIPE, text=True, start_new_session=True
    )
    try:
        said, _ = shell.communicate(timeout=DEADLINE_S * 2)
        assert shell.returncode == 0, said
        return said
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)


def run(command: list[str], folder: pathlib.Path) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=DEADLINE_S * 2, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
