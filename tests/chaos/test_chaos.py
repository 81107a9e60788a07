"""Tests that `chaos.py` detects violations. Needs the linearizability checker, which `make test-chaos` builds."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import pathlib
import random
import subprocess
import sys
from typing import Any

import pytest
from cryptography import x509

from tests.chaos.chaos import ELECTION_TIMEOUT_S
from tests.chaos.group_notes import KEPT, check_groups
from tests.chaos.history import Recorder, read
from tests.chaos.holders import check_holders
from tests.chaos.network import Network, host_of
from tests.chaos.objects import NOTHING
from tests.chaos.renewals import UNTRUSTED_CERTIFICATE_MESSAGE, Certificates
from tests.chaos.schedule import (
    CERTIFICATES,
    CLIENT_KINDS,
    KINDS,
    LOCK_TTL_S,
    MEMBERSHIP_KINDS,
    draw_changes,
    draw_client_faults,
    draw_faults,
    draw_renewals,
)
from tests.chaos.verdict import check_calls, replicas_agree
from tests.soak.ledger import Ledger
from tests.support.tls_nodes import REFUSALS

DEADLINE_S = 10.0
SECONDS = 40.0
"""A schedule of this length contains every kind of fault."""
CA_ROTATION_STEPS = 3
"""The number of steps in which a CA is replaced."""
MILD_SEED = "8053"
"""A seed with mild faults, so that the cluster works for most of an eight-second run: two kills of the leader, fsyncs
of 20 ms, stalls and broken connections.
"""
A = "1.1"
"""The incarnation (one run of a process, named "process.run") whose history these tests write."""


@pytest.mark.parametrize(
    ("breaks", "found"),
    [
        ("stale-reads", "has a non-linearizable history"),
        ("retries", "calls are applied twice: "),
        ("missed-conflict", "has committed, though it read the key"),
        ("phantom", "missed a phantom"),
        ("half-transaction", "whole transactions leave"),
        ("early-fence", "after the next holder"),
    ],
)
def test_a_run_with_a_deliberate_bug_fails(tmp_path: pathlib.Path, breaks: str, found: str) -> None:
    program = pathlib.Path(__file__).with_name("chaos.py")
    broken = subprocess.run(
        [sys.executable, program, "--seconds", "8", "--seed", MILD_SEED, "--static", "--break", breaks],
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        text=True,
    )
    sys.stdout.write(broken.stdout)
    assert broken.returncode == 1
    assert found in broken.stdout
    assert "chaos: recovered" in broken.stdout, "all else is as it should be"
    assert f"again with: make chaos SECONDS=8 NODES=3 SEED={MILD_SEED}" in broken.stdout


# The checks other than linearizability


def write_history(folder: pathlib.Path, *ends: str) -> None:
    """Write a history with one write call for each outcome in `ends`."""
    recorder = Recorder(folder / A)
    for end in ends:
        call = recorder.begin(0, ["write", 5])
        match end:
            case "ok":
                recorder.answer(call, NOTHING)
            case "applied" | "refused" | "unknown":
                recorder.end(call, end)


def report(*applied: str, doubled: tuple[str, ...] = ()) -> dict[str, Any]:
    ledger = Ledger()
    for name in applied:
        ledger.add(name)
    return {"applied": ledger.dump(), "doubled": list(doubled)}


@pytest.mark.parametrize(
    ("ends", "replica_report", "problem"),
    [
        (["ok", "applied"], report(f"{A}.0", f"{A}.1"), None),
        (["ok", "applied"], report(f"{A}.0"), f"1 calls are acknowledged and lost: {A}.1"),
        (["ok"], report(), f"1 calls are acknowledged and lost: {A}.0"),
        (["refused"], report(), None),
        (["refused"], report(f"{A}.0"), f"1 calls are refused and applied: {A}.0"),
        (["unknown"], report(), None),
        (["unknown"], report(f"{A}.0"), None),
        (["ok"], report(f"{A}.0", doubled=(f"{A}.0",)), f"1 calls are applied twice: {A}.0"),
        (["ok"], report(f"{A}.0", "2.1.0"), "1 calls are applied and never asked for: 2.1.0"),
        (["none"], report(), f"1 calls are unfinished, though their process was not killed: {A}.0"),
    ],
)
def test_call_outcomes_are_compared_with_the_applied_commands(
    tmp_path: pathlib.Path, ends: list[str], replica_report: dict[str, Any], problem: str | None
) -> None:
    write_history(tmp_path, *ends)
    counts, problems = check_calls(tmp_path, replica_report, killed=set())
    assert problems == ([] if problem is None else [problem])
    assert counts.total() == len(ends)


def test_calls_of_a_killed_process_may_have_no_end(tmp_path: pathlib.Path) -> None:
    write_history(tmp_path, "ok", "none")
    with (tmp_path / A).open("a") as torn:
        torn.write("1 ok 12")
    assert [call.end for call in read(tmp_path / A).values()] == ["ok", None]
    assert check_calls(tmp_path, report(f"{A}.0"), killed={A})[1] == []


def test_replicas_that_differ_are_found() -> None:
    one = {"index": 5, "digest": "x", "applied": {}}
    assert replicas_agree([one, one])
    assert not replicas_agree([one, one | {"index": 6, "digest": "y"}])
    for other in ({"digest": "y"}, {"applied": {"1.1": "03"}}):
        with pytest.raises(AssertionError, match="the replicas differ at index 5"):
            replicas_agree([one, one | other])


def works(token: int, at_ns: int, *, name: str = "one", lost: bool = False) -> list[Any]:
    return ["works", name, token, at_ns, lost]


def ends(token: int, at_ns: int, *, lost: bool = False) -> list[Any]:
    return ["ends", "one", token, at_ns, lost]


@pytest.mark.parametrize(
    ("notes", "problem"),
    [
        ({A: [works(5, 10), ends(5, 20)], "2.1": [works(6, 30)]}, None),
        ({A: [works(5, 10), works(5, 40, name="other")], "2.1": [works(6, 30)]}, None),
        ({A: [works(5, 10), ends(5, 40)], "2.1": [works(6, 30)]}, f"{A} worked under 'one' with 5 after 2.1 with 6"),
        ({A: [works(5, 10), works(5, 40)], "2.1": [works(6, 30)]}, f"{A} worked under 'one' with 5 after 2.1 with 6"),
        ({A: [works(6, 10), ends(6, 20)], "2.1": [works(5, 30)]}, f"2.1 worked under 'one' with 5 after {A} with 6"),
        ({A: [works(5, 10), ends(5, 20)], "2.1": [works(5, 30)]}, f"2.1 worked under 'one' with 5 after {A} with 5"),
        # A frozen holder may take one more step, if it knows that its lock is lost.
        ({A: [works(5, 10), works(5, 40, lost=True), ends(5, 41, lost=True)], "2.1": [works(6, 30)]}, None),
        (
            {A: [works(5, 10), works(5, 40, lost=True), works(5, 41, lost=True)], "2.1": [works(6, 30)]},
            f"{A} worked under 'one' with 5 after 2.1 with 6",
        ),
        ({A: [["ticks", 7.0, 5]], "2.1": [["ticks", 8.0, 6]]}, None),
        (
            {A: [["ticks", 7.0, 5]], "2.1": [["ticks", 7.0, 6]]},
            "tick 7.0 was claimed with token 5, and tick 7.0 with 6",
        ),
        (
            {A: [["ticks", 7.0, 5]], "2.1": [["ticks", 7.0, 5]]},
            "tick 7.0 was claimed with token 5, and tick 7.0 with 5",
        ),
        (
            {A: [["ticks", 7.0, 6]], "2.1": [["ticks", 8.0, 5]]},
            "tick 7.0 was claimed with token 6, and tick 8.0 with 5",
        ),
    ],
)
def test_lock_violations_and_ticks_claimed_twice_are_found(
    tmp_path: pathlib.Path, notes: dict[str, list[Any]], problem: str | None
) -> None:
    for process, lines in notes.items():
        (tmp_path / process).write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    assert check_holders(tmp_path, 0)[1] == ([] if problem is None else [problem])


def test_a_run_in_which_no_lock_was_held_fails(tmp_path: pathlib.Path) -> None:
    assert check_holders(tmp_path, SECONDS)[1] == ["only 0 locks were held, and 0 ticks claimed"]


def wrote(life: str, began_ns: int, count: int, group: str = "one") -> list[Any]:
    return ["wrote", group, life, began_ns, began_ns + 5, count, []]


REMOVED = ["removed", "one", 20, 30]


@pytest.mark.parametrize(
    ("notes", "problem"),
    [
        ([wrote("a", 10, 1), REMOVED, wrote("a", 29, 2), wrote("b", 40, 1)], None),
        ([wrote("a", 18, 1), REMOVED, wrote("a", 40, 2)], None),  # it may have been created after the removal
        ([wrote("a", 10, 1, "other"), REMOVED, wrote("a", 40, 2, "other")], None),
        ([wrote("a", 10, 1), REMOVED, wrote("a", 40, 2)], "acknowledged a write"),
        ([wrote("a", 10, 1), REMOVED, ["granted", "one", "a", 40, 45]], "acknowledged a lock"),
        ([wrote("a", 10, 1), wrote("a", 20, 1)], "has lost a write"),
        ([wrote("a", 10, 1, KEPT), wrote("b", 20, 1, KEPT)], "was never removed"),
        ([works(9, 10, name="one/it"), REMOVED, works(3, 40, name="one/it")], "worked under 'one/it' with 3"),
    ],
)
def test_violations_in_groups_are_found(tmp_path: pathlib.Path, notes: list[Any], problem: str | None) -> None:
    (tmp_path / A).write_text("".join(f"{json.dumps(line)}\n" for line in notes))
    assert [problem is not None and problem in found for found in check_groups(tmp_path, 0)[1]] == [True] * bool(
        problem
    )


def test_a_run_in_which_no_group_moved_fails(tmp_path: pathlib.Path) -> None:
    assert "only 0 group moves" in check_groups(tmp_path, 600)[1]


# The faults


@pytest.mark.parametrize("nodes", [3, 5])
def test_the_fault_schedule_is_deterministic_and_has_every_kind(nodes: int) -> None:
    for seed in map(str, range(50)):
        faults = draw_faults(seed, SECONDS, nodes, ELECTION_TIMEOUT_S)
        assert faults == draw_faults(seed, SECONDS, nodes, ELECTION_TIMEOUT_S)
        assert {fault.kind for fault in faults} == set(KINDS)
        for one, other in itertools.pairwise(faults):
            assert one.at_s <= other.at_s
        for fault in faults:
            assert fault.at_s + fault.seconds <= SECONDS
            assert fault.nodes or fault.links, fault
            if fault.kind == "frozen":  # long enough for the others to elect, unless the run ends
                assert fault.seconds >= 2 * ELECTION_TIMEOUT_S or fault.at_s + fault.seconds == SECONDS
            if fault.kind == "blocked":  # long enough to lose a lock, unless the run ends
                assert fault.seconds >= LOCK_TTL_S or fault.at_s + fault.seconds == SECONDS
    assert draw_faults("1", SECONDS, nodes, ELECTION_TIMEOUT_S) != draw_faults("2", SECONDS, nodes, ELECTION_TIMEOUT_S)


def test_membership_changes_are_deterministic_and_have_every_kind() -> None:
    for seed in map(str, range(50)):
        changes = draw_changes(seed, SECONDS, 3)
        assert changes == draw_changes(seed, SECONDS, 3)
        assert {change.kind for change in changes} == set(MEMBERSHIP_KINDS)
        assert all(change.at_s + change.seconds <= SECONDS and change.nodes for change in changes)
    assert draw_changes("1", SECONDS, 3) != draw_changes("2", SECONDS, 3)


def test_client_faults_are_deterministic_and_have_every_kind() -> None:
    nodes, clients = 3, 2
    for seed in map(str, range(50)):
        faults = draw_client_faults(seed, SECONDS, nodes, clients)
        assert faults == draw_client_faults(seed, SECONDS, nodes, clients)
        assert {fault.kind for fault in faults} == {*CLIENT_KINDS, "broken"}
        assert all(fault.at_s + fault.seconds <= SECONDS for fault in faults)
        for fault in faults:
            assert all(nodes < client <= nodes + clients for client in (*fault.nodes, *map(max, fault.links)))
        alone = [fault for fault in faults if fault.kind == "client cut off" and fault.nodes]
        assert alone, "in the end it is cut off from all"


def test_all_certificates_and_their_ca_are_renewed_in_every_run() -> None:
    for seed in map(str, range(50)):
        renewals = draw_renewals(seed, SECONDS)
        assert renewals == draw_renewals(seed, SECONDS)
        assert len(renewals) >= CA_ROTATION_STEPS * len(CERTIFICATES)


def test_all_certificates_stay_trusted_while_the_ca_is_replaced(
    tmp_path: pathlib.Path,
) -> None:
    certificates = Certificates(tmp_path)
    issuers = []
    for _ in range(2 * CA_ROTATION_STEPS):
        for _ in CERTIFICATES:
            owners = [read_tls(files) for files in (*map(certificates.of_node, (1, 2, 3)), certificates.of_client())]
            for (issuer, _), (_, trusted) in itertools.product(owners, repeat=2):
                assert issuer in trusted
            issuers.append(owners[0][0])
            certificates.renew()
    assert len(set(issuers)) == 3
    assert issuers[0] not in trusted


def test_a_certificate_that_is_refused_would_be_found_in_the_logs_of_both_sides() -> None:
    assert all(UNTRUSTED_CERTIFICATE_MESSAGE in logged for logged in REFUSALS["another CA"])


def read_tls(files: dict[str, str]) -> tuple[str, list[str]]:
    """Return the certificate's issuer, and the trusted CAs."""
    issuer = x509.load_pem_x509_certificate(pathlib.Path(files["cert"]).read_bytes()).issuer
    authorities = x509.load_pem_x509_certificates(pathlib.Path(files["ca"]).read_bytes())
    return issuer.rfc4514_string(), [authority.subject.rfc4514_string() for authority in authorities]


