"""Serves `programs.preloaded_site` with a server that imports it first, and forks two workers then."""

import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
import time
import urllib.request

from tests.support.processes import DEADLINE_S, FAULT

APPLICATION = "tests.support.programs.preloaded_site:application"
COMMANDS = {
    "gunicorn": f"gunicorn --preload --workers 2 --timeout 120 --bind fd://SOCKET {APPLICATION}",
    "uwsgi": f"uwsgi --master -p 2 --enable-threads --die-on-term --http-socket fd://SOCKET -H {sys.prefix} -w {APPLICATION}",
}


class Site:
    def __init__(self, server, port, log):
        self.server, self.port, self.log = server, port, log

    def get(self, path):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=DEADLINE_S) as response:
            return json.load(response)

    def hosts(self):
        """Return the processes that have run the node, in that order."""
        return [int(pid) for pid in re.findall(r"process (\d+) runs node", self.log.read_text())]

    def kill_host(self):
        """Kill the worker that runs the node, and wait until another process does."""
        self._wait_until_host_is_not(self.server.pid)
        os.kill(host := self.hosts()[-1], signal.SIGKILL)
        self._wait_until_host_is_not(host)

    def _wait_until_host_is_not(self, pid):
        deadline = time.monotonic() + DEADLINE_S
        while self.hosts()[-1] == pid:
            assert time.monotonic() < deadline, "no worker takes the node over"
            time.sleep(0.02)


@contextlib.contextmanager
def preloaded(kind, folder, **variables):
    log = folder / "log"
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("wb") as output:
        program, *arguments = COMMANDS[kind].replace("SOCKET", str(listener.fileno())).split()
        server = subprocess.Popen(
            [pathlib.Path(sys.executable).with_name(program), *arguments],
            cwd=folder,
            env=os.environ | {"HOME": str(folder)} | variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            yield Site(server, listener.getsockname()[1], log)
        finally:
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()
            sys.stdout.write(log.read_text())
    assert not FAULT.search(log.read_text())


def lose_no_rows_in_takeovers(site):
    """Each round fills the WAL enough for a checkpoint. The master must have run the node only before its first fork."""
    for round in (1, 2, 3):
        assert site.get("/add/600") == {"rows": 400, "updates": 600 * round}
        site.kill_host()
    assert site.get("/add/0") == {"rows": 400, "updates": 1800}
    assert site.server.pid not in site.hosts()[1:]
    assert "cannot run the node" not in site.log.read_text()
