"""Rule E24, without nodes: what the digests of a range depend on, and when a table counts as different."""

import math
import sqlite3

import pytest

from aioraft._binding._embedded_database import START, UNREADABLE, Position, RangeDigests
from aioraft._binding._replica._checks._apply_failures import History
from aioraft._binding._replica._checks._table_differences import ScannedRange, TableDifferences
from aioraft.sqlite._compared_tables import Tables
from tests.support.databases import Statements, configured, entries_of, fill, numbers, overwrite, run, sql, tamper


def scanner_of(machine):
    return machine._aioraft_database().scanner


def scan(machine, start=START, budget_bytes=1 << 30):
    scanner_of(machine).begin(start, budget_bytes)
    return scanner_of(machine).proceed(math.inf)


def ranges(machine, budget_bytes, start=START):
    while start is not None:
        digests, end = scan(machine, start, budget_bytes)
        yield ScannedRange(7, start, end, digests)
        start = end


def compare(ours, theirs, budget_bytes=300, differences=None):
    """Run a pass, and return what differs."""
    differences = differences or TableDifferences()
    for scanned in ranges(ours, budget_bytes):
        equal_at = differences.compare(2, scanned, scan(theirs, scanned.start, budget_bytes)[0])
    described = differences.describe(scanner_of(ours).spellings).get(2, [None])[0]
    assert equal_at == (None if described else 7)
    return described


def with_schema(schema, configure=""):
    return type("Tables", (configured(configure),), {"schema": {1: schema}})


ALL_KINDS = f"""
    CREATE TABLE Plain (id INTEGER PRIMARY KEY AUTOINCREMENT, value, half AS (round(id * 9.995, 2)));
    {numbers(12)} INSERT INTO plain (value) SELECT i FROM n;
    INSERT INTO plain (value) VALUES (1 / 3.0), ('a'), (CAST(x'ff0061' AS TEXT)), (NULL), (9e999);
    CREATE TABLE keyed (a COLLATE NOCASE, b, PRIMARY KEY (a DESC, b)) WITHOUT ROWID;
    INSERT INTO keyed SELECT 'k' || (id % 3), id FROM plain;
    CREATE TABLE "odd ""name" (_rowid_, rowid);
    INSERT INTO "odd ""name" VALUES (1, 1), (1, 1);
    CREATE VIRTUAL TABLE docs USING fts5(body);
    CREATE VIRTUAL TABLE "old using x" USING "FTS4";
    CREATE VIRTUAL TABLE bare USING fts5(body, content='');
    CREATE VIRTUAL TABLE words USING fts5vocab(docs, row);
    CREATE TABLE docs_archive (body PRIMARY KEY);
    INSERT INTO docs_archive VALUES (0);
    CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
    INSERT INTO boxes SELECT id, id, id + 1 FROM plain;
"""
DOCUMENTS = [
    sql(*(f"INSERT INTO {table} VALUES ('word {number}')" for table in ("docs", "bare", '"old using x"')))
    for number in range(20)
]


def test_equal_rows_have_equal_digests_whatever_their_storage(opened, tmp_path):
    one = opened(with_schema(ALL_KINDS))
    respelled = ALL_KINDS.replace("TABLE Plain (id", "table PLAIN /* a comment */ (ID")
    other = opened(with_schema(respelled, "PRAGMA page_size=512; PRAGMA auto_vacuum=FULL"))
    one.apply_batch(entries_of(DOCUMENTS))
    for entry in entries_of(DOCUMENTS, first=50):
        other.apply_batch([entry])
    run(other, "INSERT INTO docs (docs) VALUES ('optimize')", "INSERT INTO bare (bare) VALUES ('optimize')")
    assert compare(one, other) is None
    assert one.comparable_state() == other.comparable_state()

    (folder := tmp_path / "restored").mkdir()
    restored = opened(with_schema(ALL_KINDS, "PRAGMA page_size=8192; PRAGMA reverse_unordered_selects=ON"), folder)
    restored.restore(other.snapshot()())()
    tamper(folder, "CREATE INDEX covering ON keyed (b, a); ANALYZE")
    assert compare(one, restored) is None


def test_the_digests_are_the_same_in_every_release_of_sqlite_and_aioraft(opened):
    """They were recorded with SQLite 3.40 and 3.54. If they must change, rename `REPORT_PART`."""
    machine = opened(with_schema(ALL_KINDS))
    machine.apply_batch(entries_of(DOCUMENTS))
    assert scan(machine)[0].tables == {
        "boxes": 3605831094,
        "docs_archive": 416122061,
        "docs_content": 3149277607,
        "keyed": 3290298616,
        'odd "name': 1443563049,
        "old using x_content": 3149277607,
        "plain": 787190604,
        "sqlite_sequence": 2954936792,
    }
    assert scan(machine, Position("keyed"), 300)[1] == Position(table="keyed", after="kpLVAGsyDpLVAGswDw==")


