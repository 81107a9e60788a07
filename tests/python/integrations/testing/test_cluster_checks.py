"""What `raft_cluster` finds at its teardown, and what it leaves alone."""

import asyncio
import collections
import contextlib
import datetime
import functools
import gzip
import itertools
import json
import logging
import math
import pickle
import random
import threading
import time
import types
import uuid
from unittest import mock

import pytest

import aioraft
from aioraft.objects import Counter, Local
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Cluster
from tests.support.virtual_time import run_in_virtual_time

CHANGES = [("nut", 3), ("bolt", 5), ("nut", -9), ("nut", -3), ("pin", 1), ("bolt", -2)]


class Stock(aioraft.StateMachine, raises=ValueError):
    """A correct state machine. Its snapshot has `items`, and the attributes that `saved` names."""

    saved = ()

    def __init__(self):
        self.items = {}
        self.begin()

    def begin(self):
        pass

    def apply(self, entry):
        item, change = json.loads(entry.data)
        if (left := self.items.get(item, 0) + change) < 0:
            raise ValueError(item)
        self.items[item] = left
        if not left:
            del self.items[item]
        return left, self.note(item, change)

    def note(self, item, change):
        pass

    def query(self, question):
        return self.items.get(question.decode(), 0)

    def snapshot(self):
        return json.dumps({name: getattr(self, name) for name in ("items", *self.saved)}).encode()

    def restore(self, data):
        vars(self).update(json.loads(data))


async def use(calls):
    for item, change in CHANGES:
        with contextlib.suppress(aioraft.ApplyError):
            await calls.propose(json.dumps([item, change]).encode())
        await calls.query(item.encode())


def run(factory=None, test=None, **settings):
    """Run a test on a cluster as the fixture does, and return the function that runs its teardown's checks."""
    cluster = Cluster(3, factory, **settings)
    checks = cluster._aioraft_defer_findings()

    async def body():
        async with cluster:
            await (use(cluster.nodes[0]) if test is None else test(cluster))

    run_in_virtual_time(body, {})
    return checks


def finding(*args, is_proven=True, **settings):
    [found] = run(*args, **settings)()
    assert (found.is_note, found.is_proven) == (False, is_proven), found.text
    return found.text


def note(*args, **settings):
    [found] = run(*args, **settings)()
    assert found.is_note, found.text
    return found.text


# Replicas that diverge


class Token(Stock):
    saved = ("token",)
    token = ""

    def note(self, item, change):
        if item == "pin":
            self.token = uuid.uuid4().hex


class Receipt(Stock):
    def note(self, item, change):
        return uuid.uuid4().hex if item == "pin" else None


class Batches(Stock):
    def apply_batch(self, entries):
        return [self.outcome(entry) for entry in entries]

    def outcome(self, entry):
        try:
            return self.apply(entry)
        except ValueError as error:
            return error


FORMS = {
    "apply": lambda kind: {"factory": kind},
    "apply_batch": lambda kind: {"factory": type(kind)(kind.__name__, (kind, Batches), {})},
    "beside objects": lambda kind: {"factory": kind, "objects": {"hits": Counter()}},
    "group": lambda kind: {"groups": {"shops": kind}, "test": use_group},
}


async def use_group(cluster):
    await use(await cluster.groups(1, "shops").open("one"))


@pytest.mark.parametrize("form", FORMS)
def test_a_saved_attribute_that_differs_is_named_with_its_entry(form):
    text = finding(**FORMS[form](Token))
    assert "Token.token is" in text
    assert '["pin", 1]' in text


@pytest.mark.parametrize("form", FORMS)
def test_a_result_that_differs_is_named_with_its_entry(form):
    text = finding(**FORMS[form](Receipt))
    assert "the result[1] is" in text
    assert '["pin", 1]' in text


def test_a_change_of_the_state_by_the_caller_is_found():
    async def test(cluster):
        await use(cluster.nodes[0])
        cluster.nodes[0].state_machine.items["gift"] = 1

    text = finding(Stock, test)
    assert "Stock.items['gift'] is 1 on node 1" in text
    assert "other than a command" in text


def test_without_snapshots_an_attribute_is_reported_if_a_query_shows_it():
    class Login(aioraft.StateMachine):
        token = ""

        def apply(self, entry):
            self.token = uuid.uuid4().hex

        def query(self, question):
            return self.token

    assert "Login.token is" in finding(Login)


def test_state_that_the_instances_share_is_named():
    class Shared(Stock):
        sold = []  # noqa: RUF012

        def note(self, item, change):
            self.sold.append(item)

        def query(self, question):
            return len(self.sold)

    assert "share Shared.sold" in finding(Shared, is_proven=False)


