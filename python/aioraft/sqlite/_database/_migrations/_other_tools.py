"""The history tables of other migration tools, and how each tool identifies a migration in its table."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias

from ._plan import Migration

History: TypeAlias = Mapping[str, bool]
"""The identifiers that a tool has stored, each with whether its migration has finished."""

_Matcher: TypeAlias = Callable[[History, Sequence[Migration]], dict[str, bool]]
_Version: TypeAlias = tuple[int, ...]

_NUMBER: Final = re.compile(r"[0-9]{1,30}")
_FLYWAY_NAME: Final = re.compile(r"V([0-9][0-9._]*)__")


class Tool(NamedTuple):
    """How to read one tool's history."""

    table: str
    columns: frozenset[str]
    """The table belongs to the tool only if it has these."""
    query: str
    """Returns an identifier, and its state: true if finished, false if unfinished, NULL if reverted. A later row
    replaces an earlier one."""
    match: _Matcher
    """Returns the names of the migrations that the history lists, each with whether it has finished."""


def _number(text: str) -> int | None:
    """Return the number with which a name begins. Unlike `version_of`, this ends at the first other character."""
    found = _NUMBER.match(text)
    return None if found is None else int(found[0])


def _by_number(history: History, migrations: Sequence[Migration]) -> dict[str, bool]:
    states = {number: state for version, state in history.items() if (number := _number(version)) is not None}
    return {migration.name: states[number] for migration in migrations if (number := _number(migration.name)) in states}


def _through_number(history: History, migrations: Sequence[Migration]) -> dict[str, bool]:
    """The history has only the latest version."""
    latest = max((_number(version) or 0 for version in history), default=-1)
    numbers = {migration.name: _number(migration.name) for migration in migrations}
    earlier = {name: True for name, number in numbers.items() if number is not None and number < latest}
    return earlier | _by_number(history, migrations)


def _by_name(history: History, migrations: Sequence[Migration]) -> dict[str, bool]:
    states = {name.removesuffix(".sql"): state for name, state in history.items()}
    return {migration.name: states[migration.name] for migration in migrations if migration.name in states}


def _by_diesel_version(history: History, migrations: Sequence[Migration]) -> dict[str, bool]:
    versions = {migration.name: migration.name.partition("_")[0].replace("-", "") for migration in migrations}
    return {name: history[version] for name, version in versions.items() if version in history}


def _flyway_version(text: str) -> _Version:
    """For Flyway, `1_0` and `1` are the same version."""
    parts = list(map(int, _NUMBER.findall(text)))
    while parts and not parts[-1]:
        parts.pop()
    return tuple(parts)


def _by_flyway_version(history: History, migrations: Sequence[Migration]) -> dict[str, bool]:
    """A baseline, whose identifier begins with B, stands for all versions through its own."""
    states = {_flyway_version(version): state for version, state in history.items()}
    baselines = [_flyway_version(version) for version in history if version.startswith("B")]
    listed: dict[str, bool] = {}
    for migration in migrations:
        if (found := _FLYWAY_NAME.match(migration.name)) is not None:
            version = _flyway_version(found[1])
            if version in states or any(version < baseline for baseline in baselines):
                listed[migration.name] = states.get(version, True)
    return listed


def _through_hash(history: History, migrations: Sequence[Migration]) -> dict[str, bool]:
    """The history has the SHA-256 of each file. Drizzle never runs an earlier file, even if that was edited."""
    count = 0
    for position, migration in enumerate(migrations):
        texts = (migration.text, migration.text.replace("\n", "\r\n"))
        if any(hashlib.sha256(text.encode(errors="replace")).hexdigest() in history for text in texts):
            count = position + 1
    return {migration.name: True for migration in migrations[:count]}


def _tool(table: str, columns: str, values: str, match: _Matcher, condition: str = "true") -> Tool:
    query = f"SELECT {values} FROM {table} WHERE {condition} ORDER BY {columns.split()[0]}"  # noqa: S608
    return Tool(table, frozenset(columns.split()), query, match)


TOOLS: Final = {
    "golang-migrate": _tool(
        "schema_migrations", "version dirty", "version, NOT dirty", _through_number, "version >= 0"
    ),
    "dbmate": _tool("schema_migrations", "version", "version, true", _by_number),
    "goose": _tool(
        "goose_db_version", "id version_id is_applied", "version_id, nullif(is_applied, 0)", _by_number, "version_id"
    ),
    "sqlx": _tool("_sqlx_migrations", "version success", "version, success", _by_number),
    "sql-migrate": _tool("gorp_migrations", "id", "id, true", _by_name),
    "diesel": _tool("__diesel_schema_migrations", "version", "version, true", _by_diesel_version),
    "Drizzle": _tool("__drizzle_migrations", "hash", "hash, true", _through_hash),
    "Prisma": _tool(
        "_prisma_migrations",
        "finished_at migration_name rolled_back_at",
        "migration_name, finished_at NOT NULL",
        _by_name,
        "rolled_back_at IS NULL",
    ),
    "Flyway": _tool(
        "flyway_schema_history",
        "installed_rank version type success",
        "iif(type GLOB '*BASELINE', 'B', '') || version, iif(type GLOB 'UNDO*' OR type = 'DELETE', NULL, success)",
        _by_flyway_version,
        "version NOT NULL",
    ),
}
"""By name. Of two tools with the same table, the first whose columns it has counts."""