@pytest.mark.parametrize(
    ("change", "table"),
    [
        ("UPDATE plain SET value = 0 WHERE id = 9", "Plain"),
        ("UPDATE plain SET value = 9.0 WHERE id = 9", "Plain"),
        ("UPDATE plain SET value = CAST(value AS BLOB) WHERE value = 'a'", "Plain"),
        ("UPDATE plain SET value = CAST(x'ff0062' AS TEXT) WHERE id = 15", "Plain"),
        ("DELETE FROM plain WHERE id = 1", "Plain"),
        ("DELETE FROM keyed", "keyed"),
        ("INSERT INTO keyed VALUES ('a', 1)", "keyed"),
        ('UPDATE "odd ""name" SET oid = 5 WHERE oid = 2', 'odd "name'),
        ("UPDATE sqlite_sequence SET seq = 99", "sqlite_sequence"),
        ("INSERT INTO docs VALUES ('more')", "docs"),
        ("INSERT INTO \"old using x\" VALUES ('more')", "old using x"),
        ("UPDATE docs_archive SET body = 1", "docs_archive"),
        ("UPDATE boxes SET high = 99 WHERE id = 16", "boxes"),
        ("DROP TABLE docs_archive", "docs_archive"),
    ],
)
def test_a_difference_names_only_its_table(opened, change, table):
    one, other = opened(with_schema(ALL_KINDS)), opened(with_schema(ALL_KINDS))
    run(other, change)
    for budget_bytes in 300, 17_000, 1 << 20:
        assert compare(one, other, budget_bytes) == compare(other, one, budget_bytes) == f"table {table!r}"


def test_a_table_that_only_one_replica_has_is_found_between_any_two_ranges(opened):
    for name in "a", "j", "z":
        one, other = opened(), opened()
        run(other, f"CREATE TABLE {name} (value)")
        assert compare(one, other) == compare(other, one) == f"table {name!r}"


@pytest.mark.parametrize(
    "key", ["a, b", "a DESC, b", "a, b DESC", "b DESC, a DESC", "a COLLATE NOCASE, b", "a COLLATE backwards, b"]
)
@pytest.mark.parametrize("column", ["", "TEXT COLLATE RTRIM", "NUMERIC"])
def test_ranges_cover_each_row_of_a_table_without_rowid_once_and_need_no_sort(opened, key, column):
    schema = f"""
        CREATE TABLE t (a {column}, b, c, PRIMARY KEY ({key})) WITHOUT ROWID;
        CREATE INDEX tempting ON t ({key}, c);
        WITH v (x) AS (VALUES (1), (2.5), ('1'), ('a'), ('B'), ('b'), ('a' || char(0) || 'b'), (x'00'))
        INSERT OR IGNORE INTO t SELECT p.x, q.x, 0 FROM v AS p, v AS q;
    """
    machine = opened(with_schema(schema, lambda db: db.create_collation("backwards", lambda a, b: (a < b) - (a > b))))
    ends = [scanned.end for scanned in ranges(machine, budget_bytes=1) if scanned.digests.next_table == "t"]
    assert len(ends) == len(set(ends)) == len(machine.query(b"SELECT 1 FROM t"))
    for statement, count in Tables(sqlite3.Cursor(machine.db)).ordered("t").statements(["+CAST(? AS TEXT)"] * 2):
        [(*_, plan)] = machine.db.execute(f"EXPLAIN QUERY PLAN {statement}", [b"a"] * count)
        assert ("PRIMARY KEY" in plan, plan.count("?")) == (True, count)


@pytest.mark.parametrize("table", ["(a, b)", "(a, b, PRIMARY KEY (a, b DESC)) WITHOUT ROWID"])
def test_a_pass_ends_although_a_table_grows_faster_than_it_is_read(opened, table):
    machine = opened(with_schema(f"CREATE TABLE t {table}"))
    append = f"{numbers(20)} INSERT INTO t SELECT 'a', -i - (SELECT count(*) FROM t) FROM n"
    run(machine, append)
    for count, _ in enumerate(ranges(machine, 300)):
        run(machine, append)
        assert count < 7


def test_an_extra_last_row_differs_in_the_first_range_because_a_pass_may_end_before_it(opened):
    one, other = opened(), opened()
    run(one, fill(4))
    run(other, fill(5))
    assert scan(one, Position("shelf"), 300)[0] != scan(other, Position("shelf"), 300)[0]


def test_a_number_is_not_compared_as_text_with_the_final_key(opened):
    machine = opened(with_schema("CREATE TABLE t (a PRIMARY KEY) WITHOUT ROWID; INSERT INTO t VALUES (5), ('1')"))
    assert scan(machine, START, 1)[0].next_table == "t"


