"""`ALTER TABLE ... ADD CONSTRAINT` is rejected if each node would check the rows against its own clock (rule E17)."""

import contextlib
import sqlite3

import pytest

from aioraft._binding._wire._entries import RELEASE_LEVEL
from aioraft.sqlite import Database
from aioraft.sqlite._database._errors import sql_error_in
from aioraft.sqlite._database._migrations import load_migrations
from aioraft.sqlite._database._requests import RequestBuilder
from tests.support.databases import entries_of, sql
from tests.support.sql_requests import write

IS_SUPPORTED = sqlite3.sqlite_version_info >= (3, 53)
OFFER = "CREATE TABLE offer (until, remark); INSERT INTO offer VALUES ('2999-01-01', 'now')"
CURRENT = "ALTER TABLE offer ADD CONSTRAINT is_current CHECK (until > CURRENT_TIMESTAMP)"


def migrate(machine, statement, level=RELEASE_LEVEL):
    [migration] = load_migrations({statement: statement}).migrations
    [outcome] = machine.apply_batch(entries_of([migration.command], _level=level))
    if isinstance(outcome, Exception):
        raise sql_error_in(outcome).for_caller()


def reaching_sqlite():
    return contextlib.nullcontext() if IS_SUPPORTED else pytest.raises(sqlite3.OperationalError, match="syntax")


@pytest.fixture
def offers(opened):
    machine = opened(Database)
    write(machine, OFFER)
    return machine


@pytest.mark.parametrize(
    "statement",
    [
        CURRENT,
        'alter table main."offer" add check (until > current_date)',
        *(
            CURRENT.replace("CURRENT_TIMESTAMP", now)
            for now in (
                "datetime('NOW', '-1 day')",
                "[date]()",
                '"current_time"()',
                "strftime('%Y')",
                "strftime('%s', 'subsec')",
                "unixepoch('subsecond')",
                "date(coalesce(NULL, 'now'))",
            )
        ),
    ],
)
def test_a_caller_rejects_a_constraint_with_the_current_time(statement):
    with pytest.raises(sqlite3.NotSupportedError, match="own clock"):
        RequestBuilder(is_write=True).add(statement, [()])


def test_the_nodes_reject_a_migration_unless_the_table_is_empty(offers):
    with pytest.raises(sqlite3.NotSupportedError, match="own clock"):
        migrate(offers, CURRENT)
    write(offers, "DELETE FROM offer")
    with reaching_sqlite():
        migrate(offers, CURRENT)


def test_an_entry_without_the_releases_stamp_is_not_rejected(offers):
    with reaching_sqlite():
        migrate(offers, CURRENT, level=0)


def test_a_date_function_is_rejected_only_for_a_column_with_the_text_now(offers):
    with pytest.raises(sqlite3.NotSupportedError, match="in remark"):
        migrate(offers, "ALTER TABLE offer ADD CHECK (date(remark) < until)")
    for check in ("date(until) = until", "datetime(until, 'subsec') > '2000'", "remark IN ('now', 'current_date')"):
        with reaching_sqlite():
            migrate(offers, f"ALTER TABLE offer ADD CHECK ({check})")


def test_a_new_column_may_have_a_check_with_the_current_time(offers):
    migrate(offers, "ALTER TABLE offer ADD COLUMN since CHECK (since <= CURRENT_TIMESTAMP)")


@pytest.mark.parametrize(("check", "word"), [("made <= CURRENT_TIMESTAMP", "own clock"), ("random()", "each node")])
def test_a_command_of_another_state_machine_is_rejected_too(check, word, opened):
    command = sql("INSERT INTO shelf DEFAULT VALUES", f"ALTER TABLE shelf ADD CHECK ({check})")
    [outcome] = opened().apply_batch(entries_of([command]))
    assert isinstance(outcome, sqlite3.NotSupportedError)
    assert word in str(outcome)
