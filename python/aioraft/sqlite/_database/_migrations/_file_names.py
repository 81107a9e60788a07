"""Orders a directory's migrations by name, and finds the files whose names show that they would not run as meant."""

from __future__ import annotations

import collections
import itertools
import pathlib
import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

from ._plan import Defect
from ._undo_detection import only_removes, removes_data, undoes

Version: TypeAlias = tuple[int, ...]

_NUMBERED: Final = re.compile(r"[vV]?[0-9]")
_VERSION: Final = re.compile(r"[0-9]+([._-][0-9]+(?![0-9A-Za-z]))*")
"""The 2 in `001_2fa` belongs to the description."""
_DASHED_DATE: Final = re.compile(r"(?<![0-9])([0-9]{4})[._-]([0-9]{2})[._-]([0-9]{2})")
_DATE_DIGITS: Final = 8

_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[^\W\d_A-Z]+")
_UP_WORDS: Final = frozenset({"up", "upgrade", "do", "forward", "apply"})
_UNDO_WORDS: Final = frozenset({"down", "downgrade", "undo", "rollback", "revert", "reverse", "backward", "teardown"})
_FILLER_WORDS: Final = frozenset({"v", "add", "create", "table", "to", "for"})
"""Words that the names of unrelated migrations share."""
_UNDO_PREFIX: Final = re.compile(r"^[uU](?=[0-9])")
_OTHER_DATABASES: Final = frozenset({"postgres", "postgresql", "pg", "mysql", "mariadb", "mssql", "cockroach"})

_FLYWAY_VERSIONED: Final = re.compile(r"V[0-9][0-9._]*__")
_FLYWAY_SPECIAL: Final = re.compile(r"R__|B[0-9][0-9._]*__|(before|after)[A-Z]")


class ScriptFile(NamedTuple):
    """The SQL file of one migration."""

    name: str
    """The name of its migration."""
    path: pathlib.Path
    text: str


def file_order(name: str) -> list[int | str]:
    """Sort 2 before 10. Databases have run their files in this order, so it cannot change."""
    parts = re.split("([0-9]+)", name.lower())
    return [int(part) if position % 2 else part for position, part in enumerate(parts)]


def folder_order(name: str) -> tuple[bool, Version, str]:
    """Sort by version. As in diesel and Prisma, folders without a number come last."""
    if is_numbered(name):
        return False, version_of(name), name
    return True, (), name


def is_numbered(name: str) -> bool:
    """Whether a name begins with a version, as `001_users` and `V2__tags` do."""
    return _NUMBERED.match(name) is not None


def version_of(name: str) -> Version:
    """Return the first numbers in a name. `2024-01-31-120000` and `20240131120000` are both (20240131, 120000)."""
    found = _VERSION.search(_DASHED_DATE.sub(r"\1\2\3", name, count=1))
    if found is None:
        return ()
    first, *others = re.split("[._-]", found[0])
    first = str(int(first))
    return tuple(int(part) for part in (first[:_DATE_DIGITS], first[_DATE_DIGITS:], *others) if part)


def has_undo_word(name: str) -> bool:
    """Whether a name contains a word such as "down" or "rollback"."""
    return not _UNDO_WORDS.isdisjoint(_words(name))


def defects_in_names(files: Sequence[ScriptFile]) -> Iterator[Defect]:
    """Yield a defect for each file that should not run, or not at its position. `files` are in `file_order`."""
    yield from _undo_scripts(files)
    yield from _scripts_for_other_databases(files)
    yield from _special_scripts_of_flyway(files)
    yield from _misordered_versions(files)


def defects_in_prisma_order(folders: Sequence[ScriptFile]) -> Iterator[Defect]:
    """Yield a defect wherever `folder_order` differs from Prisma's, which sorts names as text.

    Databases have run their folders in `folder_order`, so that cannot change. Once a database has run the earlier
    folder of a pair, rejecting the later one would not restore Prisma's order.
    """
    for earlier, later in itertools.pairwise(folders):
        if earlier.name > later.name:
            yield Defect(
                earlier.name,
                f"{earlier.name!r} sorts before {later.name!r} by version, but after it as text, which Prisma uses",
                "give both versions the same number of digits. Rename only a migration that has not run anywhere, "
                "and otherwise pass the migrations as a dict",
                passed_with=(earlier.name,),
            )


def _undo_scripts(files: Sequence[ScriptFile]) -> Iterator[Defect]:
    """Yield a defect for each file that seems to revert a migration, by its name or its SQL, and would run as one."""
    by_version = collections.defaultdict[Version, list[ScriptFile]](list)
    for file in files:
        by_version[version_of(file.name)].append(file)
    for file in files:
        same_version = by_version[version_of(file.name)]
        if _is_named_as_undo_script(file, same_version) or _undoes_its_partner(file, same_version, files):
            remedy = "remove it, or end its name in .down.sql. If it is an ordinary migration, give it a new version"
            yield _defect(file, "looks like an undo script, but counts as a migration", remedy)


def _undoes_its_partner(file: ScriptFile, same_version: Sequence[ScriptFile], files: Sequence[ScriptFile]) -> bool:
    """Whether the file's SQL undoes that of the files with which its name pairs it.

    This recognizes any naming scheme, such as `1.next` and `1.prev`. But a later version may undo an earlier one.
    """
    version = version_of(file.name)
    if not version:  # drop_all
        partners = files
    elif "down" in _words(file.name):  # 002_tags_up and 003_tags_down
        up_words = (_words(file.name) - {"down"}) | {"up"}
        partners = [other for other in files if _words(other.name) == up_words]
    elif _is_date(version):
        return False
    else:
        partners = same_version
    originals = [other.text for other in partners if other is not file]
    return bool(originals) and undoes(file.text, "\n;".join(originals))


