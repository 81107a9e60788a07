"""Bad arguments for full-text search stop no node, and other statements keep their outcomes (rules E17, E25)."""

import contextlib
import sqlite3

import pytest

from aioraft.sqlite import Database
from tests.support.sql_requests import read, write

SCHEMA = """
    CREATE VIRTUAL TABLE page USING fts4 (body); INSERT INTO page VALUES ('red fox');
    CREATE VIRTUAL TABLE modern USING fts5 (body); INSERT INTO modern VALUES ('red fox');
    CREATE TABLE snippet (page, text); CREATE TABLE style (marker); INSERT INTO style VALUES (NULL)
"""
FOUND = "FROM page, style WHERE page MATCH 'fox'"


@pytest.fixture
def machine(opened):
    machine = opened(Database)
    write(machine, SCHEMA)
    return machine


def test_a_null_marker_of_a_snippet_is_empty(machine):
    for call, expected in {
        "snippet(page, '[', ']', :none)": "red [fox]",
        "+snippet(page, NULL, ']')": "red fox]",
        "SNIPPET(page,NULL,:none)": "red fox",
        "'' || [snippet](page, marker -- a comment\n, ']', '', -1, 5)": "red fox]",
        "snippet(page, '[', nullif(snippet(page, NULL, NULL), body))": "red [fox",
    }.items():
        assert read(machine, f"SELECT {call} {FOUND}", {"none": None}) == [[expected]]
        insert = f"INSERT INTO snippet (page, text) SELECT 1, {call} {FOUND} RETURNING text"
        assert write(machine, insert, {"none": None}).rows == [[expected]]


def test_other_statements_have_the_outcome_of_plain_sqlite(machine):
    with contextlib.closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(SCHEMA)
        for sql in (
            f"SELECT * FROM (SELECT snippet(page, body , char(33)) {FOUND})",
            f'SELECT "snippet(page, body)" FROM (SELECT snippet(page, body) {FOUND})',
            "SELECT snippet(modern, NULL, NULL, NULL, NULL, 5) FROM modern('fox')",
            "WITH one AS (SELECT 1), snippet (a, b) AS NOT MATERIALIZED (SELECT 1, 2) SELECT * FROM snippet",
        ):
            cursor = plain.execute(sql)
            table = write(machine, sql)
            assert table.columns == [column[0] for column in cursor.description]
            assert table.rows == list(map(list, cursor))
        for rest in ("1 +)", "1 +, 2)", ", 1)", "body", "DISTINCT body)", "body ORDER BY 1)", "missing)"):
            sql = f"SELECT snippet(page, {rest} {FOUND}"
            with pytest.raises(sqlite3.Error) as expected:
                plain.execute(sql)
            with pytest.raises(expected.type) as raised:
                write(machine, sql)
            assert str(raised.value) == str(expected.value)


def test_a_tokenizer_option_without_a_value_is_an_error(machine):
    create = "CREATE VIRTUAL TABLE IF NOT EXISTS t USING fts5 (body, tokenize = {})"
    for tokenizer in ("'trigram case_sensitive '", "[porter Trigram case_sensitive 1 'case_sensitive']"):
        with pytest.raises(sqlite3.OperationalError, match="tokenizer constructor"):
            write(machine, create.format(tokenizer))
    write(machine, create.format("'trigram case_sensitive 1'"))
    write(machine, create.format("'trigram case_sensitive'"))  # the table exists
