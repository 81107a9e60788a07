"""`aioraft serve`: three processes form a key-value store for HTTP callers, Python programs and operators."""

from __future__ import annotations

import asyncio
import os
import pathlib
import re
import signal
import socket
import time
from collections.abc import Iterator
from typing import Any

import pytest

import aioraft
from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Dict
from tests.support.command_line import command
from tests.support.processes import DEADLINE_S
from tests.support.served import QUICK, Served, serving, three_served

ALONE = f"""
[node]
members = {{ 1 = "127.0.0.1:7401" }}
data_dir = "data"
{QUICK}
[http]
listen = "127.0.0.1:800{{id}}"
"""


TLS = """[tls]
cert = "a.pem"
key = "a.key"
ca = "ca.pem"
"""


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Served]]:
    with three_served(tmp_path_factory.mktemp("served")) as served:
        yield served


def error(answer: tuple[int, Any], status: int) -> str:
    """Check an answer's HTTP status, and return its one-line error message."""
    assert answer[0] == status, answer
    said: str = answer[1] if isinstance(answer[1], str) else answer[1]["error"] + "\n"
    assert said.index("\n") == len(said) - 1 > 0
    return said


# Requests


@pytest.mark.slow
def test_what_is_written_at_one_node_is_read_at_every_other(served: list[Served]) -> None:
    first, second, third = served
    for value in ("blue", "grün\n", ""):
        assert first.call("PUT", "/keys/eu/colour", value.encode()) == (204, "")
        assert second.call("GET", "/keys/eu/colour") == (200, value)
        assert third.call("GET", "/keys/eu%2Fcolour") == (200, value)
    assert second.call("DELETE", "/keys/eu/colour") == (204, "")
    assert "there is no key 'eu/colour'" in error(third.call("GET", "/keys/eu/colour"), 404)
    assert "there is no key" in error(third.call("DELETE", "/keys/eu/colour"), 404)


def test_an_error_is_text_or_json_according_to_the_accept_header(served: list[Served]) -> None:
    call, sentence = served[0].call, "there is no key 'none'"
    assert call("GET", "/keys/none") == (404, f"{sentence}\n")
    assert call("GET", "/keys/none", Accept="application/json") == (404, {"error": sentence})
    assert call("GET", "/objects/none/value")[1].keys() == {"error"}


def test_compare_and_set(served: list[Served]) -> None:
    first, second, third = served
    assert first.call("PUT", "/keys/cas?absent", "1") == (204, "")
    assert "it already exists" in error(second.call("PUT", "/keys/cas?absent", "2"), 409)
    assert "it has a different value" in error(third.call("PUT", "/keys/cas?expected=2", "3"), 409)
    assert third.call("PUT", "/keys/cas?expected=1", "3") == (204, "")
    assert first.call("GET", "/keys/cas") == (200, "3")
    assert "mutually exclusive" in error(first.call("PUT", "/keys/cas?expected=1&absent", "3"), 400)


def test_keys_are_listed_by_prefix(served: list[Served]) -> None:
    for key in ("list/a", "list/b", "other/c"):
        served[0].call("PUT", f"/keys/{key}", key.upper())
    assert served[1].call("GET", "/keys?prefix=list/") == (200, {"list/a": "LIST/A", "list/b": "LIST/B"})
    assert served[1].call("GET", "/keys")[1].keys() >= {"list/a", "other/c"}


def test_ready_made_objects_by_their_names(served: list[Served]) -> None:
    first, second, third = served
    assert first.call("GET", "/objects") == (200, {"keys": "Dict", "hits": "Counter", "jobs": "Queue"})
    assert first.call("POST", "/objects/hits/add") == (200, 1)
    assert second.call("POST", "/objects/hits/add", '{"n": 5}') == (200, 6)
    assert third.call("GET", "/objects/hits/value") == (200, 6)


def test_the_ttl_tells_a_lasting_key_from_a_missing_one(served: list[Served]) -> None:
    assert served[0].call("GET", "/objects/keys/ttl?key=lasting") == (200, None)
    served[0].call("PUT", "/keys/lasting", "")
    assert served[0].call("GET", "/objects/keys/ttl?key=lasting")[1] > 1e308


def test_a_key_expires_after_its_ttl(served: list[Served]) -> None:
    assert served[0].call("PUT", "/keys/short?ttl=0.3", "") == (204, "")
    until = time.monotonic() + DEADLINE_S
    while served[1].call("GET", "/keys/short")[0] != 404:
        assert time.monotonic() < until


