"""`aioraft._patroni.raft`: Patroni's configuration store, without PostgreSQL."""

from __future__ import annotations

import json
import pathlib
import subprocess
import sys
import time

import pytest
from patroni.exceptions import PatroniFatalException

from aioraft._patroni import raft
from tests.patroni.stores import make_store, stores, wait_for
from tests.support.processes import DEADLINE_S

pytestmark = pytest.mark.timeout(10 * DEADLINE_S)

TTL_S = 6
"""The lifetime of the leader key. It is short, for quick tests: Patroni's configuration allows no less than 20."""


def test_the_leaders_key(tmp_path: pathlib.Path) -> None:
    with stores(tmp_path, 3, ttl=TTL_S) as (one, two, three):
        assert one.attempt_to_acquire_leader()
        assert not two.attempt_to_acquire_leader()
        cluster = two.get_cluster()
        assert cluster.leader.name == "pg-1"
        assert one.update_leader(cluster, 5)
        assert not two.update_leader(cluster, 5)

        begun = time.monotonic()
        while three.get_cluster().leader is not None:  # without renewals, the leader key expires
            assert three.watch(None, 10 * TTL_S), "it wakes up when the leader's key goes"
        assert time.monotonic() - begun > TTL_S / 2
        assert two.attempt_to_acquire_leader()
        assert two.delete_leader(two.get_cluster().leader)
        with pytest.raises(raft.StoreError, match="not renewed in time"):  # then Patroni demotes PostgreSQL
            one.get_cluster()
        assert not one.update_leader(cluster, 5), "another one has led since"


def test_without_a_majority_calls_fail_in_time(tmp_path: pathlib.Path) -> None:
    with stores(tmp_path, 2, retry_timeout=3) as (one, two):
        one.attempt_to_acquire_leader()
        cluster = one.get_cluster()
        two.close()
        begun = time.monotonic()
        with pytest.raises(raft.StoreError, match="Raft cluster"):
            one.update_leader(cluster, 5)
        with pytest.raises(raft.StoreError):
            one.get_cluster()
        assert not one.touch_member({})
        assert time.monotonic() - begun < 3 * 4


def test_a_node_whose_process_ends_is_started_again(tmp_path: pathlib.Path) -> None:
    with stores(tmp_path, 1) as (one,):
        one.set_config_value("{}")
        first = one._node_supervisor._process
        first.kill()
        first.wait()
        assert wait_for(one.get_cluster).config.data == {}
        assert one._node_supervisor._process is not first


def test_patronictl_needs_the_right_password(tmp_path: pathlib.Path) -> None:
    with stores(tmp_path, 1) as (one,):
        one.touch_member({"version": "4"})
        nodes = list(one.settings.nodes)
        tool = make_store("patronictl", {"partner_addrs": nodes, "password": "secret"}, patronictl=True)
        assert [member.name for member in tool.get_cluster().members] == ["pg-1"]
        tool.close()
        unauthorised = make_store("patronictl", {"partner_addrs": nodes, "password": "guessed"}, patronictl=True)
        with pytest.raises(raft.StoreError, match="certificate"):
            unauthorised.get_cluster()


def test_an_invalid_raft_section_is_refused() -> None:
    for section, reason in (({}, "self_addr, partner_addrs"), ({"self_addr": "here"}, "has no port")):
        with pytest.raises(PatroniFatalException) as raised:
            make_store("pg-1", section)
        assert reason in raised.value.value


def test_a_node_without_postgresql_needs_an_address(tmp_path: pathlib.Path) -> None:
    configuration = tmp_path / "patroni.yml"  # JSON is valid YAML
    configuration.write_text(json.dumps({"raft": {"partner_addrs": ["127.0.0.1:2222"]}}))
    command = pathlib.Path(sys.executable).with_name("aioraft-patroni_raft_controller")
    ended = subprocess.run([command, configuration], capture_output=True, text=True, timeout=DEADLINE_S)
    assert ended.returncode == 1
    assert ended.stderr.splitlines()[-1].startswith("raft.self_addr is missing")


AS_PROCESS_1 = """
import multiprocessing, os, sys
import patroni.daemon
from aioraft._patroni import patroni as main

def report_store(*_):
    import patroni.dcs.raft
    print(sys.modules["patroni.dcs.raft"].__name__, flush=True)

patroni.daemon.abstract_main = report_store  # a child that is not forked runs this again

if __name__ == "__main__":
    multiprocessing.set_start_method(sys.argv.pop())
    import patroni.__main__
    patroni.__main__.os = type("Os", (), {**vars(os), "getpid": staticmethod(lambda: 1)})
    main()
"""


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_as_process_1_the_daemon_gets_this_store_with_any_start_method(tmp_path: pathlib.Path, method: str) -> None:
    (tmp_path / "program.py").write_text(AS_PROCESS_1)
    command = [sys.executable, str(tmp_path / "program.py"), "patroni.yml", method]
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * DEADLINE_S, check=False)
    assert done.stdout == f"{raft.__name__}\n", done.stderr
