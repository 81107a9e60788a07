"""Reading SQL takes linear time for any text, because callers and nodes do it on their event loops."""

import contextlib
import random
import sqlite3
import time

import pytest

import aioraft
from aioraft.sqlite import Database, connect
from aioraft.sqlite._clock_indexes import clock_index_after
from aioraft.sqlite._cluster_time import why_unsafe
from aioraft.sqlite._database import _execution
from aioraft.sqlite._database._format import STATEMENT_BYTES_MAX
from aioraft.sqlite._database._migrations._directory import decode_script
from aioraft.sqlite._database._migrations._down_sections import defects_in_script, up_section
from aioraft.sqlite._database._migrations._undo_detection import undoes
from aioraft.sqlite._database._redaction import redact
from aioraft.sqlite._database._requests import Script
from aioraft.sqlite._refused_sql import why_refused
from aioraft.sqlite._sql_normalization import parse_pragma, sql_digest
from aioraft.sqlite._sql_tokenizer import split_script, tokens_of
from aioraft.sqlite._virtual_tables import module_of
from aioraft.testing import Cluster
from tests.support.databases import connected
from tests.support.growth import is_superlinear, pumped
from tests.support.thorough import rounds

TRIGGER = "CREATE TRIGGER t AFTER INSERT ON a BEGIN "


def split(sql):
    return list(split_script(sql))


def parse(sql):
    with contextlib.suppress(sqlite3.Error):
        Script.parse(sql)


def encode(sql):
    with contextlib.suppress(sqlite3.Error):
        Script.parse(sql).as_write().encode()


def find_clock_index(sql):
    return clock_index_after.__wrapped__((sql,))


def find_down_sections(sql):
    with contextlib.suppress(aioraft.ConfigError):
        list(defects_in_script("m", up_section("m", sql)))


def undoes_itself(sql):
    original, _, undo = sql.partition("|")
    return undoes(undo, original)


CASES = {
    "brackets in tokens": (tokens_of, "SELECT ", "["),
    "brackets in a digest": (sql_digest, "SELECT ", "["),
    "brackets in a statement": (parse, "SELECT snippet ", "[", ";"),
    "unfinished trigger": (split, TRIGGER, "SELECT 1;"),
    "trigger with CASE": (split, TRIGGER, "SELECT CASE WHEN 1 THEN 1 END;", "END;"),
    "unclosed string": (split, "SELECT '", ";"),
    "unclosed string in a trigger": (split, TRIGGER + "'", ";END;"),
    "unclosed generated columns": (why_refused, "CREATE TABLE t (x", " AS (", "date()"),
    "nested generated columns": (why_refused, "CREATE TABLE t (x", " AS (", "", ")", "date()"),
    "generated columns in a string": (why_refused, "CREATE TABLE t (x DEFAULT '", " AS ( /*", "', y DEFAULT (date()))"),
    "nested defaults": (why_unsafe, "CREATE TABLE t (x DEFAULT ", "(", "cluster_time()", ")"),
    "long index": (find_clock_index, "CREATE TABLE t (x); CREATE INDEX i ON t (x) WHERE x IN (", "date(1),", "1)"),
    "dates in a constraint": (encode, "ALTER TABLE t ADD CHECK (", "date(", "x", ")"),
    "tables of a dump": (encode, "BEGIN;", "CREATE TABLE t{} (x REFERENCES u{}); INSERT INTO t{} VALUES (1);", "END"),
    "unclosed snippets": (parse, "SELECT ", "snippet("),
    "nested snippets": (parse, "SELECT ", "snippet(a,", "b", ")"),
    "down markers without SQL": (find_down_sections, "SELECT 1;\n", "-- down\n"),
    "down markers in prose": (find_down_sections, "", "-- we scale it\n-- down\nSELECT 1;\n"),
    "undo comments without SQL": (find_down_sections, "SELECT 1;\n", "-- we undo it\n"),
    "undo headings": (find_down_sections, "", "/* down */\nSELECT 1;\n"),
    "commented drops": (find_down_sections, "", "CREATE TABLE t{} (x CHECK (x));", "", "-- undo\nDROP TABLE t{};\n"),
    "repeated INTO": (
        find_down_sections,
        "CREATE TABLE t (x CHECK (x)); INSERT",
        " INTO t",
        ";\n-- A failed check causes a rollback\nDROP TABLE t",
    ),
    "colons in a comment": (find_down_sections, "-- undo ", ":", "a"),
    "carriage returns": (lambda text: decode_script(text.encode()), "", "\r"),
}


