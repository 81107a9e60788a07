"""Nodes with TLS: which peers are admitted, the reasons for refusals, and renewal of certificates under load."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import pathlib
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from typing import Any

import pytest

import aioraft
from aioraft._cli._command import ExitStatus as Status
from tests.support.certificates import DAY, Authority
from tests.support.documents import blocks, commands
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.tls_nodes import REFUSALS, config, nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


async def ask(node: aioraft.Node[Any], tls: aioraft.TLS | None, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the `aioraft` command against `node`, by default `aioraft status`."""
    files = {} if tls is None else {"cert": tls.cert, "key": tls.key, "ca": tls.ca}
    options = [word for what, file in files.items() for word in (f"--tls-{what}", str(file))]
    command = [sys.executable, "-m", "aioraft", *(arguments or ("status",)), "--node", node.address, *options]
    return await asyncio.to_thread(
        subprocess.run, command, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )


@pytest.mark.slow
async def test_three_nodes_form_a_cluster_and_propose(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    async with nodes({number: authority.tls(f"node-{number}") for number in (1, 2, 3)}) as cluster:
        results = await asyncio.gather(*(node.propose(b"1", timeout=DEADLINE_S) for node in cluster for _ in range(50)))
        assert sorted(results) == list(range(1, 151))


@pytest.mark.slow
async def test_nodes_with_names_find_each_other(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    with reserved_addresses(3) as members:

        def named() -> list[aioraft.Node[int]]:
            return [
                aioraft.Node(
                    name=f"app-{number}",
                    seeds=list(members.values()),
                    bootstrap_expect=3,
                    advertise=address,
                    data_dir=tmp_path / str(number),
                    state_machine=Adder(),
                    config=config(authority.tls(f"app-{number}")),
                )
                for number, address in members.items()
            ]

        cluster = named()
        async with contextlib.AsyncExitStack() as stack:
            await asyncio.gather(*(stack.enter_async_context(node) for node in cluster))
            assert await cluster[0].propose(b"1") == 1
        # Node 3 returns with an empty disk. It asks the others for a new id, and they accept its certificate.
        shutil.rmtree(tmp_path / "3")
        async with contextlib.AsyncExitStack() as stack:
            again = named()
            await asyncio.gather(*(stack.enter_async_context(node) for node in again))
            assert again[2].id == 4
            assert await again[2].propose(b"1") == 2


@pytest.mark.parametrize("wrong", REFUSALS)
async def test_a_peer_without_a_valid_certificate_is_refused_and_both_sides_report_why(
    wrong: str, tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)
    stranger = Authority(tmp_path, "stranger")
    other: Mapping[str, aioraft.TLS | None] = {
        "plain": None,
        "another CA": dataclasses.replace(stranger.tls("2-stranger"), ca=authority.file),
        "expired": authority.tls("2-expired", life=-DAY),
        "another name": authority.tls("2-elsewhere", host="127.0.0.9"),
        "another role": authority.tls("2-client", role="client"),
    }
    caplog.set_level(logging.INFO, logger="aioraft")
    async with nodes({1: authority.tls("1"), 2: other[wrong]}) as pair:
        for node, reason in zip(pair, REFUSALS[wrong], strict=True):

            def is_reported(node: aioraft.Node[int] = node, reason: str = reason) -> bool:
                said = [it.message for it in caplog.records if getattr(it, "aioraft", {}).get("node") == node.id]
                return reason in (node.status().peers[0].trouble or "") and any(reason in line for line in said)

            await until(is_reported, f"node {node.id} to say {reason!r}: {node.status().peers[0].trouble}")


@pytest.mark.slow
async def test_a_node_that_moves_is_let_in_again_when_its_new_address_is_known(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)

    def node(number: int, members: dict[int, str], host: str = "127.0.0.1") -> aioraft.Node[int]:
        return aioraft.Node(
            id=number,
            members=members,
            data_dir=tmp_path / str(number),
            state_machine=Adder(),
            config=config(authority.tls(f"{number}-at-{host}", host=host)),
        )

    with reserved_addresses(3) as members:
        async with node(1, members) as one, node(2, members):
            async with node(3, members) as three:
                assert await three.propose(b"1", timeout=DEADLINE_S) == 1
            there = members[3].replace("127.0.0.1", "127.0.0.3")
            async with node(3, members | {3: there}, "127.0.0.3") as three:
                reason = "the certificate of node 3 is for 127.0.0.3, and the node is known at 127.0.0.1"
                await until(lambda: reason in (three.status().peers[0].trouble or ""), "the move to be refused")
                await one.update_member(3, address=there, timeout=DEADLINE_S)
                assert await three.propose(b"1", timeout=DEADLINE_S) == 2


@pytest.mark.slow
async def test_a_command_needs_an_admin_certificate(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path)
    own = authority.tls("node")
    async with nodes({1: own}) as (node,):
        await node.ready(timeout=DEADLINE_S)
        done = await ask(node, authority.tls("operator", role="admin"))
        assert (done.returncode, done.stderr) == (Status.OK, "")
        for tls, reason in (
            (own, "commands need one that names aioraft:role:admin"),
            (authority.tls("client", role="client"), "commands need one that names aioraft:role:admin"),
            (None, "accepts connections with TLS only"),
        ):
            done = await ask(node, tls)
            assert (done.returncode, done.stdout) == (Status.UNREACHABLE, "")
            assert reason in done.stderr
        done = await ask(node, None, "status", "--tls-ca", str(authority.file))
        assert done.returncode == Status.USAGE
        assert "--tls-cert is missing" in done.stderr


@pytest.mark.slow
async def test_all_certificates_and_their_ca_are_renewed_under_load(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    old, new = Authority(tmp_path, "old"), Authority(tmp_path, "new")
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(old.file.read_bytes())
    members = {number: dataclasses.replace(old.tls(f"node-{number}"), ca=trusted) for number in (1, 2, 3)}
    operators = {
        "old": dataclasses.replace(old.tls("before", role="admin"), ca=new.file),
        "new": new.tls("after", role="admin"),
    }

    def ended() -> list[str]:
        return [record.message for record in caplog.records if "a connection ended" in record.message]

    async with nodes(members) as cluster:
        done = False

        async def load(node: aioraft.Node[int]) -> int:
            count = 0
            while not done:
                await node.propose(b"1", timeout=DEADLINE_S)
                count += 1
            return count

        async def answers(node: aioraft.Node[int], operator: str) -> None:
            # Each command opens a new connection, and so shows which certificates the node uses.
            async with asyncio.timeout(DEADLINE_S):
                while (await ask(node, operators[operator])).returncode != Status.OK:
                    pass

        await cluster[0].propose(b"0", timeout=DEADLINE_S)
        caplog.clear()
        caplog.set_level(logging.DEBUG, logger="aioraft.transport")
        working = [asyncio.create_task(load(node)) for node in cluster]
        # Trust both CAs, replace the certificates, then trust only the new CA. At each step the nodes trust each other.
        trusted.write_bytes(old.file.read_bytes() + new.file.read_bytes())
        for number in members:
            new.tls(f"node-{number}")
        for node in cluster:
            await answers(node, "old")
        trusted.write_bytes(new.file.read_bytes())
        for node in cluster:
            await answers(node, "new")
        done = True
        counts = await asyncio.gather(*working)
        assert await cluster[0].propose(b"0") == sum(counts)
        assert all(count > 0 for count in counts)
        assert ended() == [], "no connection was dropped for it"
    assert ended(), "closing the nodes must log ended connections, or the check above proves nothing"


@pytest.mark.slow
async def test_a_certificate_that_is_about_to_expire_is_warned_of_until_it_is_renewed(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)
    operator = authority.tls("operator", role="admin")
    async with nodes({1: authority.tls("node", life=20 * DAY)}) as (node,):
        await node.ready(timeout=DEADLINE_S)
        said = r'TLS\(cert=".*node\.pem"\): a certificate in it expires in (19|20) days: write a new one in its place'
        assert re.match(said, node.status().certificates_trouble or "")
        expires = node.status().certificates_expire
        assert expires is not None
        assert 19 * DAY.total_seconds() < expires - time.time() <= 20 * DAY.total_seconds()

        def warned() -> list[str]:
            return [record.levelname for record in caplog.records if "expires in" in record.message]

        await until(lambda: warned() == ["WARNING"], "a warning")
        done = await ask(node, operator)
        assert re.search(said, done.stdout), done
        authority.tls("node")
        async with asyncio.timeout(DEADLINE_S):
            while node.status().certificates_trouble is not None:
                await ask(node, operator)  # a connection makes the node check its files, at most once a second
        assert (await ask(node, operator)).returncode == Status.OK


@pytest.mark.slow
async def test_a_missing_intermediate_is_named_on_both_sides(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    root = Authority(tmp_path)
    between = root.intermediate("between")
    tls = dataclasses.replace(between.tls("2"), ca=root.file)
    assert isinstance(tls.cert, pathlib.Path)
    async with nodes({1: root.tls("1"), 2: tls}) as (one, two):

        def both_refuse() -> bool:
            return all("an intermediate CA's is missing" in (it.status().peers[0].trouble or "") for it in (one, two))

        await until(both_refuse, "both to refuse the other")
        assert "append the certificate of the intermediate CA" in (two.status().certificates_trouble or "")
        assert one.status().certificates_trouble is None
        tls.cert.write_bytes(tls.cert.read_bytes() + between.file.read_bytes())
        assert await two.propose(b"1", timeout=DEADLINE_S) == 1
        await until(lambda: two.status().certificates_trouble is None, "the new file to be seen")


async def test_without_tls_a_node_stays_on_loopback_or_warns_at_every_start(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    def node(settings: aioraft.Config) -> aioraft.Node[int]:
        members = {1: "127.0.0.1:7400"}
        return aioraft.Node(
            id=1,
            members=members,
            listen="0.0.0.0:0",
            data_dir=tmp_path / "data",
            state_machine=Adder(),
            config=settings,
        )

    def warnings() -> list[str]:
        return [record.message for record in caplog.records if "insecure=True" in record.message]

    with pytest.raises(aioraft.ConfigError, match="other machines can reach"):
        await node(config(None)).start()
    for starts in (1, 2):
        async with node(dataclasses.replace(config(None), insecure=True)):
            assert len(warnings()) == starts
    async with node(config(Authority(tmp_path).tls("node"))):
        assert len(warnings()) == 2, "with TLS there is nothing to warn of"


async def test_an_unreadable_tls_file_fails_the_start(tmp_path: pathlib.Path) -> None:
    tls = Authority(tmp_path).tls("node")
    missing = dataclasses.replace(tls, ca=tmp_path / "missing.pem")
    with pytest.raises(aioraft.ConfigError, match=r"TLS\(ca=.*missing\.pem.*cannot be read"):
        async with nodes({1: missing}):
            pass


async def test_fields_are_checked() -> None:
    for fields, expected in (
        ({"ca": None}, "TLS.ca = None: it must be the path"),
        ({"ca": ""}, "TLS.ca = '': it must be the path"),
        ({"ca": "ca.pem", "cert": "a.pem"}, "TLS.key is missing"),
        ({"ca": "ca.pem", "key": "a.key"}, "TLS.cert is missing"),
        ({"ca": "ca.pem", "anonymous": "admin"}, "TLS.anonymous = 'admin': it must be"),
    ):
        with pytest.raises(aioraft.ConfigError, match=re.escape(expected)):
            aioraft.TLS(**fields)
    with pytest.raises(aioraft.ConfigError, match="a node needs a certificate"):
        async with nodes({1: aioraft.TLS(ca="ca.pem")}):
            pass
    with pytest.raises(aioraft.ConfigError, match=r"Config\.tls = 'ca\.pem'"):
        aioraft.Config(tls="ca.pem")
    with pytest.raises(aioraft.ConfigError, match="insecure = True with tls"):
        aioraft.Config(tls=aioraft.TLS(ca="ca", cert="cert", key="key"), insecure=True)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("openssl") is None, reason="the documentation makes certificates with openssl")
async def test_the_documented_commands_make_certificates_that_work(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for command in commands("docs/guide/production.md"):
        await asyncio.to_thread(subprocess.run, command, shell=True, cwd=tmp_path, capture_output=True, check=True)
    (program,) = blocks("docs/operations/security.md", "python")
    monkeypatch.chdir(tmp_path)
    shown: dict[str, Any] = {}
    exec(program, shown)
    tls = shown["config"].tls
    operator = aioraft.TLS(cert=tmp_path / "operator.pem", key=tmp_path / "operator.key", ca=tmp_path / "ca.pem")
    async with nodes({1: tls}) as (node,):
        await node.ready(timeout=DEADLINE_S)
        done = await ask(node, operator)
        assert (done.returncode, done.stderr) == (Status.OK, "")