def test_a_scan_after_a_migration_equals_that_of_a_new_connection(opened):
    used, fresh = opened(with_schema(ALL_KINDS)), opened(with_schema(ALL_KINDS))
    scan(used)
    for machine in used, fresh:
        run(machine, "ALTER TABLE plain ADD note DEFAULT 'x'", "ALTER TABLE keyed RENAME a TO c")
    assert compare(used, fresh) is None


def test_a_table_begins_again_if_a_migration_has_changed_its_key(opened):
    machine = opened(with_schema(ALL_KINDS))
    _, position = scan(machine, Position("keyed"), 300)
    run(machine, "DROP TABLE keyed", "CREATE TABLE keyed AS SELECT 1")
    assert scan(machine, position) == scan(machine, Position("keyed"))


def test_a_scan_can_pause_after_each_row_and_ignores_later_commands(opened):
    machine = opened()
    run(machine, fill(20))
    expected, slices = scan(machine), 0
    scanner_of(machine).begin(START, 1 << 30)
    run(machine, "DELETE FROM shelf")
    while (result := scanner_of(machine).proceed(0)) is None:
        slices += 1
    assert result == expected != scan(machine)
    assert slices >= 20


def test_the_settings_of_the_application_do_not_affect_a_scan(opened):
    def configure(db):
        db.row_factory, db.text_factory = sqlite3.Row, bytes
        if db.execute("PRAGMA query_only").fetchone()[0]:
            db.set_progress_handler(lambda: True, 1)
            db.set_authorizer(lambda *_: sqlite3.SQLITE_IGNORE)

    assert compare(opened(with_schema(ALL_KINDS)), opened(with_schema(ALL_KINDS, configure))) is None


def test_a_change_on_the_disk_is_found_although_its_page_was_read_before(opened, tmp_path):
    machine = opened(Statements, tmp_path)
    run(machine, "INSERT INTO shelf (name) VALUES ('right')")
    before = scan(machine)
    overwrite(tmp_path, b"right", b"wrong")
    assert scan(machine) != before


def test_a_corrupt_table_differs_even_from_another_corrupt_one(opened, tmp_path, caplog):
    machine = opened(Statements, tmp_path)
    run(machine, "INSERT INTO shelf (name) VALUES ('a'), ('b'), ('c')")
    overwrite(tmp_path, b"\x0d\0\0\0\x03", b"\x77\0\0\0\x03")  # the header of a leaf with three rows
    assert scan(machine)[0].tables["shelf"] == UNREADABLE
    assert compare(machine, machine) == "table 'shelf'"
    assert caplog.text.count("table 'shelf'") == 1


def test_a_table_that_one_replica_cannot_read_is_logged_and_left_out(opened, caplog):
    def limit(db):
        if db.execute("PRAGMA query_only").fetchone()[0]:
            db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 900)

    one, other, differences = opened(), opened(configured(limit)), TableDifferences()
    for machine in one, other:
        run(machine, fill(1))
    assert differences.compare(2, next(ranges(one, 1 << 20)), scan(other)[0]) is None
    assert not differences.describe({})
    assert "skips it" in caplog.text


def test_a_difference_ends_only_when_all_ranges_of_its_table_are_equal_in_a_row(opened):
    one, other, differences = opened(), opened(), TableDifferences()
    run(one, fill(4))
    assert compare(one, other, differences=differences) == "table 'shelf'"
    first, second, third, *rest, _ = ranges(one, 300, Position("shelf"))
    for scanned in first, third, *rest, first, second, second, third, *rest:
        assert differences.describe({})
        assert differences.compare(2, scanned, scanned.digests) is None
    assert not differences.describe({})


def test_a_difference_ends_when_its_table_is_dropped(opened):
    one, other, differences = opened(), opened(), TableDifferences()
    run(one, "INSERT INTO item (name) VALUES (1)", fill(1))
    assert compare(one, other, differences=differences) == "the content of tables 'item', 'shelf'"
    for machine in one, other:
        run(machine, "DROP TABLE item")
    assert compare(one, other, differences=differences) == "table 'shelf'"


@pytest.mark.parametrize(
    ("restored", "at", "source", "remaining"),
    [
        (2, 7, 1, {3}),
        (2, 7, 4, {3}),
        (2, 7, 3, {2, 3}),
        (2, 7, 0, {2, 3}),
        (2, 6, 1, {2, 3}),
        (1, 7, 2, set()),
        (1, 7, 4, {2, 3}),
        (1, 6, 2, {2, 3}),
    ],
)
def test_only_a_later_snapshot_from_the_other_side_ends_a_difference(restored, at, source, remaining):
    differences, history = TableDifferences(), History(replaced_at=at, source=source)
    for peer in 2, 3:
        differences.compare(peer, ScannedRange(7, START, None, RangeDigests({"t": 1}, None)), RangeDigests({}, None))
    if restored == 1:
        differences.handle_own_snapshot(history)
    else:
        differences.handle_peer_snapshot(restored, history)
    assert set(differences.describe({})) == remaining
