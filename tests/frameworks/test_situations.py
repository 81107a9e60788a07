"""Where the node of `Node.from_env` runs: each situation under each server."""

import contextlib
import http.client
import json
import os
import pathlib
import re
import resource
import signal
import subprocess
import sys
import time

import pytest

import aioraft.sync
from tests.support.processes import DEADLINE_S, reserved_addresses

SITE = pathlib.Path(__file__).with_name("shop_site.py").read_text()
UWSGI = f"uwsgi --http-socket 127.0.0.1:PORT -w shop:wsgi --master -p 2 --enable-threads --die-on-term -H {sys.prefix}"
SERVERS = {
    "gunicorn": "python -m gunicorn shop:wsgi -b 127.0.0.1:PORT -w 2",
    "uvicorn": "python -m uvicorn shop:asgi --port PORT --workers 2 --timeout-worker-healthcheck 60",
    "uwsgi": UWSGI,
}
PRELOADING = {"gunicorn": "--preload", "uvicorn": "", "uwsgi": ""}
RECYCLING = {
    "gunicorn": "--max-requests 5",
    "uvicorn": "--limit-max-requests 5 --timeout-worker-healthcheck 5",  # it waits so long for an ended worker
    "uwsgi": "--max-requests 5 --min-worker-lifetime 1",
}

pytestmark = pytest.mark.timeout(10 * DEADLINE_S)


def wait_for(find, what):
    end = time.monotonic() + 2 * DEADLINE_S
    while not (found := find()):
        assert time.monotonic() < end, what
        time.sleep(0.05)
    return found


