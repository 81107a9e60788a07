"""Redacted SQL has no parameters, literals, comments or double-quoted strings."""

import contextlib
import random
import sqlite3

import pytest

from aioraft.sqlite._database._redaction import SCANNED_CHARS_MAX, SHOWN_CHARS_MAX, redact

pytestmark = pytest.mark.unit

NUMBERS = ["7", "7.7", "7.", ".7", "7e7", "7E+7", "7.e7", "7.e-7", ".7e-7", "0x7F", "0X7e"]
PLACEHOLDERS = ["?", "?77", ":name", "@name", "$name"]


@pytest.mark.parametrize(
    "value",
    [*NUMBERS, *PLACEHOLDERS, "7_000", "7_0.0_7", "x'7f'", "X''", "''", "'a''b'", '"a""b"', "true", "FALSE", "NULL"],
)
def test_a_value_becomes_one_question_mark(value):
    assert redact(f"UPDATE t1 SET a={value}, b = {value}+c") == "UPDATE t1 SET a=?, b = ?+c"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*), t2.größe ->> a$b, [the name], `e-mail` FROM t2 WHERE a IS NULL OR b IS NOT NULL",
        "INSERT INTO t DEFAULT VALUES",
        "CREATE TABLE t (a REFERENCES u ON DELETE SET DEFAULT ON UPDATE SET NULL)",
    ],
)
def test_keywords_names_and_operators_stay(sql):
    assert redact(sql) == sql


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("\ufeff-- secret\r secret\n SELECT\r\n\ta/* it's */FROM t; ", "SELECT a FROM t"),
        ("SELECT '--', a, '/*', b", "SELECT ?, a, ?, b"),
        ("SELECT 0x7e--secret\n+ a", "SELECT ? + a"),
        ("SELECT x'7f''secret'", "SELECT x?"),
        ("SELECT a /*/ secret", "SELECT a"),
        ("--*INSERT", ""),
        ("CREATE TABLE t (a DEFAULT secret, b default [secret])", "CREATE TABLE t (a DEFAULT ?, b default ?)"),
        (r"SELECT a LIKE b ESCAPE '\' FROM t", "SELECT a LIKE b ESCAPE ? FROM t"),
        ("SELECT 'the boys' secret', 'secret'", "SELECT ?..."),
        ("SELECT 'the boys' secret'", "SELECT ?..."),
    ],
)
def test_special_cases(sql, expected):
    assert redact(sql) == expected


@pytest.mark.parametrize(
    "rest",
    [
        *(f"{quote}a secret" for quote in "'\"`["),
        "'O'Secret and O' ''",
        r"'a \' secret \' '",
        "$a('), ' secret ', $b(')",
        "$$a secret$$",
        "$tag$ secret $tag$",
        "['secret']",
        "[-777]",
        "# secret",
        "\u2018a secret\u2019",
        "\xa0777",
        *(f"a{control}b" for control in "\x85\x9b\u200b\u200d\u2028\u202e\ud800"),
        "[a\nb]",
        "`\x1b[2J`",
        "\x1b[2J",
        "\0 secret",
    ],
    ids=ascii,
)
def test_the_output_ends_at_doubtful_text(rest):
    assert redact(f"SELECT {rest}") == "SELECT ..."


def test_long_statements_are_neither_shown_nor_scanned_in_full():
    for unit in ("a", "a, ", "7, ", "'a', "):
        for count in (SHOWN_CHARS_MAX + 1, 2**20):
            assert len(redact(unit * count)) == SHOWN_CHARS_MAX + len("...")
    for unit in ("/**/", " ", "[", "''", "7"):
        assert redact(f"SELECT {unit * 2**20} FROM t").endswith("...")
    assert redact(f"SELECT '{'a' * (SCANNED_CHARS_MAX // 2)}' FROM t") == "SELECT ? FROM t"


def statement_with_secrets(rng):
    """The letter z and the digit 7 occur only in values and comments."""

    def secret():
        return "z".join(rng.choices(["", *"'\"`[]\\\n ;$(", "--", "/*", "*/"], k=4))

    def quoted(quote):
        return quote + secret().replace(quote, 2 * quote) + quote

    def gap():
        return rng.choice(["", " ", "/*" + secret().replace("*/", "") + "*/", "--" + secret().replace("\n", "") + "\n"])

    def column():
        value = rng.choice([quoted("'"), "x'77'", rng.choice(NUMBERS)])
        alias = rng.choice(["", " AS a", " AS [a b]", " AS " + quoted('"')])
        return gap() + value + gap() + alias

    return "SELECT " + ",".join(column() for _ in range(3))


def test_no_secret_appears_wherever_a_statement_is_cut():
    rng = random.Random(0)
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        for _ in range(100):
            sql = statement_with_secrets(rng)
            assert len(db.execute(sql).fetchone()) == 3
            for length in range(len(sql) + 1):
                shown = redact(sql[:length])
                assert shown.isprintable(), sql
                assert set(shown).isdisjoint("z7"), sql
