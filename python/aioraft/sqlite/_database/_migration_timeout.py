"""`MigrationTimeout`: the default timeout of `migrate`, which counts only the time in which no migration progresses."""

from __future__ import annotations

from typing import Final

from ..._binding._wire._status import MigrationStatus, Status

_POLL_S: Final = 0.25

_STATUS_DELAY_S: Final = 5.0
"""How long a migration may run before a status shows it. That takes a heartbeat of the node, and one of its client."""


class MigrationTimeout:
    """Decides when `migrate` has waited too long.

    Call `update` after each wait of `poll_s`. It counts those waits, so a blocked event loop uses up only one.

    The migration need not be this process's own. Its reads also wait behind that of another process, and behind one
    that a restarted node runs again.
    """

    def __init__(self, limit_s: float) -> None:
        self.poll_s = min(_POLL_S, limit_s)
        self.has_expired = False
        self._limit_s = limit_s
        self._idle_s = 0.0
        self._has_seen_migration = False
        self._migrations: MigrationStatus | None = None
        self._attempt_count = 0

    def update(self, status: Status, attempt_count: int, *, is_proposing: bool) -> None:
        """Count one wait, and set `has_expired`.

        `attempt_count` is the number of migrations that this process has proposed since the call began.
        """
        migrations = None if status.machine is None else status.machine.migrations
        is_migrating = is_proposing or attempt_count != self._attempt_count or self._shows_progress(migrations)
        self._migrations = migrations
        self._attempt_count = attempt_count
        self._has_seen_migration |= is_migrating
        # A slow migration is followed by its checkpoint, and by the writes that have queued behind it. A status
        # without a state machine reports no migrations, so any backlog may be one.
        is_catching_up = _has_backlog(status) and (self._has_seen_migration or migrations is None)

        self._idle_s += self.poll_s
        if status.leader is None:
            self.has_expired = self._idle_s >= self._limit_s
        elif is_migrating or is_catching_up:
            self._idle_s = 0.0
        else:
            self.has_expired = self._idle_s >= max(self._limit_s, _STATUS_DELAY_S)

    def _shows_progress(self, migrations: MigrationStatus | None) -> bool:
        """Whether a migration is running, or the status of the migrations has changed since the last `update`."""
        if migrations is None:
            return False
        has_changed = self._migrations is not None and migrations != self._migrations
        return has_changed or migrations.running is not None


def _has_backlog(status: Status) -> bool:
    """Whether the state machine has yet to apply committed entries."""
    # A client's `applied` is the index that its host's state machine has reached.
    applied = status.applied if status.role == "client" else status.python_applied
    return applied < status.commit
