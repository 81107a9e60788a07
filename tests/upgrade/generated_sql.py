"""Generates SQL that is spelled in unusual ways, and is often invalid, for comparing how two releases read it."""

ROWID_MAX = 2**63 - 1

SCHEMA = """
    CREATE TABLE t (id INTEGER PRIMARY KEY, a, b);
    CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES t ON DELETE CASCADE);
    CREATE TABLE keyed (a PRIMARY KEY, b) WITHOUT ROWID;
    CREATE TRIGGER copying AFTER INSERT ON keyed BEGIN INSERT INTO child (id) VALUES (new.b); END;
    INSERT INTO t VALUES (1, '2024-02-29 12:00:00', 'x'), (2, 'now', NULL)
"""

# In a template, spaces separate the tokens. A token such as <name> is replaced by one of its `_CHOICES`.
READS = (
    "SELECT <value> , <value> AS <name> FROM t",
    "SELECT * FROM t WHERE a = <parameter>",
    "WITH <name> AS ( SELECT <value> ) SELECT * FROM t ;",
    "VALUES ( <value> )",
    "PRAGMA <pragma> ( t )",
    "PRAGMA main . <pragma> = <name>",
    "DELETE FROM t",
)
WRITES = (
    *READS,
    "SELECT <date> FROM t",
    "INSERT <conflict> INTO t VALUES ( <rowid> , <value> , <date> )",
    "INSERT INTO t ( id ) VALUES ( <rowid> ) , ( <rowid> ) RETURNING typeof ( id )",
    "INSERT INTO t ( id ) VALUES ( <rowid> ) ON CONFLICT DO UPDATE SET b = <parameter>",
    "INSERT INTO keyed VALUES ( <value> , <rowid> )",
    "UPDATE <conflict> t SET id = <rowid> WHERE id = 2",
    "CREATE TABLE <name> ( a DEFAULT <default> , b UNIQUE ON CONFLICT <resolution> )",
    "CREATE TABLE <name> ( a REFERENCES t <deferral> )",
    "CREATE TABLE <name> ( a REFERENCES t ON DELETE SET DEFAULT <deferral> , b DEFAULT ( <date> ) )",
    "CREATE TABLE <name> ( a , b AS ( coalesce ( <value> , <date> ) ) )",
    "CREATE TABLE <name> AS SELECT <date> FROM t",
    "CREATE INDEX <name> ON t ( <date> )",
    "CREATE UNIQUE INDEX <name> ON t ( id ) WHERE <date> > <value>",
    "CREATE VIEW <name> AS SELECT <date> FROM t",
    "CREATE TRIGGER <trigger> AFTER DELETE ON child BEGIN SELECT RAISE ( <resolution> , 'no;' ) ; END",
    "ALTER TABLE t ADD <name> AS ( <date> )",
    "ALTER TABLE t ADD <name> DEFAULT <default>",
    "DROP TABLE IF EXISTS <name>",
    "SELECT <value> ; SELECT <value>",
)

_NAMES = ("u", "v_1", "date", "größe", "ß", "a$b", "a€b", "名前", "e\u0301", "a\ufeffb", "€\ufeffb", "aioraft_x")
_QUOTED_NAMES = ('"a ""b"""', "`a``b`", "[a b]", "[a[[b]", "[or rollback]", '"x;y"', '"temp"')
_STRINGS = (
    "''",
    "''''",
    "'it''s'",
    "'a;b'",
    "'-- /*'",
    "'a\r\nb'",
    "'OR ROLLBACK'",
    "'date ( )'",
    "' AS ('",
    "'é\xa0'",
)
_LITERALS = ("NULL", "true", "7", "-1.5e+3", ".5", "1.e-5", "0x1F", "1_0", "٣", "x'0aF1'", "X''", "x 'ab'")

_CHOICES = {
    "<name>": _NAMES + _QUOTED_NAMES,
    "<value>": _STRINGS + _LITERALS,
    "<default>": (*_STRINGS, *_LITERALS, *_NAMES, "pending", "Nullable", "null$", "x", "current_date", "current_"),
    "<parameter>": ("?", "?1", ":a", "@a", "$a", "#a", ":é€", ":rollback", "$a::b(c)"),
    "<rowid>": ("NULL", "1", "3", "-1", f"{ROWID_MAX - 1}", f"{ROWID_MAX}", f"'{ROWID_MAX}'"),
    "<resolution>": ("ROLLBACK", "ABORT", "FAIL"),
    "<conflict>": ("", "OR <resolution>", "OR REPLACE"),
    "<deferral>": ("", "DEFERRABLE INITIALLY DEFERRED", "NOT DEFERRABLE INITIALLY DEFERRED"),
    "<trigger>": ("<name>", "temp . <name>", "IF NOT EXISTS [temp] . <name>", "'temp' . u"),
    "<pragma>": ("table_info", "[table_info]", "'index_list'", "foreign_keys", "page_size"),
    "<date>": (
        "<function> ( )",
        "<function> ( <time> )",
        "<function> ( <time> , <modifier> )",
        "strftime ( '%s' )",
        "strftime ( <value> , <time> )",
        "timediff ( <time> , <time> )",
        "current_timestamp",
        "length ( <value> )",
    ),
    "<function>": ("date", "time", "datetime", "julianday", "unixepoch", '"date"', "[time]", "€date", "update_time"),
    "<time>": ("a", "'now'", '"now"', "'now'''", "'subsec'", "'subsecond'", "x'6e6f77'", "'2023-02-30'", "2460000.5"),
    "<modifier>": ("'+1 day'", "'localtime'", "'UTC'", "'now'", "'subsec'"),
}

_SEPARATORS = ("", "\t", "\n", "\r\n", "\f", "/**/", "/* ; ' */", '-- ; "\n', "--\r\n", " \ufeff", " \ufeff\ufeff")
_NOISE = (
    *("'", '"', "`", "[", "]", "(", ")", ";", "/*", "*/", "--", ":", "@", "#", "$", "?", ".", "\\", "x"),
    *(
        "\0",
        "\ufeff",
        "\xa0",
        "\u2003",
        "\u2028",
        "\x85",
        "\x1c",
        "\v",
        "\r",
        "€",
        "é",
        "\u017f",
        "İ",
        "\U0001f600",
        "\ud800",
    ),
)


def generate(random, templates):
    """Return one text. About half are left valid, apart from the choices in their template."""
    text = random.choice(("", "", "", *_SEPARATORS))
    noise_rate = random.choice((0, 0, 0.03, 0.15))
    if random.random() < noise_rate:
        text += random.choice(_NOISE)
    for token in _expand(random, random.choice(templates)):
        text += random.choice((str, str, str.lower, str.upper))(token)
        if random.random() < noise_rate:
            text += "".join(random.choices(_NOISE, k=random.randint(1, 3))) + random.choice(("", " "))
        elif random.random() < 0.15:
            text += random.choice(_SEPARATORS)
        else:
            text += " "
    return text


def _expand(random, template):
    for token in template.split():
        if token not in _CHOICES:
            yield token
            continue
        choice = random.choice(_CHOICES[token])
        if token in ("<name>", "<value>", "<default>", "<modifier>"):  # their spaces are part of the token
            yield choice
        else:
            yield from _expand(random, choice)