def test_a_class_attribute_is_found_even_if_the_test_has_filled_it_already():
    class Shared(Stock):
        seen = set()  # noqa: RUF012

        def note(self, item, change):
            self.seen.add(item)

        def query(self, question):
            return question.decode() in self.seen

    assert "share Shared.seen" in finding(Shared, is_proven=False)


def test_a_class_attribute_is_named_as_the_cause_of_different_results():
    class Shared(Stock):
        items = {}  # noqa: RUF012

        def __init__(self):
            pass

    assert "class attribute Shared.items" in finding(Shared)


def test_constants_and_caches_in_a_class_are_correct():
    class Tables(Stock):
        prices = {"nut": 2}  # noqa: RUF012
        lengths = {}  # noqa: RUF012

        def note(self, item, change):
            return self.lengths.setdefault(item, len(item))

        def query(self, question):
            return self.prices.get(question.decode()), self.lengths.get(question.decode(), len(question))

    assert run(Tables)() == []


# Clocks on which the replicas of a test agree

COARSE_CLOCKS = {
    "seconds": lambda: int(time.time()),
    "date": lambda: datetime.date.today().isoformat(),
    "minute": lambda: datetime.datetime.now().minute,
    "year": lambda: datetime.datetime.now(datetime.UTC).year,
    "weekday": lambda: time.strftime("%A"),
    "uptime": lambda: int(time.monotonic() / 3600),
}


@pytest.mark.parametrize("clock", COARSE_CLOCKS)
def test_a_saved_attribute_from_a_coarse_clock_is_named(clock):
    class Stamped(Stock):
        saved = ("sold_at",)
        sold_at = None

        def note(self, item, change):
            self.sold_at = COARSE_CLOCKS[clock]()

    assert "Stamped.sold_at is" in finding(Stamped)


def test_a_result_that_depends_on_whether_a_period_is_over_is_found():
    class Lease(Stock):
        until = 0.0

        def note(self, item, change):
            if is_free := time.time() >= self.until:
                self.until = time.time() + 3600
            return is_free

    assert "depends on the local clock" in finding(Lease)


@pytest.mark.slow
def test_a_date_in_a_database_is_found():
    class Ledger(SQLiteStateMachine):
        schema = {1: "CREATE TABLE sales (day)"}  # noqa: RUF012

        def apply(self, entry):
            self.db.execute("INSERT INTO sales VALUES (?)", [datetime.date.today().isoformat()])

    assert "depends on the local clock" in finding(Ledger, lambda cluster: cluster.nodes[0].propose(b""))


# Snapshots that lose something


class OmitsField(Stock):
    def begin(self):
        self.extra = 0

    def note(self, item, change):
        self.extra += 1
        return self.extra


class IntegerKeys(Stock):
    saved = ("extra",)

    def begin(self):
        self.extra = {}

    def note(self, item, change):
        self.extra[change] = self.extra.get(change, 0) + 1


class OmitsWhatIsGoneAtTheEnd(Stock):
    def begin(self):
        self.extra = False

    def note(self, item, change):
        was_set = self.extra
        self.extra = change > 0
        return was_set


class Drains(Stock):
    saved = ("extra",)

    def begin(self):
        self.extra = []

    def note(self, item, change):
        self.extra.append(item)

    def snapshot(self):
        data = super().snapshot()
        self.extra = []
        return data


class SavesWhatRestoreIgnores(Stock):
    saved = ("extra",)

    def begin(self):
        self.extra = 0

    def note(self, item, change):
        self.extra += 1

    def restore(self, data):
        self.items = json.loads(data)["items"]


class OmitsWhatItsDigestHas(SavesWhatRestoreIgnores):
    saved = ()

    def state_digest(self):
        return self.extra


class KeepsCache(Stock):
    def begin(self):
        self.extra = {}

    def note(self, item, change):
        self.extra.pop(item, None)

    def query(self, question):
        return self.extra.setdefault(question.decode(), super().query(question))


@pytest.mark.parametrize(
    "kind",
    [
        OmitsField,
        IntegerKeys,
        OmitsWhatIsGoneAtTheEnd,
        Drains,
        SavesWhatRestoreIgnores,
        OmitsWhatItsDigestHas,
        KeepsCache,
    ],
)
def test_an_attribute_that_a_restore_gets_wrong_is_named(kind):
    assert f"{kind.__name__}.extra" in finding(kind)


