"""`VersionReport`: what a copy of a log knows about the next upgrade of its state machine's version."""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from ._declared_errors import revive_refusal
from ._outcomes import error_of, of_error

EncodedReport: TypeAlias = tuple[int, int, str | None, float, int, bytes | None]


class VersionReport(NamedTuple):
    applied_index: int
    version: int
    """The version at that index."""
    obstacle: str | None = None
    """Which members keep the version from rising to the one that was asked about; None if none does."""
    pause_s: float = 0.0
    """How long the next upgrade should wait, because the last one has failed."""
    failed_at: int = 0
    """The index of the last upgrade, if that has failed; otherwise 0."""
    failure: BaseException | None = None
    """What `upgrade` has raised there."""

    def for_client(self) -> EncodedReport:
        failure = None if self.failure is None else of_error(self.failure)
        return self.applied_index, self.version, self.obstacle, self.pause_s, self.failed_at, failure

    @classmethod
    def from_host(cls, encoded: EncodedReport) -> VersionReport:
        applied_index, version, obstacle, pause_s, failed_at, failure = encoded
        error = None if failure is None else revive_refusal(error_of(failure))
        return cls(applied_index, version, obstacle, pause_s, failed_at, error)


def encode_upgrade(version: int) -> bytes:
    """Return the data of the entry that makes `version` follow the one before it (src/core/engine/versions.rs)."""
    return version.to_bytes(8, "little")
