"""`Plan`: a build's migrations, and their comparison with those that a database has run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ...._binding._errors import ConfigError
from .._errors import MigrationError


class Migration(NamedTuple):
    """One migration of this build, ready to be proposed."""

    name: str
    digest: str
    """The digest of its SQL, without comments, layout and the case of keywords."""
    command: bytes
    """The encoded request that runs and records it."""
    former_command: bytes | None
    """The request of release 0.6.0, if that differs: it runs no cascade. A new database falls back to it."""
    is_empty: bool
    text: str
    """The whole script, by which another tool may identify it."""


class Defect(NamedTuple):
    """A reason why the migrations would not run as their author meant.

    Release 0.4.0 runs them regardless, so a database may be past the defect, and must then keep working. We reject the
    migrations instead of correcting them: after a downgrade, 0.4.0 would run an undo script that we had skipped.
    """

    name: str
    """The name of the migration, or of the file that would be skipped."""
    problem: str
    remedy: str
    passed_with: tuple[str, ...]
    """A database that has run any of these migrations is past the defect."""


class RejectedMigrationsError(MigrationError, ConfigError):
    """A `ConfigError` that depends on the database. Calls raise it, so handlers of `MigrationError` must catch it."""


class Plan(NamedTuple):
    """A build's migrations in their order, and their defects.

    In its methods, `applied` has the digests of the migrations that the database has run, by name.
    """

    migrations: tuple[Migration, ...] = ()
    defects: tuple[Defect, ...] = ()
    programs: tuple[Defect, ...] = ()
    """The programs that may be data migrations. They are no defects for a database without rows."""

    @property
    def skipped_programs(self) -> tuple[str, ...]:
        """The paths of the `programs`, relative to the directory."""
        return tuple(program.name for program in self.programs)

    def is_complete(self, applied: Mapping[str, str]) -> bool:
        return all(migration.name in applied for migration in self.migrations)

    def first_pending(self, applied: Mapping[str, str]) -> Migration | None:
        """Return the next migration to run. Raises `MigrationError` if none may run.

        Migrations that only the database has are no error, so that an older build keeps running.
        """
        if not self.is_complete(applied):
            _reject(self.defects, applied)
        names = {migration.name for migration in self.migrations}
        unknown = {digest: name for name, digest in applied.items() if name not in names}
        pending: Migration | None = None
        for migration in self.migrations:
            name = migration.name
            if name not in applied:
                if migration.digest in unknown and not migration.is_empty:
                    raise MigrationError(
                        f"migration {name!r} has already run as {unknown[migration.digest]!r}: restore that name, or "
                        "update it in the table aioraft_migration",
                        name,
                    )
                pending = pending or migration
            elif applied[name] != migration.digest:
                raise MigrationError(
                    f"migration {name!r} was edited after it had run: restore its SQL, which is in the table "
                    "aioraft_migration, and make the change in a new migration",
                    name,
                )
            elif pending is not None:
                raise MigrationError(
                    f"migration {pending.name!r} comes before {name!r}, which has already run: move it to the end",
                    pending.name,
                )
        return pending

    def depends_on_rows(self, applied: Mapping[str, str]) -> bool:
        """Whether it matters to the pending migrations that the database is new."""
        pending = (migration for migration in self.migrations if migration.name not in applied)
        return bool(self.programs) or any(migration.former_command for migration in pending)

    def reject_programs(self, applied: Mapping[str, str]) -> None:
        """Raise `RejectedMigrationsError` unless the database is past all programs."""
        _reject(self.programs, applied)


def _reject(defects: Sequence[Defect], applied: Mapping[str, str]) -> None:
    """Raise `RejectedMigrationsError` unless the database is past all these defects."""
    ahead = [defect for defect in defects if applied.keys().isdisjoint(defect.passed_with)]
    if not ahead:
        return
    first = ahead[0]
    message = f"no pending migration has run, because {first.problem}: {first.remedy}"
    if len(ahead) > 1:
        message += f" (the first of {len(ahead)} problems)"
    raise RejectedMigrationsError(message, first.name)