def test_a_cluster_without_the_fixture_fails_for_a_lost_attribute():
    async def test():
        async with Cluster(3, OmitsField) as cluster:
            await use(cluster.nodes[0])

    with pytest.raises(AssertionError, match=r"OmitsField\.extra is"):
        run_in_virtual_time(test, {})


def test_a_restore_that_appends_is_found():
    class Appends(Stock):
        saved = ("sold",)

        def begin(self):
            self.sold = []

        def note(self, item, change):
            self.sold.append(item)

        def restore(self, data):
            self.items = json.loads(data)["items"]
            self.sold += json.loads(data)["sold"]

    assert "Appends.sold" in finding(Appends)


def test_another_order_of_an_answer_after_a_restore_is_no_proof():
    class Sorts(Stock):
        def query(self, question):
            return list(self.items)

        def snapshot(self):
            return json.dumps({"items": self.items}, sort_keys=True).encode()

    assert "the order of the answer" in finding(Sorts, is_proven=False)


def test_a_restore_that_merges_is_found():
    class Merges(Stock):
        def restore(self, data):
            self.items.update(json.loads(data)["items"])

    assert "Merges.items['nut'] is missing" in finding(Merges)


@pytest.mark.parametrize("form", ["function", "generator"])
def test_a_snapshot_that_sees_later_commands_is_found(form):
    class Late(Stock):
        aioraft_snapshot_copies_state = True

        def snapshot(self):
            return super().snapshot if form == "function" else self.chunks()

        def chunks(self):
            yield b""
            yield super().snapshot()

        def restore(self, data):
            super().restore(data if form == "function" else b"".join(data))

    assert "when it is read" in finding(Late)
    Late.aioraft_snapshot_copies_state = False  # a node then applies nothing while it reads
    assert run(Late)() == []


def test_a_snapshot_that_raises_is_reported_with_its_line():
    class Sets(Stock):
        saved = ("seen",)

        def note(self, item, change):
            self.seen = {item}

    text = finding(Sets, is_proven=False)
    assert "snapshot() raised TypeError" in text
    assert "test_cluster_checks.py:" in text


class Names(aioraft.Replicated):
    known: Local[set[str]]

    def __init__(self):
        self.known = set()

    @aioraft.command
    def add(self, name: str) -> None:
        self.known.add(name)

    @aioraft.query
    def has(self, name: str) -> bool:
        return name in self.known


class SavedNames(Names):
    def save(self):
        return list(self.known)

    def load(self, saved):
        self.known = set(saved)


async def use_names(cluster):
    names = Names.on(cluster.nodes[0], "names")
    await names.add("ada")
    await names.has("ada")


async def use_names_from_a_client(cluster):
    async with cluster.connect(objects={"names": (names := Names())}):
        await names.add("ada")
        await names.has("ada")


@pytest.mark.parametrize("test", [use_names, use_names_from_a_client])
def test_a_local_attribute_that_load_does_not_rebuild_is_named(test):
    assert "objects['names'].known is a set with 'ada'" in finding(test=test, objects={"names": Names()})


def test_a_local_attribute_that_load_rebuilds_is_correct():
    assert run(test=use_names, objects={"names": SavedNames()})() == []


def test_new_instances_are_upgraded_as_the_replicas_were():
    class Second(OmitsField, version=2):
        def begin(self):
            pass

        def upgrade(self, version):
            self.extra = 0

    async def test(cluster):
        await cluster.nodes[0].propose(b'["nut", 1]', needs=2)

    assert "Second.extra is 1" in finding(Second, test)


# Correct programs


class Cache(KeepsCache):
    def restore(self, data):
        super().restore(data)
        self.extra = {}


class PickledCache(KeepsCache):
    def snapshot(self):
        return pickle.dumps(vars(self))

    def restore(self, data):
        self.__dict__ = pickle.loads(data)


class ResetsASavedCounter(SavesWhatRestoreIgnores):
    def restore(self, data):
        super().restore(data)
        self.extra = 0


class Metrics(Stock):
    def begin(self):
        self.counts = collections.Counter()

    def note(self, item, change):
        self.counts[uuid.uuid4()] += 1

    def query(self, question):
        self.counts["queries"] += 1
        return self.counts["queries"]


class HarmlessTuple(Stock):
    saved = ("last",)

    def begin(self):
        self.last = None

    def note(self, item, change):
        self.last = item, math.nan

    def query(self, question):
        return self.last


class CountsRestores(Stock):
    saved = ("restores",)

    def begin(self):
        self.restores = 0

    def restore(self, data):
        super().restore(data)
        self.restores += 1


class RandomAnswers(Stock):
    def query(self, question):
        return random.choice([0, 1])


