"""`SnapshotMismatch`, which `restore` raises to refuse a build."""

from __future__ import annotations

from ..._binding._errors import BuildRefusal, ConfigError
from ..._binding._replica._machine_record import MachineMissing


class SnapshotMismatch(ConfigError, BuildRefusal):
    """A snapshot holds a part that this build cannot restore."""


class SnapshotNeedsMachine(SnapshotMismatch, MachineMissing):
    """A snapshot holds the state of a state machine, which this node was not given."""
