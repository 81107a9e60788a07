"""Keys, tokens and payloads appear in no error, log record, `repr` or page, even if a key's file is malformed."""

from __future__ import annotations

import asyncio
import base64
import dataclasses
import json
import pathlib
import re
import socket
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat

import aioraft
from aioraft import _cli
from aioraft._cli._server._settings import Http, read_settings
from aioraft._web._report import report
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.certificates import Authority
from tests.support.driver_help import DEADLINE
from tests.support.machines import Adder

READABLE: dict[str, Callable[[str], bytes]] = {
    "as it was": str.encode,
    "CRLF": lambda pem: pem.replace("\n", "\r\n").encode(),
    "no final line break": lambda pem: pem.rstrip().encode(),
    "bag attributes": lambda pem: f"Bag Attributes\n    friendlyName: né\nKey Attributes: <None>\n{pem}".encode(),
}
"""Changes to a PEM file after which it must still be readable."""

UNREADABLE: dict[str, tuple[Callable[[str], bytes], str]] = {
    "no line breaks": (lambda pem: pem.replace("\n", "").encode(), "shares its line"),
    "spaces for line breaks": (lambda pem: pem.replace("\n", " ").encode(), "shares its line"),
    "literal \\n": (lambda pem: pem.replace("\n", "\\n").encode(), "escaped"),
    "byte-order mark": (lambda pem: pem.encode("utf-8-sig"), "byte order mark"),
    "indented": (lambda pem: pem.replace("\n", "\n    ").encode(), "indented"),
    "UTF-16": (lambda pem: pem.encode("utf-16"), "UTF-16"),
    "cut off": (lambda pem: pem[: len(pem) // 2].encode(), "truncated"),
    "without its beginning": (lambda pem: pem[40:].encode(), "is missing"),
    "without marks": (lambda pem: "".join(pem.splitlines()[1:-1]).encode(), "begins with -----BEGIN"),
    "one letter is none": (lambda pem: pem.replace("\nM", "\n*M").encode(), "not base64"),
    "encrypted": (lambda pem: private(pem, serialization.BestAvailableEncryption(b"secret")), "is encrypted"),
    "binary": (lambda pem: private(pem, serialization.NoEncryption(), Encoding.DER), "a binary form"),
}
"""Changes that make a key unreadable, each with the cause that the error must name."""


def private(pem: str, encryption: Any, encoding: Encoding = Encoding.PEM) -> bytes:
    key = serialization.load_pem_private_key(pem.encode(), None)
    return key.private_bytes(encoding, PrivateFormat.PKCS8, encryption)


class Secret:
    """A private key, and its fragments in each encoding in which they could leak."""

    def __init__(self, pem: str) -> None:
        self.pem = pem
        body = "".join(line for line in pem.splitlines() if not line.startswith("-"))
        der = base64.b64decode(body)
        # Skip the beginning, which names the curve and is the same in every key.
        self._parts = {body[at : at + 12] for at in range(48, len(body) - 12)}
        self._parts |= {der[at : at + 6].hex() for at in range(36, len(der) - 6)}
        for encoded in (body.encode(), der):
            self._parts |= {", ".join(map(str, encoded[at : at + 5])) for at in range(48, len(encoded) - 5)}

    def check(self, *said: str) -> None:
        for text in said:
            plain = re.sub(r"\s+|\\n", "", text)
            found = [part for part in self._parts if part in text or part in plain]
            assert not found, text


def error_text(error: BaseException) -> str:
    return "".join(traceback.format_exception(error)) + repr(error)


@pytest.fixture
def all_logs(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    caplog.set_level(1, logger="aioraft")
    yield caplog


@pytest.fixture
def listener() -> Iterator[str]:
    """Yield the address of a listener that never answers. Clients read their TLS files only once they connect."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield f"127.0.0.1:{listening.getsockname()[1]}"


def node(tls: aioraft.TLS) -> aioraft.Node[int]:
    members = {1: "127.0.0.1:7400"}  # this address is never dialled
    config = dataclasses.replace(TEST_CONFIG, tls=tls)
    return aioraft.Node(
        id=1, members=members, listen="127.0.0.1:0", data_dir=None, state_machine=Adder(), config=config
    )


async def command(*arguments: str) -> int:
    """Run the `aioraft` command in a thread, so that this process's node keeps running."""
    return await asyncio.to_thread(_cli.main, arguments)


def options(tls: aioraft.TLS) -> list[str]:
    return [f"--tls-{field}={getattr(tls, field)}" for field in ("cert", "key", "ca")]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_readable_files_work_and_their_keys_do_not_leak(
    tmp_path: pathlib.Path, all_logs: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    authority = Authority(tmp_path)
    own, admin = authority.tls("node"), authority.tls("operator", role="admin")
    files = {
        pathlib.Path(file): pathlib.Path(file).read_text()
        for tls in (own, admin)
        for file in (tls.cert, tls.key)
        if file
    }
    ca = authority.file.read_text()
    secrets = [Secret(text) for path, text in files.items() if path.suffix == ".key"]
    for way, change in READABLE.items():
        for path, text in files.items():
            path.write_bytes(change(text))
        authority.file.write_bytes(change(ca + ca))
        async with node(own) as running:
            await running.propose(b"1", timeout=DEADLINE)
            assert await command("status", "--node", running.address, *options(admin)) == 0, way
            client = aioraft.connect(running.address, config=running.config)
            async with client:
                await client.propose(b"1")
            shown = [repr(running), repr(running.config), json.dumps(report(running)), repr(client)]
        for secret in secrets:
            secret.check(all_logs.text, *capsys.readouterr(), *shown)
        all_logs.clear()


@pytest.mark.asyncio
async def test_key_and_certificates_may_share_one_file(tmp_path: pathlib.Path) -> None:
    own = Authority(tmp_path).tls("node")
    assert own.cert is not None
    assert own.key is not None
    one = tmp_path / "all.pem"
    parts = [pathlib.Path(file).read_text() for file in (own.cert, own.key, own.ca)]
    one.write_text("".join(parts))
    async with node(aioraft.TLS(cert=one, key=one, ca=own.ca)) as running:
        assert await running.propose(b"1", timeout=DEADLINE) == 1


@pytest.mark.slow
@pytest.mark.asyncio
async def test_an_unreadable_key_is_refused_with_the_cause_and_does_not_leak(
    listener: str, tmp_path: pathlib.Path, all_logs: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    good = Authority(tmp_path).tls("node")
    assert good.key is not None
    assert good.cert is not None
    path = pathlib.Path(good.key)
    secret = Secret(path.read_text())
    for way, (change, cause) in UNREADABLE.items():
        path.write_bytes(change(secret.pem))
        said: list[str] = []
        # Pass the damaged file as the key, as the certificate and as the CA.
        for tls in (good, dataclasses.replace(good, cert=path), dataclasses.replace(good, ca=path)):
            with pytest.raises(aioraft.ConfigError) as refused:
                await node(tls).start()
            said.append(error_text(refused.value))
            client = aioraft.connect(listener, config=aioraft.Config(tls=tls), timeout=0.1)
            with pytest.raises(aioraft.RaftError) as lost:
                await client.start()
            said += [error_text(lost.value), repr(tls)]
            assert await command("status", "--node", listener, *options(tls)) != 0
        if way == "cut off":  # one case is enough: `aioraft serve` starts a node, as this test does
            said.append(await run_failing_serve(tmp_path, good))
            assert "tls.key = " in said[-1]
            assert "Traceback" not in said[-1]
        assert cause in said[0], (way, said[0])
        secret.check(all_logs.text, *capsys.readouterr(), *said)
        all_logs.clear()
    for change in READABLE.values():
        path.write_bytes(change(secret.pem))
        for tls in (dataclasses.replace(good, cert=path), dataclasses.replace(good, ca=path)):
            with pytest.raises(aioraft.ConfigError, match="but a private key: are cert= and key= mixed up") as refused:
                await node(tls).start()
            secret.check(all_logs.text, error_text(refused.value))


def test_the_leak_check_detects_a_leaked_key(tmp_path: pathlib.Path) -> None:
    pem = pathlib.Path(str(Authority(tmp_path).tls("node").key)).read_text()
    line = pem.splitlines()[2]
    for way in (pem, line, repr(pem), str(list(line.encode())), str(list(base64.b64decode(line[:40])))):
        with pytest.raises(AssertionError):
            Secret(pem).check(f"wrong: {way}")


async def run_failing_serve(folder: pathlib.Path, tls: aioraft.TLS) -> str:
    """Run `aioraft serve`, which must fail, and return its output."""
    settings = folder / "node.toml"
    settings.write_text(
        f'[node]\nid = 1\nmembers = {{1 = "127.0.0.1:7400"}}\nlisten = "127.0.0.1:0"\ndata_dir = "{folder}/data"\n'
        f'[http]\nlisten = "127.0.0.1:0"\n[tls]\ncert = "{tls.cert}"\nkey = "{tls.key}"\nca = "{tls.ca}"\n'
    )
    program = [sys.executable, "-m", "aioraft", "serve", "--config", str(settings)]
    done = await asyncio.to_thread(
        subprocess.run, program, capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    assert done.returncode != 0
    return done.stdout + done.stderr


@pytest.mark.slow
def test_a_key_given_instead_of_its_path_does_not_leak(
    listener: str, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    good = Authority(tmp_path).tls("node")
    secret = Secret(pathlib.Path(str(good.key)).read_text())
    body = "".join(secret.pem.splitlines()[1:-1])
    said: list[str] = []
    for text in (secret.pem, secret.pem.replace("\n", "\\n"), secret.pem.replace("\n", ""), body, secret.pem.encode()):
        for make in (
            lambda text: aioraft.TLS(ca="ca.pem", cert="node.pem", key=text),
            lambda text: aioraft.TLS(ca=text),
            lambda text: aioraft.Config(tls=text),
            lambda text: read_settings(
                f"[node]\nid = 1\ndata_dir = 'x'\n[tls]\nca = 'ca'\ncert = 'c'\nkey = '''{text}'''"
            ),
        ):
            with pytest.raises(aioraft.ConfigError) as refused:
                make(text)
            said.append(error_text(refused.value))
        if isinstance(text, str):
            arguments = ["status", "--node", listener, "--tls-cert", "a", "--tls-ca", "b"]
            for wrong in ([*arguments, "--tls-key", text], [*arguments, "--tls-key", *text.split()], [text]):
                with pytest.raises(SystemExit):
                    raise SystemExit(_cli.main(wrong))
            monkeypatch.setenv("AIORAFT_TLS_KEY", text)
            assert _cli.main(arguments) == 2
            monkeypatch.delenv("AIORAFT_TLS_KEY")
    assert "must be a path" in said[0]
    secret.check(*said, *capsys.readouterr())


def test_tokens_are_not_shown() -> None:
    token = "a-token-{id}-{name}-that-nobody-guesses"
    text = f"[node]\nid = 1\ndata_dir = 'x'\n[http]\ntoken = '{token}'"
    with pytest.raises(aioraft.ConfigError) as refused:
        read_settings(text)
    assert "nobody-guesses" not in error_text(refused.value)
    assert "nobody-guesses" not in repr(Http(token=token))


@pytest.mark.asyncio
async def test_payloads_are_not_shown(all_logs: pytest.LogCaptureFixture) -> None:
    assert "secret" not in repr(aioraft.Entry(1, 1, b"secret"))
    async with Cluster(2, Adder) as cluster:
        running = await cluster.leader()
        with pytest.raises(aioraft.ApplyError):
            await running.propose(b"secret")  # not a number, so `apply` raises
        for call in (running.propose_many(["secret"]), running.query("secret")):
            with pytest.raises(TypeError) as refused:
                await call
            assert "secret" not in str(refused.value)
    decimals = ", ".join(map(str, b"secret"))
    raft = [record.getMessage() for record in all_logs.records if record.name == "aioraft.raft"]
    assert decimals not in "".join(raft)  # can fail only in a debug build, where raft-rs logs whole Raft messages