@pytest.mark.parametrize("case", CASES)
def test_a_reader_takes_linear_time_for_its_worst_input(case):
    read, *parts = CASES[case]
    assert not is_superlinear(read, parts, length=4000 if read in (tokens_of, sql_digest, split) else 2000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "parts"),
    [
        (parse, ("SELECT ", "snippet(a,b,c,d),")),
        (undoes_itself, ("", "CREATE TABLE t{} (x); SELECT * FROM t{};", "|", "DROP TABLE t{};")),
    ],
    ids=["many snippets", "many tables"],
)
def test_a_reader_does_not_copy_or_search_a_long_text_for_each_item(read, parts):
    # One copy or search is so fast that only a long text shows the growth.
    assert not is_superlinear(read, parts, length=250_000)


BEGINNINGS = ["", "SELECT ", "WITH a AS (", TRIGGER, "CREATE TABLE t (", "CREATE INDEX i ON t (", "PRAGMA ", "-- undo "]
BEGINNINGS += ["CREATE VIRTUAL TABLE t USING fts5 (tokenize = 'trigram ", "INSERT INTO t ", "CREATE TABLE t (x);\n"]
FRAGMENTS = [*"[]()'\"`;,.:$?=-#x1é \n\ufeff", "--", "/*", "*/", "''", ":p{}", "t{}", " AS (", "snippet(", "date("]
FRAGMENTS += ["'now'", " END", " INTO ", " USING ", " DEFAULT ", "\n-- down\n", "/* undo */", "DROP TABLE t;"]


@pytest.mark.slow
@pytest.mark.parametrize("read", [parse, split, why_refused, module_of, parse_pragma, redact, find_down_sections])
def test_a_reader_takes_linear_time_for_random_input(read):
    chance = random.Random(0)
    for _ in range(rounds(60, nightly=2000)):
        parts = ["".join(chance.choices(FRAGMENTS, k=chance.randint(1, 3))) for _ in range(chance.choice([2, 4]))]
        parts.insert(0, chance.choice(BEGINNINGS))
        assert not is_superlinear(read, parts), parts


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_the_schema_is_read_once_for_all_targets_of_a_statement(monkeypatch):
    reads = []
    async with connected() as db:
        await db.execute("DELETE FROM note")
        monkeypatch.setattr(_execution, "shadow_tables", lambda cursor: reads.append(cursor) or set())
        with pytest.raises(sqlite3.OperationalError, match="syntax"):
            await db.execute("INSERT" + " INTO user_data" * 100)
    assert 0 < len(reads) < 10


@pytest.mark.slow
@pytest.mark.virtual
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "parts",
    [("SELECT 1 ", "["), (TRIGGER, "SELECT 1;"), ("CREATE TABLE t (x", " AS ("), ("SELECT ", "snippet(")],
    ids=["brackets", "trigger", "generated columns", "snippets"],
)
async def test_a_client_gets_an_error_for_a_long_malformed_statement(parts):
    sql = pumped(parts, STATEMENT_BYTES_MAX - 100)
    async with Cluster(1, Database) as cluster, cluster.connect() as client:
        db = connect(client)
        began_s = time.process_time()
        with pytest.raises(sqlite3.OperationalError):
            await db.execute(sql)
        # This takes a few seconds. With quadratic time, it takes from several minutes to hours.
        assert time.process_time() - began_s < 60
        assert await db.fetch("SELECT 1 AS one") == [{"one": 1}]
