"""`VersionReport`: what a replica knows about the next upgrade of its state machine."""

from __future__ import annotations

from typing import Final, NamedTuple, TypeAlias

from .._errors import exception_for_log
from ._declared_errors import revive_refusal
from ._outcomes import error_of, of_error
from ._remote_tracebacks import encode_trailer

EncodedReport: TypeAlias = tuple[int, int, str | None, float, int, bytes | None]

STILL_FAILING: Final = 2**63 - 1
"""A `failed_at` that is later than any call. It makes every caller raise the failure."""

REFUSED: Final = STILL_FAILING - 1
"""Like `STILL_FAILING`, for an upgrade that must not be proposed. The text of the failure says why."""

_FAILURE_BYTES_MAX: Final = 4096
"""An encoded failure is repeated in the replicas' reports, and is stored in the log."""


class VersionReport(NamedTuple):
    """A replica's answer to a call that needs some version: the version in effect, and what prevents the upgrade."""

    applied_index: int
    version: int
    """The version at that index."""
    obstacle: str | None = None
    """Which members prevent the upgrade to the version that was asked about; None if none does."""
    pause_s: float = 0.0
    """The remaining backoff before the next upgrade, because the last one has failed."""
    failed_at: int = 0
    """The index of the last upgrade, if that has failed; otherwise 0. `STILL_FAILING` during a long backoff."""
    failure: BaseException | None = None
    """The exception that `upgrade` has raised at that index."""

    def for_client(self) -> EncodedReport:
        """Return this report as a tuple of builtin types, with the exception encoded, for a host to send to
        a client.
        """
        failure = None if self.failure is None else of_error(self.failure) + encode_trailer(self.failure)
        return self.applied_index, self.version, self.obstacle, self.pause_s, self.failed_at, failure

    @classmethod
    def from_host(cls, encoded: EncodedReport) -> VersionReport:
        """Undo `for_client`, in the client."""
        applied_index, version, obstacle, pause_s, failed_at, failure = encoded
        # `error_of` decodes the exception, and `revive_refusal` restores its class if `raises=` has declared that.
        error = None if failure is None else revive_refusal(error_of(failure))
        return cls(applied_index, version, obstacle, pause_s, failed_at, error)


def encode_upgrade(version: int) -> bytes:
    """Return the data of the entry that upgrades the state machine from the previous version to `version`.

    `upgrades/versions.rs` reads it.
    """
    return version.to_bytes(8, "little")


def encode_failure(code_digest: int, error: Exception) -> bytes:
    """Encode what `upgrade` has raised, with the digest of its code. This is stored in the log, so it is a format."""
    # `of_error` encodes an exception as for a client. A long one is replaced by the beginning of its text.
    if len(encoded := of_error(error)) > _FAILURE_BYTES_MAX:
        encoded = of_error(RuntimeError(f"{exception_for_log(error)[:150]}..."))
    return code_digest.to_bytes(8, "little") + encoded


def decode_failure(details: bytes) -> tuple[int, BaseException | None]:
    """Undo `encode_failure`: return the digest of the code and the exception.

    No outcome depends on the exception, so details that cannot be read give `(0, None)`.
    """
    try:
        # `error_of` decodes the exception, as a `RemoteError` if its class is the application's. `revive_refusal` then
        # restores that class if the state machine has declared it with `raises=`.
        return int.from_bytes(details[:8], "little"), revive_refusal(error_of(details[8:]))
    except (ValueError, TypeError):
        return 0, None
