"""`KeyedRequest`: the idempotency key of a state machine's command, and what tells its retries from other requests.

The *request digest* has two halves: a hash of the request's data, and a hash of its `fingerprint`, or 0 without one.
Both depend on the key and the *operation*. The digest is in the log and in snapshots, so it must never change.
"""

from __future__ import annotations

import hashlib
import struct
from typing import Final, NamedTuple

from ..._core import hash_request
from .._errors import ConfigError, describe_type
from ._entries import check_key

_KEY_DIGEST_BYTES: Final = 16
"""If two keys had the same digest, the second command would count as a retry. With 128 bits, that does not happen."""

_HASH_BYTES: Final = 8
_ENCODED: Final = struct.Struct(f"<QQ{_KEY_DIGEST_BYTES}sQ")


class KeyedRequest(NamedTuple):
    """The digests of a call with an idempotency key."""

    key_digest: bytes
    data_hash: int
    fingerprint_hash: int

    @classmethod
    def of(cls, key: str, data: bytes, fingerprint: str | bytes | None, operation: int = 0) -> KeyedRequest:
        """`operation` is a hash of what is done with `data`, in 64 bits. Raises TypeError and `ConfigError`."""
        encoded_key = check_key(key).encode("utf-8", "surrogatepass")
        key_digest = hashlib.blake2b(encoded_key, digest_size=_KEY_DIGEST_BYTES).digest()
        # The key itself is stored nowhere. So a reader of the log cannot test guesses of a secret in the fingerprint.
        seed = hash_request(encoded_key, operation)
        fingerprint_hash = 0 if fingerprint is None else hash_request(encode_fingerprint(fingerprint), seed)
        return cls(key_digest, hash_request(data, seed), fingerprint_hash)

    def encode(self, lifetime_s: float) -> bytes:
        """Return the bytes that precede the command in its entry. The cluster remembers the key for `lifetime_s`."""
        return _ENCODED.pack(self.data_hash, self.fingerprint_hash, self.key_digest, round(lifetime_s * 1e9))

    def is_retry_of(self, request_digest: bytes) -> bool:
        """Whether this is the request of the key's first command, whose digest is given.

        Fingerprints count only if both have one, so a deployment may add or remove that argument.
        """
        data_hash = int.from_bytes(request_digest[:_HASH_BYTES], "little")
        fingerprint_hash = int.from_bytes(request_digest[_HASH_BYTES:], "little")
        if fingerprint_hash and self.fingerprint_hash:
            return fingerprint_hash == self.fingerprint_hash
        # A command has no digest while the release's gate is shut, or if it comes from a client of 0.6.0.
        return data_hash in (0, self.data_hash)


def encode_fingerprint(fingerprint: object) -> bytes:
    """Return the argument `fingerprint=` as bytes. Raises `ConfigError` for another type than str or bytes."""
    if isinstance(fingerprint, str):
        return fingerprint.encode("utf-8", "surrogatepass")
    if isinstance(fingerprint, bytes):
        return fingerprint
    raise ConfigError(f"fingerprint = {describe_type(fingerprint)}: it must be str or bytes, such as a request's body")
