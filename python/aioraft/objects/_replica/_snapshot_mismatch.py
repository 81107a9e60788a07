"""`SnapshotMismatch`, which `restore` raises to refuse a build."""

from __future__ import annotations

from ..._binding._errors import BuildRefusal, ConfigError


class SnapshotMismatch(ConfigError, BuildRefusal):
    """A snapshot holds a part that this build cannot restore."""