def _is_named_as_undo_script(file: ScriptFile, same_version: Sequence[ScriptFile]) -> bool:
    """Whether the file's name marks it as an undo script.

    A word such as "down" is not enough: `004_add_cool_down` and `005_revert_tags` are ordinary migrations.
    """
    if not has_undo_word(file.name):
        return False
    if not _UNDO_WORDS.isdisjoint(_inner_suffixes(file.name)):  # 001.undo.init
        return True
    if not _UP_WORDS.isdisjoint(_inner_suffixes(file.name)):  # 004_add_cool_down.up
        return False
    description = _words(file.name) - _UNDO_WORDS
    if not version_of(file.name) and (not description or removes_data(file.text)):  # down, rollback_all
        return True
    partners = [other for other in same_version if _count_undo_words(other.name) < _count_undo_words(file.name)]
    return any(_is_undo_script_of(file, partner) for partner in partners)


def _is_undo_script_of(file: ScriptFile, partner: ScriptFile) -> bool:
    """Whether `file`, whose name has an undo word, seems to revert `partner`, which has the same version."""
    description = _words(file.name) - _UNDO_WORDS
    partner_words = _words(partner.name)
    if description <= partner_words or undoes(file.text, partner.text):
        return True

    # A word marks a direction at either end of a name, or as an addition to the partner's name, as in
    # `tags_rollback_script`. In `drill_down_reports`, it is part of the description.
    is_marked = not _UNDO_WORDS.isdisjoint(_outer_words(file.name)) or partner_words - _UP_WORDS <= description
    is_partner_marked = not _UP_WORDS.isdisjoint(_outer_words(partner.name))
    if not _is_date(version_of(file.name)):
        return removes_data(file.text) or (is_marked and is_partner_marked)

    # A shared date does not pair the files, so it takes a second sign.
    shares_subject = bool((description & partner_words) - _FILLER_WORDS)
    if only_removes(file.text):
        return is_marked or shares_subject
    if removes_data(file.text):
        return is_marked and (is_partner_marked or shares_subject)
    return is_marked and is_partner_marked and shares_subject


def _is_date(version: Version) -> bool:
    """Whether the version is a date without a time, which unrelated migrations may share."""
    return len(version) == 1 and len(str(version[0])) == _DATE_DIGITS


def _scripts_for_other_databases(files: Sequence[ScriptFile]) -> Iterator[Defect]:
    """Yield a defect for each file that is named for another database, such as `001_users.postgres.sql`."""
    for file in files:
        if not _OTHER_DATABASES.isdisjoint(_inner_suffixes(file.name)):
            yield _defect(
                file,
                "is for another database, but counts as a migration",
                "keep only SQLite's scripts in the directory",
            )


def _special_scripts_of_flyway(files: Sequence[ScriptFile]) -> Iterator[Defect]:
    """In a directory of Flyway, yield a defect for each script that Flyway would not run as an ordinary version."""
    if not any(_FLYWAY_VERSIONED.match(file.name) for file in files):
        return
    for file in files:
        if _FLYWAY_SPECIAL.match(file.name):
            problem = "is a repeatable migration, baseline or callback of Flyway, but sorts before all versions"
            yield _defect(file, problem, "make it a versioned migration, or remove it")


def _misordered_versions(files: Sequence[ScriptFile]) -> Iterator[Defect]:
    """Yield a defect wherever `file_order` puts a higher version first, as it puts `V1_1__b` before `V1__a`."""
    numbered = [file for file in files if is_numbered(file.name)]
    for earlier, later in itertools.pairwise(numbered):
        is_same_series = earlier.name[0].isdigit() == later.name[0].isdigit()
        if is_same_series and version_of(earlier.name) > version_of(later.name):
            yield Defect(
                earlier.name,
                f"{earlier.path.name!r} sorts before {later.path.name!r}, which has a lower version",
                "write both in the same form, as in V1_0 and V1_1. Rename only a migration that has not run anywhere",
                passed_with=(earlier.name,),
            )


def _defect(file: ScriptFile, problem: str, remedy: str) -> Defect:
    """Return a defect of `file`, which no longer counts for a database that has already run that file."""
    return Defect(file.name, f"{file.path.name!r} {problem}", remedy, passed_with=(file.name,))


def _split_words(name: str) -> list[str]:
    """Split at punctuation, digits and capitals. Flyway's prefix U stands for "undo"."""
    return [word.lower() for word in _WORD.findall(_UNDO_PREFIX.sub("undo", name))]


def _words(name: str) -> set[str]:
    return set(_split_words(name))


def _outer_words(name: str) -> set[str]:
    """Return the first and the last word of a name, apart from the V of its version."""
    words = _split_words(name.lstrip("vV") if is_numbered(name) else name)
    return {*words[:1], *words[-1:]}


def _count_undo_words(name: str) -> int:
    """Count words such as "down". In the pair `004_cool_down` and `004_cool_down_down`, the undo script has more."""
    return sum(word in _UNDO_WORDS for word in _split_words(name))


def _inner_suffixes(name: str) -> list[str]:
    """Return the parts after each dot, in lower case. The name of a migration does not include `.sql`."""
    return name.lower().split(".")[1:]
