"""What a node reports about the certificates that it loads, and what happens to open connections."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import pathlib
import ssl
from typing import Any

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

import aioraft
from aioraft._binding._wire._admin import AdminError
from aioraft._core import AdminClient
from aioraft.sqlite import Database
from tests.support.certificates import DAY, Authority
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.tls_nodes import config, nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]


@pytest.fixture(autouse=True)
def log_reloads(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", logger="aioraft")


async def reload(node: aioraft.Node[Any], caplog: pytest.LogCaptureFixture, outcome: str = "reloaded the TLS") -> None:
    """Wait until `node` logs `outcome` for its changed files. A handshake makes it check them, at most once a second."""
    first = len(caplog.records)

    def has_reloaded() -> bool:
        reloads = [record for record in caplog.records[first:] if outcome in record.message]
        return any(vars(record)["aioraft"]["node"] == node.id for record in reloads)

    port = int(node.address.rpartition(":")[2])
    async with asyncio.timeout(DEADLINE_S):
        while not has_reloaded():
            with contextlib.suppress(OSError):
                await asyncio.open_connection("127.0.0.1", port, ssl=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
            await asyncio.sleep(0.1)


def trouble(node: aioraft.Node[Any]) -> str:
    return node.status().certificates_trouble or ""


class Rotation:
    """An old and a new CA, and a file that contains both until `remove_old` is called."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.old = Authority(folder, "old")
        self.new = Authority(folder, "new")
        self.trusted = folder / "trusted.pem"
        self.trusted.write_bytes(self.old.file.read_bytes() + self.new.file.read_bytes())

    def tls(self, authority: Authority, name: str, role: str | None = None) -> aioraft.TLS:
        return dataclasses.replace(authority.tls(name, role=role), ca=self.trusted)

    def remove_old(self) -> None:
        self.trusted.write_bytes(self.new.file.read_bytes())


@pytest.mark.slow
async def test_a_wrong_renewal_is_reported_until_it_is_corrected(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)

    async def renew(cause: str, **fields: Any) -> None:
        authority.tls("node", **fields)
        await reload(node, caplog)
        await until(lambda: cause in trouble(node) and trouble(node) in caplog.text, f"a warning of {cause}")

    async with nodes({1: authority.tls("node")}) as (node,):
        await renew("key usage", host="127.0.0.8", usage=ExtendedKeyUsageOID.SERVER_AUTH)
        await renew("is for 127.0.0.9", host="127.0.0.9")
        authority.tls("node")
        await reload(node, caplog)
        await until(lambda: not trouble(node), "the warning to end")


