"""Certificates as OpenSSL writes them: the documented algorithms work, and errors name the others."""

from __future__ import annotations

import os
import pathlib
import shutil
import subprocess

import pytest
from cryptography import x509

import aioraft
from tests.support.processes import DEADLINE_S
from tests.support.tls_nodes import config, nodes
from tests.support.waiting import until

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.processes,
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("openssl") is None, reason="the certificates are made with openssl"),
]

CURVE = "ec -pkeyopt ec_paramgen_curve:"
P256 = f"{CURVE}P-256"
PSS = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:"
WITHOUT_KEY_ID = f"-config {os.devnull} -addext authorityKeyIdentifier=none"
"""OpenSSL needs these options to sign with a version 1 CA, which has no key identifier."""


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def openssl(arguments: str) -> None:
    subprocess.run(["openssl", *arguments.split()], check=True, capture_output=True)


def make_ca(name: str = "ca", key: str = P256, options: str = "") -> None:
    openssl(f"req -x509 -newkey {key} -nodes -days 400 -subj /CN={name} -keyout {name}.key -out {name}.pem {options}")


def issue(name: str, key: str = P256, options: str = "", *, ca: str = "ca", host: str = "IP:127.0.0.1") -> aioraft.TLS:
    extensions = f"-addext basicConstraints=CA:FALSE -addext subjectAltName={host}"
    make_ca(name, key, f"-CA {ca}.pem -CAkey {ca}.key {extensions} {options}")
    if ca != "ca":
        append(f"{name}.pem", f"{ca}.pem")
    return aioraft.TLS(cert=f"{name}.pem", key=f"{name}.key", ca="ca.pem")


def append(path: str, other: str) -> None:
    with pathlib.Path(path).open("ab") as file:
        file.write(pathlib.Path(other).read_bytes())


def issue_version_1(name: str, signer: str = "-CA ca.pem -CAkey ca.key") -> None:
    openssl(f"req -newkey {P256} -nodes -subj /CN={name} -keyout {name}.key -out request")
    openssl(f"x509 -req -in request {signer} -days 400 -out {name}.pem")
    if x509.load_pem_x509_certificate(pathlib.Path(f"{name}.pem").read_bytes()).version != x509.Version.v1:
        pytest.skip("OpenSSL 3.2 and later write version 3")


async def check_works(tls: aioraft.TLS) -> None:
    async with nodes({1: tls}) as (node,), aioraft.connect(node.address, config=config(tls)) as client:
        assert await client.propose(b"1", timeout=DEADLINE_S) == 1
        assert node.status().certificates_trouble is None


async def trouble_and_refusal(tls: aioraft.TLS) -> tuple[str, str]:
    """Return what a node says about its own certificate, and what a client says about it."""
    async with nodes({1: tls}) as (node,):
        with pytest.raises(aioraft.ConfigError) as refusal:
            await aioraft.connect(node.address, config=config(tls), timeout=DEADLINE_S).start()
        return node.status().certificates_trouble or "", str(refusal.value)


async def check_start_fails(tls: aioraft.TLS, cause: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=cause):
        async with nodes({1: tls}):
            pass
    with pytest.raises(aioraft.ConfigError, match=cause):
        async with nodes({1: issue("sound")}) as (node,):
            await aioraft.connect(node.address, config=config(tls), timeout=DEADLINE_S).start()


@pytest.mark.parametrize("key", [P256, f"{CURVE}P-384", "ed25519", "rsa:2048", "rsa:3072", "rsa:4096"])
async def test_a_documented_key_works(key: str) -> None:
    make_ca()
    await check_works(issue("node", key))


@pytest.mark.parametrize(
    ("ca_key", "signatures"),
    [
        (P256, ["-sha256", "-sha384"]),
        (f"{CURVE}P-384", ["-sha256", "-sha384"]),
        ("ed25519", [""]),
        ("rsa:2048", ["-sha256", "-sha384", "-sha512"]),
        ("rsa:2048", [f"-sha{bits} {PSS}digest" for bits in (256, 384, 512)]),
    ],
)
async def test_a_documented_signature_works(ca_key: str, signatures: list[str]) -> None:
    make_ca(key=ca_key)
    for signature in signatures:
        await check_works(issue("node", options=signature))


