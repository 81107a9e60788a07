"""`from_env` leaves a program its signals, its forks and its threads, and makes no script a member."""

import os
import shutil
import signal
import subprocess
import sys

import pytest

from tests.support.processes import DEADLINE_S, reserved_addresses

pytestmark = [
    pytest.mark.skipif(sys.platform == "win32", reason="needs signals and fork"),
    pytest.mark.processes,
    pytest.mark.slow,
]

HEAD = """
import ctypes, os, signal, socket, sys, threading, time
import aioraft._binding._system.server_detection
aioraft._binding._system.server_detection.SOCKET_SCANS_S = (0.05, 0.1)
import aioraft.sync
from aioraft.objects import Counter

def member(**objects):
    return aioraft.sync.Node.from_env(id=1, members={1: "localhost:0"}, data_dir="data", objects=objects)

def wait_for_background_start():
    [it.join() for it in threading.enumerate() if it.name == "aioraft-start"]

def runs_node():
    return any(it.endswith(".card") for it in os.listdir("data/processes"))

def terminate():
    os.kill(os.getpid(), signal.SIGTERM)
"""
IN_USE = "node = member(); node.ready(timeout=None)\n"
DEADLOCK = "mutex = ctypes.create_string_buffer(256); c.pthread_mutex_init(mutex, None); c.pthread_mutex_lock(mutex)\n"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(program):
    done = subprocess.run([sys.executable, "-c", HEAD + program], timeout=DEADLINE_S, stderr=subprocess.PIPE, text=True)
    assert "Traceback" not in done.stderr, done.stderr
    return done.returncode


def has_closed():
    return not any(it.endswith(".card") for it in os.listdir("data/processes"))


def importing(settings):
    return f"""
aioraft.sync._background_start._DELAY_S = 0
aioraft._binding._cluster._workers._worker._START_S = 0.1
node = aioraft.sync.Node.from_env(data_dir="data", config=aioraft.Config(close_timeout=0.1), {settings})
wait_for_background_start()
"""


@pytest.fixture
def addresses():
    with reserved_addresses(4) as reserved:
        yield [*reserved.values()]


def test_an_import_starts_a_server_or_a_member_but_no_script_and_handles_no_signal(addresses):
    own, seed = addresses[:2]
    joining = importing(f"name='job', seeds=[{seed!r}], advertise={own!r}")
    assert run(joining) == 0
    assert os.listdir() == []
    assert run(f"server = socket.create_server(('127.0.0.1', 0))\n{joining}assert runs_node()") == 0
    assert run(IN_USE) == 0
    assert run(f"{joining}assert runs_node() and not ctypes.pythonapi.PyOS_getsig(15)") == 0


@pytest.mark.parametrize(("place", "is_founder"), [("members", True), (2, True), (3, False)])
def test_an_import_starts_a_founder_that_listens_on_no_socket(place, is_founder, addresses):
    if place == "members":
        settings = f"id=1, members={dict(enumerate(addresses, 1))}"
    else:
        settings = f"name='job', seeds={addresses}, advertise={addresses[place]!r}"
    assert run(f"{importing(settings)}assert not ctypes.pythonapi.PyOS_getsig(15)") == 0
    assert os.path.exists("data") == is_founder


def test_the_timeout_of_a_first_call_names_start_only_without_a_leader(addresses):
    program = f"""{importing(f"id=1, members={dict(enumerate(addresses, 1))}")}
try:
    node.read_barrier(timeout=0.1)
except aioraft.ReadTimeoutError as error:
    assert "node.start()" in str(error)
    sys.exit(7)
"""
    assert run(program) == 7
    shutil.rmtree("data")
    program = f"""{IN_USE}
with node.lock("export"):
    try:
        member().lock("export", timeout=0.1).__enter__()
    except aioraft.LockTimeoutError as error:
        assert "node.start()" not in str(error)
        sys.exit(7)
"""
    assert run(program) == 7


def test_sigterm_closes_a_member_that_a_thread_uses_while_the_main_thread_is_in_c():
    program = f"""
node, c = member(), ctypes.CDLL(None)
{DEADLOCK}
threading.Thread(target=lambda: (node.ready(timeout=None), terminate())).start()
c.pthread_mutex_lock(mutex)
"""
    assert run(program) == -signal.SIGTERM
    assert has_closed()


def test_sigterm_ends_a_member_whose_main_thread_keeps_the_gil():
    program = f"""
aioraft.sync._sigterm._CLOSE_S = 1
{IN_USE}
c = ctypes.PyDLL(None)
{DEADLOCK}
sys.setswitchinterval(1000)
time.sleep(0.1)
c["raise"](15)
c.pthread_mutex_lock(mutex)
"""
    assert run(program) == -signal.SIGTERM