@pytest.mark.parametrize(
    ("method", "path", "status", "said"),
    [
        ("GET", "/nowhere", 404, "there is no GET /nowhere: keys are at /keys/KEY"),
        ("GET", "/objects/none/size", 404, "there is no GET /objects/none/size: the objects are keys, hits, jobs"),
        ("GET", "/objects/jobs/get", 404, "jobs, a Queue, has GET failed, attempts, size, counts"),
        ("GET", "/objects/hits/add", 405, "hits, a Counter, has GET value, and POST add, set"),
        ("GET", "/raft/nowhere", 404, "the paths are healthz, readyz"),
        ("GET", "/keys?limit=0", 400, "limit=0: it must be an integer from 1 to 10000"),
        ("POST", "/keys/a", 405, "there is no POST /keys/a: keys are at /keys/KEY"),
        ("PUT", "/keys/a?tll=1", 400, "there is no tll= here: PUT takes only ttl, expected, absent"),
        ("PUT", "/keys/a?ttl=-1", 400, "ttl=-1: it must be a positive number of seconds"),
        ("PUT", "/keys/a?ttl=soon", 400, "ttl=soon: it must be a positive number of seconds"),
        ("DELETE", "/keys/a?prefix=b", 400, "there is no prefix= here"),
    ],
)
def test_an_invalid_request_gets_a_one_line_error(
    served: list[Served], method: str, path: str, status: int, said: str
) -> None:
    assert said in error(served[0].call(method, path), status)


def test_a_value_is_text_of_limited_length(served: list[Served]) -> None:
    assert "must be text in UTF-8" in error(served[0].call("PUT", "/keys/a", b"\xff"), 400)
    longest = aioraft.Config().max_entry_bytes
    error(served[0].call("PUT", "/keys/a", b"a" * longest), 413)  # with its key it is too long
    error(served[0].call("PUT", "/keys/a", b"a" * (longest + 1)), 413)


def test_the_dashboard_is_there(served: list[Served]) -> None:
    with served[0].connected() as connection:
        connection.request("GET", "/")
        assert connection.getresponse().headers["Location"] == "/raft/"
    status, page = served[0].call("GET", "/raft/")
    assert (status, page[:15]) == (200, "<!doctype html>")
    assert "aioraft_" in served[0].call("GET", "/raft/metrics")[1]
    until = time.monotonic() + DEADLINE_S
    others = [{"http": one.url} for one in served[1:]]  # the peers' URLs, for the dashboard
    while [peer["metadata"] for peer in served[0].call("GET", "/raft/status")[1]["peers"]] != others:
        assert time.monotonic() < until


def test_python_programs_use_the_same_keys(served: list[Served]) -> None:
    async def main() -> None:
        async with aioraft.connect([one.address for one in served]) as client:
            keys = Dict[str].on(client, "keys")
            async with client.lock("paint"):
                await keys.put("painted", "green")

    asyncio.run(main())
    assert served[2].call("GET", "/keys/painted") == (200, "green")


def test_a_foreign_host_header_is_refused_against_dns_rebinding(served: list[Served]) -> None:
    for path in ("/keys", "/raft/status"):
        assert "send this to 127.0.0.1" in error(served[0].call("GET", path, Host="rebound.example:8001"), 403)
        assert served[0].call("GET", path, Host="localhost:8001")[0] == 200


@pytest.mark.slow
def test_requests_without_the_token_are_refused(tmp_path: pathlib.Path) -> None:
    with serving(tmp_path, f'{ALONE}token = "open sesame"\n', (1,)) as [served]:
        served.start()
        served.wait_answer()
        assert served.call("GET", "/keys", Authorization="Bearer open sesame") == (200, {})
        for headers in ({}, {"Authorization": "Bearer open"}, {"Authorization": "open sesame"}):
            for path in ("/keys", "/objects/keys/items"):
                assert "Authorization: Bearer" in error(served.call("GET", path, **headers), 401)


# Starting and stopping


@pytest.mark.slow
def test_the_log_names_the_public_url(tmp_path: pathlib.Path) -> None:
    with serving(tmp_path, f'{ALONE}url = "https://prices.example"\n', (1,)) as [served]:
        served.start()
        served.wait_answer()
        assert served.end() == Status.OK
        assert "keys are at https://prices.example/keys/KEY" in served.log.read_text()


