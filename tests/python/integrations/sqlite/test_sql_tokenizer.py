"""The linear readers of SQL agree with their plain, quadratic definitions, even for malformed text.

Their results decide stored digests and the outcomes of entries, so the definitions here must never change.
"""

import random
import re
import sqlite3

import pytest

from aioraft.sqlite._database._migrations._undo_detection import DividedScript, removes_data, undoes
from aioraft.sqlite._date_rules import recomputes_now
from aioraft.sqlite._sql_tokenizer import closing_parentheses, has_sql, next_token, scan, split_script, tokens_of
from tests.support.thorough import rounds

pytestmark = pytest.mark.unit

TOKEN = re.compile(
    r"""
    --[^\n]* | /\*.*?(?:\*/|\Z) | \ufeff
    | ( (?:'[^']*')+ | (?:"[^"]*")+ | (?:`[^`]*`)+ | \[[^\]]*\] | [:@\#]?[\w$\x80-\U0010ffff]+ | \S )
    """,
    re.VERBOSE | re.DOTALL | re.ASCII,
)

READS_CLOCK = re.compile(
    r"\b(date|time|datetime|julianday|unixepoch|timediff) \( (\)|'(now|subsec\w*)')"
    r"|\b(strftime|timediff) \( ('[^']*' \)|\S+ , 'now')",
    re.IGNORECASE,
)

DELIMITERS = [*"[]()'\"`-/* \n", "--", "/*", "*/"]


def texts(fragments, *, count):
    """Yield seeded texts. Each uses only some of the fragments, so that rare sequences occur too."""
    chance = random.Random(0)
    for _ in range(rounds(count, nightly=100 * count)):
        yield "".join(chance.choices(chance.choices(fragments, k=8), k=chance.randrange(20)))


def plain_split(script):
    begin = 0
    for token in TOKEN.finditer(script):
        if token[0] == ";" and sqlite3.complete_statement(script[begin : token.end()].replace("\ufeff", " ")):
            yield script[begin : token.end()]
            begin = token.end()
    yield script[begin:]


def plain_closing_parenthesis(sql, offset):
    depth = 1
    for token in TOKEN.finditer(sql, offset):
        depth += (token[0] == "(") - (token[0] == ")")
        if depth == 0:
            return token.start()
    return None


def with_error(statements):
    """Return the statements, followed by the message of any error."""
    results = []
    try:
        for statement in statements:
            results.append(statement)  # noqa: PERF402 - those before an error count too
    except ValueError as error:
        results.append(str(error))
    return results


def spans(tokens):
    return [token and (token.span(), token[1]) for token in tokens]


def test_tokens_are_those_of_the_plain_pattern():
    for sql in texts([*DELIMITERS, *"[[;:#xé\ufeff"], count=1000):
        assert spans(scan(sql)) == spans(TOKEN.finditer(sql)), sql
        assert spans([next_token(sql, len(sql) // 2)]) == spans([TOKEN.search(sql, len(sql) // 2)]), sql
        assert tokens_of(sql) == list(filter(None, TOKEN.findall(sql))), sql
        assert has_sql(sql) == any(token != ";" for token in tokens_of(sql)), sql


def test_a_script_is_split_where_sqlite_finds_a_complete_statement():
    words = [" CREATE TRIGGER ", ";", ";", " END", ";END;"] * 4 + ["EXPLAIN ", "CREATE ", "TEMP ", "TRIGGER "]
    for sql in texts([*DELIMITERS, *words, *":x\v\ufeff\0\ud800"], count=2000):
        assert with_error(split_script(sql)) == with_error(plain_split(sql)), ascii(sql)


def test_closing_parentheses_are_those_of_a_scan_from_each_offset():
    for sql in texts([*DELIMITERS, *"(()))x"], count=500):
        assert closing_parentheses(sql) == [plain_closing_parenthesis(sql, at) for at in range(len(sql) + 1)], sql


def test_the_clock_is_found_in_any_generated_column():
    calls = [" date ( )", " time ( 'now'", " strftime ( '", "' )", " timediff ( x , 'now'"]
    for text in texts([*DELIMITERS, *calls * 2, *[" AS (", ")"] * 6], count=2000):
        sql = f"CREATE TABLE t{text}"
        bounds = [(found.end(), plain_closing_parenthesis(sql, found.end())) for found in re.finditer(r" AS \(", sql)]
        expected = any(READS_CLOCK.search(sql[start:end]) for start, end in bounds if end is not None)
        assert recomputes_now(sql) == expected, sql


def test_a_divided_script_answers_as_its_two_parts_would():
    builds = ["CREATE TABLE a (x);", "CREATE TABLE b (x) ", "ALTER TABLE a ADD y;", "SELECT y FROM b;", "/**/", ";"]
    drops = ["DROP TABLE a;", "DROP TABLE b ", "ALTER TABLE a DROP y;", "BEGIN;", "SELECT 1;", "/**/", "/**/"]
    for before, after in zip(texts(builds, count=40), texts(drops, count=40), strict=True):
        sql = before + after
        script = DividedScript(sql)
        for comment in re.finditer(r"/\*\*/", sql):
            original, rest = sql[: comment.start()], sql[comment.end() :]
            assert script.has_sql_before(comment.start()) == has_sql(original), (original, rest)
            assert script.has_sql_after(comment.end()) == has_sql(rest), (original, rest)
            assert script.removes_data_after(comment.end()) == removes_data(rest), (original, rest)
            assert script.undoes_at(comment.end(), allow_assertions=False) == undoes(rest, original), (original, rest)
