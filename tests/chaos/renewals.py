"""Renews the certificates and their CA under load, in the steps that docs/operations/security.md describes."""

from __future__ import annotations

import itertools
import pathlib
from collections.abc import Iterator

from cryptography.hazmat.primitives.asymmetric import ec

from tests.chaos.schedule import CERTIFICATES
from tests.support.certificates import Authority

UNTRUSTED_CERTIFICATE_MESSAGE = "is not from a CA that"
"""What both sides log when one does not trust the other's certificate."""


class Certificates:
    """The TLS files of all nodes and clients. Several processes share one certificate."""

    def __init__(self, folder: pathlib.Path) -> None:
        self._folder = folder
        # The keys never change, and each file is replaced atomically: a starting process always finds matching files.
        self._keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in CERTIFICATES}
        self._renewals = self._renewal_steps()
        for _ in CERTIFICATES:
            self.renew()

    def of_node(self, number: int) -> dict[str, str]:
        """Return the files of a node, for `aioraft.TLS`."""
        return self._files(f"peer-{number % (len(CERTIFICATES) - 1)}")

    def of_client(self) -> dict[str, str]:
        return self._files("client")

    def renew(self) -> None:
        """Write the next certificate, and the CAs that its owners trust from now on."""
        next(self._renewals)

    def _files(self, name: str) -> dict[str, str]:
        return {what: str(self._folder / f"{name}.{what}") for what in ("cert", "key", "ca")}

    def _renewal_steps(self) -> Iterator[None]:
        authorities = (self._authority(number) for number in itertools.count(1))
        signing = next(authorities)
        while True:
            successor = next(authorities)
            for issuer, trusted in (
                (signing, [signing]),
                (signing, [signing, successor]),
                (successor, [signing, successor]),
            ):
                for name in CERTIFICATES:
                    self._write(name, issuer, trusted)
                    yield
            signing = successor

    def _authority(self, number: int) -> Authority:
        folder = self._folder / f"ca-{number}"
        folder.mkdir(parents=True)
        return Authority(folder, folder.name)

    def _write(self, name: str, signing: Authority, trusted: list[Authority]) -> None:
        issued = signing.tls(name, role=name.split("-")[0], key=self._keys[name])
        ca = signing.folder / f"{name}.ca"
        ca.write_bytes(b"".join(authority.file.read_bytes() for authority in trusted))
        for file, new_file in zip(self._files(name).values(), (issued.cert, issued.key, ca), strict=True):
            pathlib.Path(str(new_file)).replace(file)
