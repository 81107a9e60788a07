"""Turns the `migrations` argument of `connect` into a `Plan`, with the command and the digest of each migration."""

from __future__ import annotations

import os
import pathlib
import sqlite3
from collections.abc import Mapping
from typing import TypeAlias

from ...._binding._errors import ConfigError, safe_repr
from ...._binding._paths import expand_path
from ..._sql_normalization import sql_digest
from .._requests import Script
from ._directory import read_directory
from ._down_sections import defects_in_script, up_section
from ._plan import Defect, Migration, Plan

MigrationSource: TypeAlias = Mapping[str, str] | str | os.PathLike[str]


def load_migrations(source: MigrationSource | None) -> Plan:
    """Read and parse the migrations.

    Raises `ConfigError` for migrations that no database can have run. Other problems become defects of the plan.
    """
    if source is None:
        return Plan()
    defects: list[Defect] = []
    programs: list[Defect] = []
    if isinstance(source, str | os.PathLike):
        source, defects, programs = read_directory(pathlib.Path(expand_path("migrations", os.fspath(source))))
    if not isinstance(source, Mapping):
        raise ConfigError(f"migrations = {safe_repr(source)}: it must be a dict of names and SQL, or a directory")
    migrations: list[Migration] = []
    for name, text in source.items():
        _check_types(name, text)
        # Other tools keep the SQL that reverts a migration in the same script. That part must never run.
        sql = up_section(name, text)
        migrations.append(_parse(name, sql, text))
        defects += defects_in_script(name, sql)
    return Plan(tuple(migrations), tuple(defects), tuple(programs))


def _check_types(name: object, text: object) -> None:
    """Raise `ConfigError` unless a migration has a printable name, and its SQL is a string."""
    if not (isinstance(name, str) and name and name.isprintable() and isinstance(text, str)):
        raise ConfigError(f'migration {safe_repr(name)}: give a name and SQL, as {{"001_users": "CREATE TABLE ..."}}')


def _parse(name: str, sql: str, text: str) -> Migration:
    """Check a migration's SQL, and return it with the encoded command that runs and records it.

    The digest ignores comments and layout. It is stored in the database, to detect a later edit of the SQL.
    """
    try:
        script = Script.parse(sql)
        digest = f"{sql_digest(''.join(statement.sql for statement in script.statements)):016x}"
        command = script.as_write((name, digest)).encode()
        former_command = script.as_former_write((name, digest)).encode()
    except sqlite3.Error as error:
        raise ConfigError(f"migration {name!r} cannot be run: {error}") from error
    return Migration(
        name=name,
        digest=digest,
        command=command,
        former_command=None if former_command == command else former_command,
        is_empty=not script.statements,
        text=text,
    )
