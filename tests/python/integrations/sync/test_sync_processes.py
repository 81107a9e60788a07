"""Programs that use `aioraft.sync` can fork and exit freely: they do not hang, print errors or leave locks held."""

from __future__ import annotations

import pathlib
import subprocess
import sys
from collections.abc import Iterator
from typing import Never

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, List
from aioraft.testing import TEST_CONFIG
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.programs import synchronous

pytestmark = [pytest.mark.processes, pytest.mark.slow]


@pytest.fixture
def node() -> Iterator[aioraft.sync.Node[Never]]:
    objects = {"hits": Counter(), "seen": List[str]()}
    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node(id=1, members=members, data_dir=None, objects=objects, config=TEST_CONFIG) as node,
    ):
        node.ready()
        yield node


def run(how: str, node: aioraft.sync.Node[Never]) -> str:
    program = str(pathlib.Path(synchronous.__file__))
    done = subprocess.run(
        # Some programs deliberately fork while threads run, which newer Pythons deprecate.
        [sys.executable, "-W", "default", "-W", "ignore::DeprecationWarning", program, how, node.address],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_forked_children_reconnect(node: aioraft.sync.Node[Never]) -> None:
    assert int(run("forks", node)) == (synchronous.CHILDREN + 1) * synchronous.CALLS


def test_the_end_of_a_forked_child_frees_its_locks(node: aioraft.sync.Node[Never]) -> None:
    run("forks_holders", node)
    with node.lock("held", timeout=0):
        pass  # the lock is free at once, before its lease ends


def test_the_end_of_a_program_frees_its_locks(node: aioraft.sync.Node[Never]) -> None:
    run("ends", node)
    assert node.object(List[str], "seen").items() == ["all at work"]
    with node.lock("held", timeout=0):
        pass  # the lock is free at once, before its lease ends


FORKS_WITHOUT_HANDLERS = """
import ctypes, os, sys
import aioraft.sync
from aioraft.objects import Counter
cluster = aioraft.sync.connect(sys.argv[1])
hits = cluster.object(Counter, "hits")
hits.add()
with cluster.lock("held"):
    # As uWSGI forks: in C, with the GIL. A long interval keeps other threads from asking for the GIL at that moment.
    sys.setswitchinterval(1000)
    if child := ctypes.PyDLL(None).fork():
        assert os.waitpid(child, 0)[1] == 0
    else:
        import signal
        signal.alarm(int(sys.argv[2]))
    print(hits.add(), flush=True)
"""


def test_a_fork_that_runs_no_handlers_reconnects(node: aioraft.sync.Node[Never]) -> None:
    command = [sys.executable, "-c", FORKS_WITHOUT_HANDLERS, node.address, f"{DEADLINE_S:.0f}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "2\n3\n", "")


def test_a_client_that_outlives_the_modules_ends_silently() -> None:
    program = """if True:
        import os, socket, sys, aioraft.sync
        server = socket.create_server(("127.0.0.1", 0))
        os.kept = aioraft.sync.connect(f"127.0.0.1:{server.getsockname()[1]}")
        sys.kept = dict(sys.modules)
        server.close()
    """
    assert not subprocess.check_output([sys.executable, "-c", program], stderr=subprocess.STDOUT)
