"""Runs `aioraft serve` processes with the example configuration on free ports, and calls them over HTTP."""

from __future__ import annotations

import contextlib
import http.client
import json
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

from aioraft._cli._server._settings import example
from tests.support.processes import DEADLINE_S, FAULT, reserved_addresses

QUICK = "[config]\nelection_timeout = 0.3\nheartbeat_interval = 0.03\npropose_timeout = 2\nread_timeout = 2\n"


@contextlib.contextmanager
def hears_hang_ups() -> Iterator[None]:
    """Let processes that start during the body receive SIGHUP, even if the tests ignore it under nohup."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, before)


class Served:
    """One `aioraft serve` process."""

    def __init__(self, number: int, file: pathlib.Path, address: str, url: str) -> None:
        self.number = number
        self.address = address
        self.url = url
        self.log = file.with_name(f"node-{number}.log")
        self.answer_timeout_s = DEADLINE_S
        self._file = file
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *which: str) -> None:
        """Start the process. `which` has the options that identify the node, by default `--id NUMBER`."""
        which = which or ("--id", str(self.number))
        command = [sys.executable, "-m", "aioraft", "serve", "--config", self._file.name, *which]
        with self.log.open("ab") as log, hears_hang_ups():
            self.process = subprocess.Popen(command, cwd=self._file.parent, stdin=subprocess.DEVNULL, stderr=log)

    def wait_answer(self, path: str = "/raft/readyz") -> None:
        """Wait until a GET of `path` returns 200. By default, that is when the node is ready."""
        until = time.monotonic() + DEADLINE_S
        while True:
            with contextlib.suppress(ConnectionError):
                if self.call("GET", path)[0] == 200:
                    return
            assert self.process is not None
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < until, self.log.read_text()
            time.sleep(0.02)

    def end(self, how: signal.Signals = signal.SIGTERM) -> int:
        """Send the signal `how` to the process, and return its exit status."""
        assert self.process is not None
        self.process.send_signal(how)
        return self.ended()

    def ended(self) -> int:
        """Wait until the process has ended, and return its exit status."""
        assert self.process is not None
        status = self.process.wait(DEADLINE_S)
        self.process = None
        return status

    def call(self, method: str, path: str, body: str | bytes | None = None, **headers: str) -> tuple[int, Any]:
        """Return the status and the body. A JSON body is decoded."""
        with self.connected() as connection:
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            text = answer.read().decode()
            is_json = answer.headers.get_content_type() == "application/json"
            return answer.status, json.loads(text) if is_json else text

    @contextlib.contextmanager
    def connected(self) -> Iterator[http.client.HTTPConnection]:
        connection = http.client.HTTPConnection(self.url.removeprefix("http://"), timeout=self.answer_timeout_s)
        try:
            yield connection
        finally:
            connection.close()


@contextlib.contextmanager
def serving(folder: pathlib.Path, text: str, numbers: tuple[int, ...] = (1, 2, 3)) -> Iterator[list[Served]]:
    """Yield unstarted nodes with the configuration `text` on free ports. Their logs must have no tracebacks."""
    with reserved_addresses(6) as addresses:
        for number in (1, 2, 3):
            text = text.replace(f"127.0.0.1:740{number}", addresses[number])
        served: list[Served] = []
        for number in numbers:
            file = folder / f"node-{number}.toml"
            file.write_text(text.replace("127.0.0.1:800{id}", addresses[3 + number]))
            served.append(Served(number, file, addresses[number], f"http://{addresses[3 + number]}"))
        try:
            yield served
        finally:
            for one in served:
                if one.process is not None:
                    one.end()
        for one in served:
            faults = [line for line in one.log.read_text().splitlines() if FAULT.search(line)]
            assert not faults, one.log


@contextlib.contextmanager
def three_served(folder: pathlib.Path) -> Iterator[list[Served]]:
    """Yield three ready nodes with the example configuration."""
    with serving(folder, example().replace("[config]\n", QUICK)) as served:
        for one in served:
            one.start()
        for one in served:
            one.wait_answer()
        yield served