async def test_the_version_and_own_signature_of_a_trusted_ca_do_not_matter() -> None:
    make_ca(options="-sha512")
    await check_works(issue("node"))
    issue_version_1("ca", "-signkey ca.key")
    tls = issue("node", options=WITHOUT_KEY_ID)
    append("node.pem", "ca.pem")
    await check_works(tls)


@pytest.mark.parametrize(
    ("key", "cause"),
    [
        (f"{CURVE}P-521", "P-521"),
        (f"{CURVE}secp256k1", "secp256k1"),
        (f"{P256} -pkeyopt ec_param_enc:explicit", "explicit parameters"),
        ("ed448", "Ed448"),
        ("rsa:1024", "1024 bits"),
        ("rsa:2560", "2560 bits"),
        ("rsa-pss", "RSA-PSS"),
    ],
)
async def test_an_unsupported_key_is_named(key: str, cause: str) -> None:
    make_ca()
    await check_start_fails(issue("node", key), rf"TLS\(key=.*{cause}")


@pytest.mark.parametrize("signer", ["ca", "intermediate"])
@pytest.mark.parametrize(
    ("ca_key", "signature", "cause"),
    [
        (P256, "-sha512", "ECDSA and SHA-512"),
        (P256, "-sha1", "ECDSA and SHA-1"),
        (P256, "-sha3-256", "OID 2.16.840.1.101.3.4.3.10"),
        (f"{CURVE}P-521", "", "ECDSA on P-521"),
        ("ed448", "", "Ed448"),
        ("rsa:1024", "", "2048 to 8192 bits"),
        ("rsa:2048", "-sha1", "RSA and SHA-1"),
        ("rsa:2048", f"{PSS}max", "RSA-PSS parameters"),
    ],
)
async def test_an_unsupported_signature_is_named(signer: str, ca_key: str, signature: str, cause: str) -> None:
    if signer == "ca":
        make_ca(key=ca_key)
    else:
        make_ca()
        make_ca(signer, ca_key, "-CA ca.pem -CAkey ca.key")
    for message in await trouble_and_refusal(issue("node", options=signature, ca=signer)):
        assert cause in message


async def test_a_client_with_an_unsupported_signature_is_told_so(caplog: pytest.LogCaptureFixture) -> None:
    make_ca()
    client = config(issue("client", options="-sha512"))
    async with nodes({1: issue("node")}) as (node,):
        with pytest.raises(aioraft.ConfigError, match="unsupported algorithm"):
            await aioraft.connect(node.address, config=client, timeout=DEADLINE_S).start()
        await until(lambda: "ECDSA and SHA-512" in caplog.text, "the node to log the algorithm")


async def test_another_ca_of_the_same_name_is_not_blamed_on_its_algorithm() -> None:
    make_ca(key="ed25519")
    tls = issue("node")
    make_ca()
    trouble, refusal = await trouble_and_refusal(tls)
    assert "neither in ca=" in trouble
    assert "not from a CA that is trusted here" in refusal


async def test_a_version_1_certificate_is_named() -> None:
    make_ca()
    issue_version_1("node")
    await check_start_fails(aioraft.TLS(cert="node.pem", key="node.key", ca="ca.pem"), r"TLS\(cert=.*version 1")


async def test_a_version_1_intermediate_is_named() -> None:
    make_ca()
    issue_version_1("intermediate")
    for message in await trouble_and_refusal(issue("node", options=WITHOUT_KEY_ID, ca="intermediate")):
        assert "version 1" in message


async def test_an_unknown_critical_extension_is_blamed_on_the_certificate() -> None:
    make_ca()
    tls = issue("node", options="-addext 1.2.3.4=critical,ASN1:NULL")
    await check_start_fails(tls, r"TLS\(cert=.*critical extension")


async def test_an_ip_address_written_as_a_dns_name_is_named() -> None:
    make_ca()
    _, refusal = await trouble_and_refusal(issue("node", host="DNS:127.0.0.1"))
    assert "127.0.0.1 as a DNS name" in refusal