@pytest.mark.slow
def test_nodes_end_and_restart_without_losing_keys(tmp_path: pathlib.Path) -> None:
    with three_served(tmp_path) as served:
        served[0].call("PUT", "/keys/kept", "yes")
        leader = served[served[0].call("GET", "/raft/status")[1]["leader"] - 1]
        others = [one for one in served if one is not leader]
        with leader.connected() as watching:
            watching.request("GET", "/raft/events")
            answer = watching.getresponse()
            answer.readline()
            assert leader.end() == Status.OK  # an open dashboard does not delay the exit
            answer.read()
        until = time.monotonic() + DEADLINE_S
        while others[0].call("GET", "/raft/status")[1]["leader"] not in {one.number for one in others}:
            assert time.monotonic() < until
        # One of three nodes is left: it serves stale reads, and other requests fail with a matching status.
        others[0].end(signal.SIGKILL)
        alone = others[1]
        assert alone.call("GET", "/keys/kept?stale") == (200, "yes")
        error(alone.call("GET", "/keys/kept"), 503)
        assert alone.call("PUT", "/keys/lost", "1")[0] in (503, 504)
        for one in (leader, others[0]):
            one.start()
        for one in served:
            one.wait_answer()
            assert one.call("GET", "/keys/kept") == (200, "yes")


@pytest.mark.slow
def test_a_removed_node_exits_with_the_status_removed(tmp_path: pathlib.Path) -> None:
    with three_served(tmp_path) as served:
        done = command("remove", "3", "--node", ",".join(one.address for one in served[:2]))
        assert done.returncode == 0, done
        assert served[2].ended() == Status.REMOVED
        assert served[2].log.read_text().splitlines()[-1].startswith("aioraft serve: ")


@pytest.mark.slow
@pytest.mark.once_each("how")
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
@pytest.mark.parametrize("by_name", [False, True])
def test_a_signal_ends_a_node_before_the_cluster_has_formed(
    tmp_path: pathlib.Path, how: signal.Signals, by_name: bool
) -> None:
    text, which = ALONE.replace("{ 1", '{ 2 = "127.0.0.1:7402", 1'), ("--id", "1")
    if by_name:
        seeds = 'advertise = "127.0.0.1:7401"\nseeds = ["127.0.0.1:7401", "127.0.0.1:7402"]\nbootstrap_expect = 2'
        text, which = re.sub("members = .*", seeds, ALONE), ("--name", "a")
    with serving(tmp_path, text, (1,)) as [served]:
        served.start(*which)
        served.wait_answer("/raft/healthz")
        assert served.call("GET", "/raft/readyz")[0] == 503
        error(served.call("GET", "/keys/a"), 503)
        assert served.end(how) == Status.OK


@pytest.mark.slow
def test_systemd_is_notified_of_readiness_and_of_stopping(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(tmp_path, ALONE, (1,)) as [served]:
        for path in (str(tmp_path / "notify"), f"\0aioraft-test-{os.getpid()}"):
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
                systemd.settimeout(DEADLINE_S)
                systemd.bind(path)
                monkeypatch.setenv("NOTIFY_SOCKET", path.replace("\0", "@"))
                served.start()
                assert systemd.recv(100) == b"READY=1"
                assert served.end() == Status.OK
                assert systemd.recv(100) == b"STOPPING=1"


@pytest.mark.nightly
def test_milliseconds_are_questioned(tmp_path: pathlib.Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:  # the port is taken, so the node exits at once
        file = tmp_path / "node.toml"
        file.write_text(f"""
            [node]
            id = 1
            members = {{ 1 = "127.0.0.1:0" }}
            data_dir = "{tmp_path}/data"
            [http]
            listen = "127.0.0.1:{taken.getsockname()[1]}"
            [config]
            election_timeout = 1000""")
        said = command("serve", "--config", str(file)).stderr
    assert f" WARNING aioraft.serve: {file}: config.election_timeout = 1000 means 1000 seconds: write 1 if" in said


@pytest.mark.slow
def test_a_failed_start_reports_why_and_exits_with_the_status_stopped(tmp_path: pathlib.Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        for listen, http_listen, more, said in (
            (address, "127.0.0.1:0", "", f"listen = '{address}': cannot be bound"),
            ("127.0.0.1:0", address, "", f"http.listen = '{address}' cannot be used (Address already in use)"),
            ("0.0.0.0:0", "127.0.0.1:0", "", "encrypt it with the section [tls]"),
            ("0.0.0.0:0", "127.0.0.1:0", TLS, 'tls.cert = "a.pem": the file cannot be read'),
        ):
            file = tmp_path / "node.toml"
            file.write_text(f"""
                [node]
                id = 1
                members = {{ 1 = "127.0.0.1:7400" }}
                listen = "{listen}"
                data_dir = "{tmp_path}/data"
                [http]
                listen = "{http_listen}"
                [log]
                level = "error"
                {more}""")
            done = command("serve", "--config", str(file))
            assert done.returncode == Status.STOPPED, done
            *logged, last = done.stderr.splitlines()
            assert last.startswith("aioraft serve: ")
            assert said in last
            assert all(" ERROR aioraft." in line for line in logged)
