"""A headless Chromium, and a cluster of three processes with a dashboard each."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any, TypeAlias

import pytest
from playwright.sync_api import Browser, Page, sync_playwright

from tests.support.processes import DEADLINE_S, reserved_addresses

OpenPage: TypeAlias = Callable[..., Page]

PROGRAM = pathlib.Path(__file__).with_name("shown_node.py")
CHROMIUM_VARIABLE = "CHROMIUM"
# Turn off Chromium's own traffic: updates, accounts and first-run setup.
QUIET_FLAGS = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"]


class Cluster:
    """Three node processes, each with a dashboard."""

    def __init__(
        self, program: pathlib.Path, folder: pathlib.Path, members: dict[int, str], urls: dict[int, str]
    ) -> None:
        self.members = members
        self.urls = urls
        self._program = program
        self._arguments = [json.dumps(members), json.dumps(urls), str(folder)]
        self._processes = {number: self._start(number) for number in members}

    def page(self, number: int) -> str:
        """Return the URL of a node's dashboard."""
        return f"{self.urls[number]}/raft/"

    def leader(self) -> int:
        """Wait until a running node reports a leader that is running too, and return that leader."""
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            for number, process in self._processes.items():
                if process.poll() is None:
                    with (
                        contextlib.suppress(OSError),
                        urllib.request.urlopen(f"{self.page(number)}status", timeout=5) as answer,
                    ):
                        leader: int | None = json.load(answer)["leader"]
                        if leader is not None and self._processes[leader].poll() is None:
                            return leader
            time.sleep(0.05)
        raise AssertionError("there is no leader")

    def sign_up(self, *names: str) -> None:
        """Store customers. The mail to each fails unless its name has an @, until the postmaster signs up."""
        url = f"{self.urls[self.leader()]}/customers"
        urllib.request.urlopen(url, json.dumps(names).encode(), timeout=DEADLINE_S).close()

    def kill(self, number: int) -> None:
        self._processes[number].kill()
        assert self._processes[number].wait(DEADLINE_S) == -signal.SIGKILL

    def restart(self, number: int, *build: str) -> None:
        assert self._processes[number].returncode is not None
        self._processes[number] = self._start(number, *build)

    def kill_all(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait(DEADLINE_S)

    def _start(self, number: int, *build: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, str(self._program), str(number), *self._arguments, *build])


@pytest.fixture
def hosts() -> dict[int, str]:
    """The host of each node's dashboard. A test may override this fixture."""
    return dict.fromkeys((1, 2, 3), "127.0.0.1")


@pytest.fixture
def program() -> pathlib.Path:
    """The program that each node runs. A test may override this fixture."""
    return PROGRAM


@pytest.fixture
def cluster(program: pathlib.Path, tmp_path: pathlib.Path, hosts: dict[int, str]) -> Iterator[Cluster]:
    with reserved_addresses(6) as addresses:
        members = {number: addresses[number] for number in (1, 2, 3)}
        urls = {number: f"http://{host}:{addresses[number + 3].rpartition(':')[2]}" for number, host in hosts.items()}
        running = Cluster(program, tmp_path, members, urls)
        try:
            running.leader()
            yield running
        finally:
            running.kill_all()


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    chromium = os.environ.get(CHROMIUM_VARIABLE) or shutil.which("chromium") or shutil.which("google-chrome")
    assert chromium is not None, (
        f"there is no Chromium on PATH: install it, or say where it is with {CHROMIUM_VARIABLE}="
    )
    with sync_playwright() as playwright:
        # Chromium's sandbox does not work as root.
        running = playwright.chromium.launch(
            executable_path=chromium, chromium_sandbox=os.geteuid() != 0, args=QUIET_FLAGS
        )
        yield running
        running.close()


@pytest.fixture
def open_page(browser: Browser) -> Iterator[OpenPage]:
    """Yield a function that opens a page with the given context settings. A script error fails the test."""
    errors: list[str] = []
    with contextlib.ExitStack() as stack:

        def open_one(url: str, **settings: Any) -> Page:
            context = stack.enter_context(
                contextlib.closing(browser.new_context(**{"viewport": {"width": 1120, "height": 800}, **settings}))
            )
            page = context.new_page()
            page.on("pageerror", lambda error: errors.append(str(error)))
            page.goto(url)
            return page

        yield open_one
    assert errors == []