@pytest.mark.asyncio
async def test_a_blocked_link_buffers_its_traffic_and_loses_nothing() -> None:
    async with asyncio.timeout(DEADLINE_S), echo_server() as address:
        network = Network({1: "nowhere:1", 2: address}, random.Random(1))
        proxy_addresses = await network.start()
        host, port = proxy_addresses[2].split(":")
        reader, writer = await asyncio.open_connection(host, int(port), local_addr=(host_of(1), 0))
        writer.write(b"a")
        assert await reader.readexactly(1) == b"a"
        for link in ((1, 2), (2, 1)):
            with network.links[link].blocked():
                writer.write(b"b")
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(reader.readexactly(1), 0.1)
            assert await reader.readexactly(1) == b"b"
        assert all(link.is_clear for link in network.links.values())

        with network.links[2, 1].blocked():
            network.break_connections([(1, 2)])
            with contextlib.suppress(ConnectionError):
                assert await reader.read() == b""
        writer.close()
        await network.close()


@contextlib.asynccontextmanager
async def echo_server() -> Any:
    """Run an echo server in place of a node, and yield its address."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1000):
                writer.write(data)
        writer.transport.abort()

    server = await asyncio.start_server(echo, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    try:
        yield f"{host}:{port}"
    finally:
        server.close()
