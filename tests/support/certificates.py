"""Certificates for tests, generated at run time."""

from __future__ import annotations

import datetime
import ipaddress
import pathlib
from collections.abc import Sequence

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

import aioraft

DAY = datetime.timedelta(days=1)
DEFAULT_LIFETIME = 400 * DAY
"""The default lifetime of a certificate: long enough that nodes do not warn of its expiry."""
DEFAULT_AGE = 100 * DAY
"""How long a certificate has been valid when it is written. Its `life` is the time that remains."""


class Authority:
    """A CA that writes its own certificate, and those that it signs, to `folder`."""

    def __init__(self, folder: pathlib.Path, name: str = "ca", life: datetime.timedelta = DEFAULT_LIFETIME) -> None:
        self.folder = folder
        self._life = life
        self.file = folder / f"{name}.pem"
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.file.write_bytes(self._signed_ca(self))

    def intermediate(self, name: str) -> Authority:
        """Make a CA whose certificate this one has signed."""
        other = Authority(self.folder, name)
        other.file.write_bytes(self._signed_ca(other))
        return other

    def tls(
        self,
        name: str,
        *,
        host: str | None = "127.0.0.1",
        other_hosts: Sequence[str] = (),
        role: str | None = None,
        dns_role: str | None = None,
        uri: str | None = None,
        life: datetime.timedelta = DEFAULT_LIFETIME,
        age: datetime.timedelta = DEFAULT_AGE,
        key: ec.EllipticCurvePrivateKey | None = None,
        usage: x509.ObjectIdentifier | None = None,
    ) -> aioraft.TLS:
        """Write a new certificate to `name`.pem, and its key (`key`, or a new one) to `name`.key."""
        names: list[x509.GeneralName] = []
        if dns_role is not None:
            names.append(x509.DNSName(f"aioraft:role:{dns_role}"))
        if host is not None:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        names += (
            x509.IPAddress(ipaddress.ip_address(other)) if other[0].isdigit() else x509.DNSName(other)
            for other in other_hosts
        )
        if role is not None:
            names.append(x509.UniformResourceIdentifier(f"aioraft:role:{role}"))
        if uri is not None:
            names.append(x509.UniformResourceIdentifier(uri))
        key = key or ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        certificate = self._certificate(subject, key, life, age)
        certificate = certificate.add_extension(x509.SubjectAlternativeName(names), False)
        if usage is not None:
            certificate = certificate.add_extension(x509.ExtendedKeyUsage([usage]), False)
        cert, key_file = self.folder / f"{name}.pem", self.folder / f"{name}.key"
        key_file.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        cert.write_bytes(self._signed(certificate))
        return aioraft.TLS(cert=cert, key=key_file, ca=self.file)

    def _signed_ca(self, other: Authority) -> bytes:
        ca = self._certificate(other._name, other._key, other._life, DEFAULT_AGE)
        return self._signed(ca.add_extension(x509.BasicConstraints(True, None), True))

    def _certificate(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, life: datetime.timedelta, age: datetime.timedelta
    ) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        return x509.CertificateBuilder(
            issuer_name=self._name,
            subject_name=subject,
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=now - age,
            not_valid_after=now + life,
        )

    def _signed(self, certificate: x509.CertificateBuilder) -> bytes:
        return certificate.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