class Untouchable:
    __slots__ = ("owner", "unset")
    __hash__ = None

    def fail(self, *_):
        pytest.fail("the checks have called a method of a value")

    __eq__ = __repr__ = __bool__ = __getattr__ = fail


class OddAttributes(Stock):
    def begin(self):
        self.odd = Untouchable()
        self.odd.owner = self
        self.helpers = [threading.Lock(), asyncio.Event(), logging.getLogger(), mock.Mock(), 1 << 20_000]


class Gzipped(Stock):
    def snapshot(self):
        return gzip.compress(super().snapshot(), mtime=random.getrandbits(31))

    def restore(self, data):
        super().restore(gzip.decompress(data))


class NotesItsLastCommand(Stock):
    last_applied_at = 0

    def note(self, item, change):
        self.last_applied_at = int(time.time())


class ReportsCacheMisses(Cache):
    misses = 0

    def query(self, question):
        if question == b"pin":
            return self.misses
        self.misses += question.decode() not in self.extra
        return super().query(question)


class ReturnsItsState(Stock):
    def note(self, item, change):
        return self.items


@pytest.mark.parametrize(
    "kind",
    [
        Stock,
        Cache,
        PickledCache,
        ResetsASavedCounter,
        Metrics,
        HarmlessTuple,
        CountsRestores,
        RandomAnswers,
        OddAttributes,
        Gzipped,
        NotesItsLastCommand,
        ReportsCacheMisses,
        ReturnsItsState,
    ],
)
def test_a_correct_state_machine_has_no_finding(kind):
    assert run(kind)() == []


def test_a_pickled_cache_is_correct_even_if_its_statistics_happen_to_be_equal():
    class Counted(PickledCache):
        misses = 0

        def query(self, question):
            self.misses += question.decode() not in self.extra
            return super().query(question)

    async def test(cluster):
        await cluster.nodes[0].propose(b'["nut", 1]')
        for node, item in zip(cluster.nodes, [b"nut", b"bolt", b"pin"], strict=True):
            await node.query(item)

    assert run(Counted, test)() == []


def test_a_result_that_is_a_part_of_the_state_does_not_depend_on_the_batches():
    async def test(cluster):
        with cluster.pause_loop(3):
            await use(cluster.nodes[0])

    assert run(ReturnsItsState, test, objects={})() == []


def test_a_result_that_is_a_part_of_an_object_does_not_depend_on_the_batches():
    class Guests(aioraft.Replicated):
        names: list[str]

        @aioraft.command
        def add(self, name: str) -> list[str]:
            self.names.append(name)
            return self.names

    async def test(cluster):
        with cluster.pause_loop(3):
            for name in "ada", "bob", "eve":
                await Guests.on(cluster.nodes[0], "guests").add(name)

    assert run(test=test, objects={"guests": Guests()})() == []


def test_a_result_may_refer_to_its_state_machine():
    class Handles(Cache):
        def note(self, item, change):
            super().note(item, change)
            return types.SimpleNamespace(item=item, stock=self)

    assert run(Handles)() == []


def test_a_private_attribute_of_a_result_is_no_proof():
    class Lazy(Stock):
        def note(self, item, change):
            return types.SimpleNamespace(item=item, _cached=uuid.uuid4())

    first, *_ = run(Lazy)()
    assert ("._cached is" in first.text, first.is_proven) == (True, False)


def test_an_answer_that_depends_on_the_node_is_no_finding():
    numbers = itertools.count()

    class Numbered(Stock):
        def begin(self):
            self.number = next(numbers)

        def query(self, question):
            return self.number

    assert run(Numbered)() == []


def test_crashed_restarted_and_partitioned_nodes_are_no_finding(tmp_path):
    async def test(cluster):
        await use(cluster.nodes[0])
        await cluster.crash(2)
        await use(cluster.nodes[0])
        await cluster.restart(2)
        await cluster.wait_agreement()
        await cluster.restart(2)
        cluster.isolate(3)
        await use(cluster.nodes[0])

    assert run(HarmlessTuple, test, data_dir=tmp_path)() == []


# What the checks must not disturb


def test_no_method_of_the_application_is_called_again_before_the_teardown():
    names = ["begin", "apply", "query", "snapshot", "restore"]
    with contextlib.ExitStack() as patches:
        spies = [
            patches.enter_context(mock.patch.object(Stock, name, autospec=True, side_effect=getattr(Stock, name)))
            for name in names
        ]
        checks = run(Stock)
        assert [spy.call_count for spy in spies] == [3, 3 * len(CHANGES), len(CHANGES), 0, 0]
        checks()
        assert spies[-1].called