@pytest.mark.slow
async def test_a_bundle_that_would_load_partly_leaves_the_old_cas_in_use(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    cas = Rotation(tmp_path)
    client_tls = dataclasses.replace(cas.old.tls("client"), ca=cas.new.file)
    async with nodes({1: cas.tls(cas.new, "node")}) as (node,):
        # rustls alone would skip the old CA, which follows the byte order mark.
        cas.trusted.write_text(cas.trusted.read_text(), encoding="utf-8-sig")
        await reload(node, caplog, "byte order mark")
        assert "the old ones stay in use" in caplog.text
        async with aioraft.connect(node.address, config=config(client_tls)) as client:
            assert await client.propose(b"1", timeout=DEADLINE_S) == 1


@pytest.mark.parametrize("is_named", [False, True])
async def test_a_new_node_with_an_unreadable_file_neither_opens_its_database_nor_asks_its_seeds(tmp_path, is_named):
    tls = Authority(tmp_path).tls("node")
    file = pathlib.Path(tls.ca)
    file.write_text(file.read_text(), encoding="utf-16")
    with reserved_addresses(2) as members:
        place = {"id": 1, "members": members}
        if is_named:
            place = {"name": "one", "seeds": [members[2]], "listen": members[1], "advertise": members[1]}
        node = aioraft.Node(**place, data_dir=tmp_path / "data", state_machine=Database(), config=config(tls))
        with pytest.raises(aioraft.ConfigError, match="UTF-16"):
            await asyncio.wait_for(node.start(), DEADLINE_S)
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
@pytest.mark.parametrize("field", ["cert", "key", "ca"])
@pytest.mark.parametrize("is_named", [False, True])
async def test_an_unreadable_file_is_refused_before_the_data_directory_changes(
    tmp_path: pathlib.Path, field: str, is_named: bool
) -> None:
    tls = Authority(tmp_path).tls("node")
    data_dir = tmp_path / "data"

    def contents() -> dict[pathlib.Path, bytes | None]:
        return {path: path.read_bytes() if path.is_file() else None for path in data_dir.rglob("*")}

    with reserved_addresses(1) as members:
        place: dict[str, Any] = {"id": 1, "members": members}
        if is_named:
            address = members[1]
            place = {"name": "one", "seeds": [address], "bootstrap_expect": 1, "listen": address, "advertise": address}

        def make_node() -> aioraft.Node[int]:
            return aioraft.Node(**place, data_dir=data_dir, state_machine=Adder(), config=config(tls))

        async with make_node() as node:
            await node.propose(b"1", timeout=DEADLINE_S)
        before = contents()
        file = pathlib.Path(getattr(tls, field))
        file.write_text(file.read_text(), encoding="utf-8-sig")
        with pytest.raises(aioraft.ConfigError, match=f"{field}=.*{file.name}.*byte order mark"):
            await make_node().start()
        assert contents() == before


async def test_a_certificate_that_peers_would_reject_is_reported_at_the_start(tmp_path: pathlib.Path) -> None:
    replaced = Authority(tmp_path)
    authority = Authority(tmp_path)
    causes = {
        authority.tls("usage", usage=ExtendedKeyUsageOID.CLIENT_AUTH): "key usage",
        authority.tls("role", role="client"): "other roles",
        replaced.tls("replaced"): "neither in ca=",
    }
    for tls, cause in causes.items():
        async with nodes({1: tls}) as (node,):
            assert cause in trouble(node)


@pytest.mark.slow
async def test_a_renewal_needs_no_name_that_the_node_never_had(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = Authority(tmp_path)
    async with nodes({1: authority.tls("node", host="127.0.0.9")}) as (node,):
        expiry = node.status().certificates_expire
        authority.tls("node", host="127.0.0.9", life=90 * DAY)
        await reload(node, caplog)
        await until(lambda: node.status().certificates_expire != expiry, "the status to show the renewal")
        assert not trouble(node)


async def test_an_expired_ca_stays_trusted_and_hides_no_other_expiry(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path, life=-DAY)
    tls = authority.tls("node")
    with (tmp_path / "node.pem").open("ab") as chain:
        chain.write(authority.file.read_bytes())
    async with nodes({1: tls}) as (node,), aioraft.connect(node.address, config=config(tls)):
        assert "still accepts" in trouble(node)
    async with nodes({1: authority.tls("node", life=DAY / 2)}) as (node,):
        assert "expires within a day" in trouble(node)


@pytest.mark.slow
async def test_a_client_of_a_removed_ca_is_disconnected_until_it_is_renewed(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    cas = Rotation(tmp_path)
    async with (
        nodes({1: cas.tls(cas.new, "node")}) as (node,),
        aioraft.connect(node.address, config=config(cas.tls(cas.old, "late"))) as late,
        aioraft.connect(node.address, config=config(cas.tls(cas.new, "renewed"))) as renewed,
        late.lock("kept"),
    ):
        cas.remove_old()
        await reload(node, caplog)
        proposal = asyncio.ensure_future(late.propose(b"10", timeout=DEADLINE_S))
        await until(lambda: "not from a CA that it trusts" in caplog.text, "the client to be rejected")
        assert await renewed.propose(b"1") == 1
        cas.new.tls("late")
        assert await proposal == 11
        assert caplog.text.count("is lost, looking for another") == 1


@pytest.mark.slow
async def test_a_tool_of_a_removed_ca_is_disconnected(tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture) -> None:
    cas = Rotation(tmp_path)
    caplog.set_level("DEBUG", logger="aioraft")
    async with nodes({1: cas.tls(cas.new, "node"), 2: None}) as (node, _):
        tool = AdminClient(node.address, cluster="default", tls=cas.tls(cas.old, "operator", role="admin"))
        # Node 2 cannot connect, so the backup waits for a quorum.
        request = asyncio.create_task(
            asyncio.to_thread(tool.backup, str(tmp_path / "backup"), stale=False, groups=False, timeout=DEADLINE_S)
        )
        await until(lambda: "an admin client connected" in caplog.text, "the tool to connect")
        cas.remove_old()
        await reload(node, caplog)
        with pytest.raises(AdminError, match="closed by the other side"):
            await request


@pytest.mark.slow
async def test_a_peer_of_a_removed_ca_stays_connected_and_is_reported_until_it_is_renewed(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    cas = Rotation(tmp_path)
    async with nodes({1: cas.tls(cas.new, "1"), 2: cas.tls(cas.old, "2"), 3: cas.tls(cas.old, "3")}) as (
        one,
        two,
        three,
    ):
        await until(lambda: [peer.connected for peer in one.status().peers] == [True, True], "all to connect")
        cas.new.tls("2")
        await reload(two, caplog)
        cas.remove_old()
        await reload(one, caplog)
        await until(lambda: trouble(one) != "" and trouble(one) in caplog.text, "a warning")
        assert "authenticated node 3;" in trouble(one), "node 2 has an old connection, but a new certificate"
        assert await three.propose(b"1", timeout=DEADLINE_S) == 1
        cas.new.tls("3")
        await until(lambda: not trouble(one), "the warning to end")
        assert " lost: " not in caplog.text