class Machine:
    def __init__(self, kind, folder, address, stack):
        self.kind, self.folder, self.address, self.stack = kind, folder, address, stack
        self.log, self.variables, self.sales = folder / "log", {}, 0
        self.release(100)

    def release(self, price):
        (self.folder / "shop.py").write_text(SITE.replace("PRICE = 100", f"PRICE = {price}"))

    def spawn(self, program, *arguments):
        with self.log.open("ab") as log:
            process = subprocess.Popen(
                [pathlib.Path(sys.executable).with_name(program), *arguments],
                cwd=self.folder,
                env=os.environ | {"HOME": str(self.folder)} | self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.stack.callback(self.kill, process)
        return process

    def kill(self, process):
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def serve(self, options=""):
        command = SERVERS[self.kind].replace("PORT", self.address.rpartition(":")[2])
        self.server = self.spawn(*command.split(), *options.split())

    def listens(self):
        with contextlib.suppress(ConnectionError), contextlib.closing(http.client.HTTPConnection(self.address)) as it:
            it.connect()
            return True
        return False

    def script(self):
        script = self.spawn("python", "-uc", "import shop, signal; shop.till.host(); print('called'); signal.pause()")
        wait_for(lambda: "called\n" in self.log.read_text(), "the script has made a call")
        return script

    def hosts(self):
        return [int(it) for it in re.findall(r"process (\d+) runs node", self.log.read_text())]

    def get(self, path, *, may_fail=False):
        """Servers drop connections when workers come and go. But a request that reaches the application succeeds."""

        def once():
            with (
                contextlib.suppress(ConnectionError, http.client.HTTPException),
                contextlib.closing(http.client.HTTPConnection(self.address, timeout=DEADLINE_S)) as connection,
            ):
                connection.request("GET", path)
                response = connection.getresponse()
                assert response.status == 200 or may_fail, response.read()
                return response.status == 200 and json.load(response)

        return wait_for(once, f"an answer to {path}")

    def charge(self, until=lambda _: True, **options):
        def once():
            answer = self.get("/charge", **options)
            assert answer["sales"] > self.sales, "no write is lost"
            self.sales = answer["sales"]
            return until(answer) and answer

        return wait_for(once, "the expected answer")

    def is_worker(self, pid):
        return pid != self.server.pid and os.getpgid(pid) == self.server.pid


@pytest.fixture(params=SERVERS)
def machine(request, tmp_path):
    with reserved_addresses(1) as addresses, contextlib.ExitStack() as stack:
        machine = Machine(request.param, tmp_path, addresses[1], stack)
        yield machine
        sys.stdout.write(machine.log.read_text())


def test_start(machine):
    machine.serve()
    first = machine.charge()
    assert machine.charge(lambda it: it["pid"] != first["pid"])["host"] == first["host"]
    assert machine.hosts() == [first["pid"]]
    assert str(machine.folder / "data") in machine.log.read_text()
    assert machine.spawn("python", "-m", "aioraft", "status").wait(DEADLINE_S) == 0


def test_recycle_after_a_call_at_import(machine):
    machine.variables["CALLS_AT_IMPORT"] = "1"
    machine.serve(f"{PRELOADING[machine.kind]} {RECYCLING[machine.kind]}")
    assert machine.is_worker(machine.charge()["host"])
    machine.charge(lambda _: len(machine.hosts()) > 4)
    assert machine.server.pid not in machine.hosts()[1:]


def test_reload_and_rollback_beside_a_job_process(machine):
    machine.serve()
    machine.charge()
    script = machine.script()
    for price in (80, 100):
        now = time.time()
        machine.release(price)
        machine.server.send_signal(signal.SIGHUP)
        answer = machine.charge(lambda it, price=price, now=now: it["shown"] == price and it["loaded_at"] > now)
        assert answer["charged"] == price
        machine.charge(lambda it: it["host"] != script.pid)


def test_sigterm_hands_the_vote_over(machine):
    with reserved_addresses(2) as at:
        own = {"NAME": "a", "SEEDS": at[1], "ADVERTISE": at[1], "BOOTSTRAP_EXPECT": "1", "VOTERS": "1"}
        machine.variables = {f"AIORAFT_SERVE_NODE_{key}": text for key, text in own.items()}
        machine.serve(PRELOADING[machine.kind])
        assert machine.is_worker(wait_for(machine.hosts, "a node without a request")[0])
        settings = {"name": "b", "seeds": [at[1]], "advertise": at[2], "data_dir": machine.folder / "b", "voters": 1}
        with aioraft.sync.Node.join(**settings) as other:
            other.ready(timeout=DEADLINE_S)
            wait_for(lambda: "aioraft.voters" in other.members()[other.id].metadata, "it has settled")
            assert not other.status().votes
            machine.server.terminate()
            machine.server.wait(DEADLINE_S)
            other.ready(timeout=DEADLINE_S)
            assert [id for id, it in other.members().items() if it.votes] == [other.id]


def test_kill(machine):
    machine.serve()
    host = machine.charge()["host"]
    os.kill(host, signal.SIGKILL)
    assert machine.is_worker(machine.charge(lambda it: it["host"] != host)["host"])
    token = machine.get("/lock")["token"]
    machine.kill(machine.server)
    wait_for(lambda: not machine.listens(), "the killed workers have closed the port")
    machine.serve()
    assert machine.get("/lock")["token"] > token
    machine.charge()


def test_a_script_has_the_node_only_while_no_server_runs(machine):
    script = machine.script()
    assert machine.hosts() == [script.pid]
    machine.serve()
    assert machine.is_worker(machine.charge()["host"])
    machine.server.terminate()
    machine.server.wait(DEADLINE_S)
    wait_for(lambda: machine.hosts()[-1] == script.pid, "the script has it again")


@pytest.mark.skipif(sys.platform != "linux", reason="limits another process")
def test_a_failed_disk(machine):
    machine.serve()
    host = machine.charge()["host"]
    limited = host, machine.charge(lambda it: it["pid"] != host)["pid"]  # in the second one, the start fails
    for pid in limited:
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, 1))
    assert machine.is_worker(machine.charge(lambda it: it["host"] not in limited, may_fail=True)["host"])