def test_the_teardown_leaves_the_replicas_as_they_were():
    made = []
    checks = run(lambda: made.append(PickledCache()) or made[-1])
    before = [pickle.dumps(machine) for machine in made]
    checks()
    assert [pickle.dumps(machine) for machine in made[:3]] == before


@pytest.mark.slow
def test_a_durable_state_machine_is_compared_by_its_results():
    class Ledger(SQLiteStateMachine):
        schema = {1: "CREATE TABLE stock (item)"}  # noqa: RUF012

        def apply(self, entry):
            return uuid.uuid4().hex if b"pin" in entry.data else None

        def query(self, question):
            return 0

    assert "the result is" in finding(Ledger)
    assert run(Ledger, lambda cluster: cluster.nodes[0].propose(b""))() == []


def test_a_finite_factory_leads_to_a_note():
    assert "the factory raised" in note([Stock(), Stock(), Stock()].pop)


def test_a_factory_that_returns_a_used_instance_leads_to_a_note():
    assert "used before" in note(functools.partial(next, itertools.cycle([Stock(), Stock(), Stock()])))


def test_a_state_with_an_open_file_is_not_made_again(tmp_path):
    with contextlib.ExitStack() as files:

        class Journal(Stock):
            def begin(self):
                self.file = files.enter_context((tmp_path / "journal").open("w"))

        assert "holds a TextIOWrapper" in note(Journal)


def test_a_factory_that_is_bound_to_one_path_leads_to_a_note(tmp_path):
    file = tmp_path / "journal"
    file.touch()

    class Journal(Stock):
        def note(self, item, change):
            file.write_text(file.read_text() + item)

        def query(self, question):
            return file.read_text()

    assert "perhaps a file" in note(Journal)


def reordering(attribute):
    """Return a state machine whose query moves an item to the end of a saved dict, as an LRU does."""

    class Reorders(Stock):
        saved = ("recent",)

        def begin(self):
            self.recent = {"bolt": None, "pin": None}

        def query(self, question):
            mapping = getattr(self, attribute)
            if "bolt" in mapping and question == b"bolt":
                mapping["bolt"] = mapping.pop("bolt")

    return Reorders


def test_a_query_that_reorders_the_state_is_found():
    assert "the order of Reorders.items is" in finding(reordering("items"), is_proven=False)


def test_a_query_that_reorders_a_saved_cache_is_not_reported():
    assert run(reordering("recent"))() == []


def test_a_mock_of_datetime_leads_to_a_note():
    checks = run(Stock)
    with mock.patch("datetime.datetime"):
        [found] = checks()
    assert found.is_note


def test_a_large_state_leads_to_a_note():
    class Large(OmitsField):
        def begin(self):
            super().begin()
            self.table = [0] * 10_000

    assert "too large" in note(Large)


def test_a_command_that_needs_the_event_loop_leads_to_a_note_and_no_warning():
    class Notifies(Stock):
        def note(self, item, change):
            self.task = asyncio.create_task(asyncio.sleep(0))

    assert "other results" in note(Notifies)


def test_a_restore_that_needs_what_the_test_has_set_leads_to_a_note():
    class Wired(Stock):
        def restore(self, data):
            self.listener()

    async def test(cluster):
        for node in cluster.nodes:
            node.state_machine.listener = int
        await use(cluster.nodes[0])

    assert "listener" in note(Wired, test)


def test_a_new_instance_that_blocks_leads_to_a_note(monkeypatch):
    monkeypatch.setattr("aioraft.testing._experiments._isolation._TIMEOUT_S", 0.01)
    gate = threading.Event()

    class Gated(Stock):
        def snapshot(self):
            gate.wait()
            return super().snapshot()

    try:
        assert "took longer" in note(Gated)
    finally:
        gate.set()


@pytest.mark.slow
def test_the_fixture_reports_even_a_cluster_that_was_left_open(pytester):
    pytester.makepyfile(
        """
        import asyncio
        import uuid

        import aioraft

        class Receipts(aioraft.StateMachine):
            def apply(self, entry):
                return uuid.uuid4()

        def test_receipts(raft_cluster):
            async def main():
                cluster = await raft_cluster(3, Receipts).__aenter__()
                await cluster.nodes[0].propose(b"order")
                await cluster.wait_agreement()

            asyncio.run(main())
        """
    )
    result = pytester.runpytest_subprocess("-p", "no:asyncio", "-p", "no:cacheprovider", "-W", "error")
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["*ERROR at teardown*", "*Receipts: The replicas disagree on entry*b'order'*"])