def test_l1_sigterm_ends_the_work_under_a_lock_with_its_lease_however_long_the_closing_takes():
    program = """
import asyncio
aioraft.sync._sigterm._CLOSE_S = 600
aioraft.Node.aclose = lambda _: asyncio.sleep(600)
config = aioraft.Config(close_timeout=0.1)
node = aioraft.sync.Node.from_env(id=1, members={1: "localhost:0"}, data_dir="data", config=config)
with node.lock("export", ttl=2):
    terminate()
    time.sleep(600)
"""
    assert run(program) == -signal.SIGTERM


@pytest.mark.parametrize("rest", ["while True: node.read_barrier()", "pass"])
def test_the_main_thread_reports_neither_a_failure_nor_a_success_after_sigterm(rest):
    slowly = "it = aioraft.sync._sigterm; it.close_all = lambda close=it.close_all: (close(), time.sleep(0.3))\n"
    noticed = "while not it.process_state().is_terminated: time.sleep(0.01)\n"
    assert run(f"{IN_USE}{slowly}terminate()\n{noticed}{rest}") == -signal.SIGTERM
    assert has_closed()


@pytest.mark.parametrize("order", ["{own}{use}", "{use}{own}"])
def test_a_handler_of_the_program_stays_and_finds_no_other_one(order):
    own = "assert signal.signal(signal.SIGTERM, lambda *_: sys.exit(7)) is signal.SIG_DFL\n"
    assert run(order.format(own=own, use=IN_USE) + "terminate(); time.sleep(600)") == 7


def test_sigterm_for_a_child_that_c_has_forked_spares_the_parent():
    program = f"""{IN_USE}
c = ctypes.PyDLL(None)
send, end = c["raise"], c._exit
sys.setswitchinterval(1000)
time.sleep(0.1)
if not c.fork():
    send(15), end(0)
os.wait()
time.sleep(0.3)
"""
    assert run(program) == 0


def test_no_thread_of_ours_takes_a_sigterm_that_the_program_holds_back():
    program = f"""{IN_USE}
signal.signal(signal.SIGTERM, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
terminate()
assert signal.SIGTERM in signal.sigpending()
"""
    assert run(program) == 0


def test_the_handler_of_a_job_has_sigterm_unblocked():
    program = """
from aioraft.objects import Queue
jobs = member(jobs=Queue[int]()).object(Queue[int], "jobs")
jobs.put(7)
jobs.consume(lambda job: os._exit(job + len(signal.pthread_sigmask(signal.SIG_BLOCK, []))))
"""
    assert run(program) == 7


def test_lifespan_passes_sigterm_on_although_the_loop_is_blocked():
    program = """
import asyncio, aioraft.asgi
async def main():
    async with aioraft.asgi.lifespan(aioraft.Node.from_env(config=aioraft.Config(close_timeout=0.1)))(None):
        terminate()
        time.sleep(600)
signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
asyncio.run(main())
"""
    assert run(program) == 7


def test_sockets_are_inspected_only_after_the_start():
    program = """
looks = []
aioraft._binding._system.server_detection.listens = lambda: bool(looks.append(1))
aioraft._binding._cluster._workers._node_supervisor._REVIEW_S = 0
with aioraft.sync.Node.from_env():
    while len(looks) < 2:
        time.sleep(0.01)
    time.sleep(0.8)
assert len(looks) <= 3
"""
    assert run(program) == 0


def test_a_thread_starts_the_node_after_the_main_thread_has_returned():
    program = """
def work():
    threading.main_thread().join()
    os._exit(6 + node.object(Counter, "hits").add())
node = member(hits=Counter())
threading.Thread(target=work).start()
"""
    assert run(program) == 7


def test_our_threads_import_nothing():
    program = """
node = member(hits=Counter())
hits, before = node.object(Counter, "hits"), set(sys.modules)
with node, node.lock("one"):
    hits.add(), node.snapshot()
assert not set(sys.modules) - before, set(sys.modules) - before
"""
    assert run(program) == 0


@pytest.mark.parametrize(("seconds", "importer"), [(0.1, "parent"), (600, "os.getpid()")])
def test_a_child_can_import_what_our_thread_was_importing(seconds, importer, tmp_path):
    slow = f"from __main__ import *\nif os.getpid() == parent: begun.set(); time.sleep({seconds})\nPID = os.getpid()"
    (tmp_path / "slow.py").write_text(slow)
    program = f"""
class Lazy(aioraft.Replicated):
    @aioraft.query
    def touch(self) -> None:
        import slow

node, parent, begun = member(lazy=Lazy()), os.getpid(), threading.Event()
threading.Thread(target=node.object(Lazy, "lazy").touch).start()
begun.wait()
if not os.fork():
    signal.alarm(10)
    import slow
    os._exit(slow.PID != {importer})
os._exit(os.wait()[1] != 0)
"""
    assert run(program) == 0
