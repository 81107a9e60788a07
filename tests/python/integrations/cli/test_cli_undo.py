"""Getting objects back: `aioraft log`, `export --from`, and `import --absent`."""

import asyncio
import contextlib
import dataclasses
import datetime
import gzip
import io
import itertools
import json
import pathlib
import random

import pydantic
import pytest

import aioraft
from aioraft._cli._command import ExitStatus as Status
from aioraft._cli._data import _import
from aioraft._cli._data._log import LoggedEntry
from aioraft.objects import Counter, Dict, List, Map, Queue, Set, Topic
from tests.support.moments import RETAINING, items_of, lines_of, now, restored_node, with_notices
from tests.support.typed import Typed

pytestmark = pytest.mark.asyncio


class Order(pydantic.BaseModel):
    count: int


class Login(pydantic.BaseModel, frozen=True):
    token: pydantic.SecretStr


class Stock(Dict[int]):
    sold: int = 0

    @aioraft.command
    def sell(self, key: str) -> None:
        self._items[key] -= 1
        self.sold += 1


def ready_made():
    return {
        "keys": Dict[int](),
        "orders": Dict[Order](),
        "cache": Dict[int](maxsize=5),
        "hits": Counter(),
        "seats": Map[tuple[int, str], int](),
        "tags": Set[str](),
        "steps": List[int](),
        "jobs": Queue[int](attempts=2),
        "news": Topic[int](),
    }


def with_stock():
    return {**ready_made(), "stock": Stock()}


@pytest.fixture
def typed(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Typed(capsys)


async def random_call(node, rng):
    objects, key, number = node.objects, f"key {rng.randrange(8)}", rng.randrange(100)
    keys, jobs = objects["keys"], objects["jobs"]

    async def transfer(t):
        balance = await t.on(keys).get(key) or 0
        await t.write(keys.put, key, balance + 1)
        await t.write(objects["hits"].add, balance)

    async def fenced():
        async with node.lock("fence", timeout=0.2) as grant:
            await aioraft.using(keys, holding=grant).increment(key)
        await aioraft.using(keys, holding=grant).increment(key)  # the grant has ended

    soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=0.05)
    calls = [
        lambda: keys.put(key, number, ttl=rng.choice([None, 0.03, 60, soon])),
        lambda: aioraft.using(keys, key=f"once {number}").increment("repeated"),
        lambda: keys.delete(key),
        lambda: node.transact(transfer, key=rng.choice([None, f"transfer {number}"])),
        fenced,
        lambda: objects["orders"].put(key, Order(count=number)),
        lambda: objects["cache"].put(key, number),
        lambda: objects["seats"].put((number % 5, key), number),
        lambda: objects["tags"].add(key) if number % 3 else objects["tags"].pop(),
        lambda: objects["steps"].append(number) if number % 3 else objects["steps"].pop(0),
        lambda: jobs.submit(number, delay=rng.choice([0, 0.05])) if number % 2 else jobs.take(lease=0.03),
        lambda: objects["news"].publish(number, key),
        lambda: objects["stock"].sell(key) if number % 2 else objects["stock"].put(key, number),
    ]
    with contextlib.suppress(aioraft.RaftError, TimeoutError):
        await rng.choice(calls)()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in (2, 3))])
async def test_a2_objects_at_random_moments_of_a_run_with_faults_are_as_a_replica_had_them(raft_cluster, typed, seed):
    rng, indexes = random.Random(seed), []
    config = dataclasses.replace(RETAINING, snapshot_trail=100)
    async with raft_cluster(3, objects=with_stock, config=config, data_dir="nodes", seed=seed) as cluster:
        steady = cluster.nodes[:2]
        at = ("--node", steady[0].address)
        await cluster.leader()

        async def work(node):
            while True:
                await random_call(node, rng)

        workers = [asyncio.create_task(work(node)) for node in steady * 3]
        for number in range(6):
            applied = steady[0]._core.wait_applied(steady[0].status().applied + rng.randrange(50, 250))
            for ended in (await asyncio.wait([applied, *workers], return_when=asyncio.FIRST_COMPLETED))[0]:
                ended.result()
            indexes.append(json.loads(await typed("backup", f"then-{number}", "--json", *at))["index"])
            if number % 2:
                await cluster.restart(3)
            else:
                await cluster.crash(3)
                with contextlib.suppress(aioraft.RaftError):
                    await steady[0].transfer_leader(rng.choice([1, 2]))
        for worker in workers:
            worker.cancel()
        await asyncio.wait(workers)
        for number, index in enumerate(indexes[1:], start=1):
            base = f"then-{rng.randrange(number)}"
            await typed("backup", f"moment-{number}", "--base", base, "--at-index", str(index), *at)

    for number in range(1, len(indexes)):
        expected = await typed("export", *ready_made(), "--from", f"then-{number}")
        assert await typed("export", *ready_made(), "--from", f"moment-{number}") == expected
    assert {line["object"] for line in lines_of(expected)} >= ready_made().keys() - {"tags", "steps"}

    states = []
    for file in ("then-5", "moment-5"):
        await typed("restore", file, f"{file}.data")
        async with restored_node(f"{file}.data", objects=with_stock()) as node:
            stock = node.objects["stock"]
            states.append((await stock.items(), stock.sold, await node.objects["keys"].get("repeated")))
    assert states[0] == states[1]


@pytest.mark.slow
async def test_an_object_that_depends_on_the_applications_code_is_refused(raft_cluster, typed, capsys):
    async with raft_cluster(1, objects=with_stock, config=RETAINING) as cluster:
        node = await cluster.leader()
        stock, keys, hits, tags = (node.objects[it] for it in ("stock", "keys", "hits", "tags"))

        async def back_up(file):
            await typed("backup", file, "--base", "base", "--at", now(), "--node", node.address)

        async def refusal(name, file):
            return await typed("export", name, "--from", file, status=Status.REFUSED)

        async def copy_stock(t):
            await t.write(keys.put, "bolts", await t.on(stock).get("bolt"))

        async def copy_key(t):
            await t.write(hits.set, await t.on(keys).get("bolts"))

        await stock.put("bolt", 5)
        await typed("backup", "base", "--node", node.address)
        await keys.put("nuts", 1)
        await back_up("untouched")
        await stock.sell("bolt")
        index = node.status().commit
        await back_up("sold")
        await node.transact(copy_stock)
        await node.transact(copy_key)
        await tags.add("later")
        await back_up("copied")

    assert items_of(await typed("export", "stock", "--from", "untouched")) == {"bolt": 5}
    assert f"from entry {index} on" in await refusal("stock", "sold")
    assert items_of(await typed("export", "keys", "--from", "sold")) == {"nuts": 1}
    for name in ("keys", "hits"):
        assert "depends on the application's own code" in await refusal(name, "copied")
    status, output, errors = await with_notices(capsys, "export", "--from", "copied")
    assert (status, lines_of(output)) == (Status.REFUSED, [{"object": "tags", "kind": "Set", "value": "later"}])
    assert "'hits', 'keys', 'stock' cannot be exported" in errors


async def test_a_subclass_whose_keys_have_ended_meanwhile_is_refused(raft_cluster, typed):
    async with raft_cluster(1, objects=with_stock, config=RETAINING) as cluster:
        node = await cluster.leader()
        await node.objects["stock"].put("bolt", 5, ttl=100)
        await typed("backup", "base", "--node", node.address)
        await cluster.advance(200)
        await node.objects["keys"].put("nuts", 1)
        assert await node.objects["stock"].size() == 0
        index = str(node.status().commit)
        await typed("backup", "moment", "--base", "base", "--at-index", index, "--node", node.address)
    await typed("export", "stock", "--from", "moment", status=Status.REFUSED)


async def test_a_subclass_is_exported_without_its_own_fields(raft_cluster, typed, capsys):
    async with raft_cluster(1, objects=lambda: {"stock": Stock()}) as cluster:
        node = await cluster.leader()
        stock, at = node.objects["stock"], ("--node", node.address)
        await stock.put("bolt", 5)
        pathlib.Path("lines").write_text(await typed("export", *at))
        await stock.sell("bolt")
        status, output, errors = await with_notices(capsys, "export", "stock", *at)
        assert (status, items_of(output)) == (Status.OK, {"bolt": 4})
        assert "'stock' is written without 'sold'" in errors
        assert "'stock' cannot be exported completely" in await typed("export", *at, status=Status.REFUSED)
        await typed("clear", "stock", "--yes", *at)
        await typed("import", "lines", "--absent", *at)
        assert await stock.items() == {"bolt": 5}


async def test_export_says_what_is_wrong_with_a_file(raft_cluster, typed):
    async with raft_cluster(1, objects=ready_made) as cluster:
        await typed("backup", "whole", "--node", (await cluster.leader()).address)
    data = pathlib.Path("whole").read_bytes()
    pathlib.Path("short").write_bytes(data[:-9])
    for file in ("short", "missing", "."):
        assert file in await typed("export", "--from", file, status=Status.UNREADABLE)
    assert "either --from or --node" in await typed("export", "--from", "whole", "--node", "a:1", status=Status.USAGE)
    assert "has no keys" in await typed("export", "hits", "--from", "whole", "--prefix", "a", status=Status.USAGE)


async def test_import_names_a_backup_and_a_gzipped_file(raft_cluster, typed, monkeypatch):
    async with raft_cluster(1, objects=ready_made) as cluster:
        node = await cluster.leader()
        await node.objects["hits"].add(1)
        at = "--node", node.address
        await typed("backup", "night", *at)
        pathlib.Path("packed").write_bytes(gzip.compress((await typed("export", *at)).encode()))
        for file, form in ("night", "is a backup"), ("packed", "is compressed with gzip"):
            assert f"{file} {form}" in await typed("import", file, *at, status=Status.USAGE)
            monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(pathlib.Path(file).read_bytes())))
            assert f"standard input {form}" in await typed("import", "-", *at, status=Status.USAGE)


@pytest.mark.slow
async def test_import_fills_in_missing_keys_or_says_how_many_it_has_replaced(raft_cluster, typed, capsys):
    async with raft_cluster(1, objects=ready_made) as cluster:
        node = await cluster.leader()
        orders, seats, hits = (node.objects[it] for it in ("orders", "seats", "hits"))
        at, names = ("--node", node.address), [f"{shop}/{it}" for shop in "ab" for it in range(600)]
        await orders.update(dict.fromkeys(names, Order(count=1)))
        await orders.put("b/0", Order(count=1), ttl=100)
        await seats.update({(1, "a"): 1, (2, "a"): 1})
        await hits.set(1)
        pathlib.Path("all").write_text(await typed("export", "orders", "seats", "hits", *at))
        only_b = lines_of(await typed("export", "--prefix", "b/", *at))
        assert [it["key"] for it in only_b] == names[600:]
        assert "types" in only_b[0]

        await orders.replace("", dict.fromkeys(names[590:600], Order(count=2)))
        await seats.delete((1, "a"))
        await seats.put((2, "a"), 2)
        await hits.set(2)
        status, output, errors = await with_notices(capsys, "import", "all", "--absent", *at)
        assert (status, output) == (0, "1191 lines imported, into 'orders', 'seats'\n11 existing keys left unchanged\n")
        assert "--absent skips 'hits'" in errors
        counts = {name: order.count for name, order in (await orders.items()).items()}
        assert counts == dict.fromkeys(names, 1) | dict.fromkeys(names[590:600], 2)
        assert 0 < await orders.ttl("b/0") <= 100
        assert (await seats.items(), await hits.value()) == ({(1, "a"): 1, (2, "a"): 2}, 2)

        _, output, _ = await with_notices(capsys, "import", "all", "--prefix", "a/595", *at)
        assert output == "1 line imported, into 'orders'\n1 existing key replaced\n"
        assert [(await orders.get(it)).count for it in ("a/594", "a/595")] == [2, 1]
        assert (await typed("import", "all", *at)).endswith("\n1202 existing keys replaced\n")


@pytest.mark.slow
async def test_keys_with_a_ttl_and_elements_are_imported_and_counted(raft_cluster, typed):
    async with raft_cluster(1, objects=ready_made) as cluster:
        node = await cluster.leader()
        keys, at = node.objects["keys"], ("--node", node.address)
        lines = [{"object": "keys", "kind": "Dict", "key": f"{it % 700}", "value": it, "ttl": 99} for it in range(900)]
        lines += [{"object": "tags", "kind": "Set", "value": it} for it in "ab"]
        pathlib.Path("lines").write_text("\n".join(map(json.dumps, lines)))
        await node.objects["tags"].add("a")
        assert (await typed("import", "lines", "--prefix", "a", "--absent", *at)).startswith("0 lines imported")
        await typed("import", "lines", *at)
        assert await keys.items() == {line["key"]: line["value"] for line in lines[:900]}
        assert 0 < await keys.ttl("699") <= 99


async def test_absent_keeps_a_key_that_is_written_after_it_was_found_missing(raft_cluster, typed, monkeypatch):
    async with raft_cluster(1, objects=ready_made) as cluster:
        node, loop, send = await cluster.leader(), asyncio.get_running_loop(), _import._send
        keys = node.objects["keys"]

        async def send_after_a_write(*arguments):
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(keys.put("a", 2), loop))
            await send(*arguments)

        monkeypatch.setattr(_import, "_send", send_after_a_write)
        lines = (json.dumps({"object": "keys", "kind": "Dict", "key": key, "value": 1}) for key in "ab")
        pathlib.Path("lines").write_text("\n".join(lines))
        await typed("import", "lines", "--absent", "--node", node.address)
        assert await keys.items() == {"a": 2, "b": 1}


@pytest.mark.slow
async def test_the_log_shows_senders_commands_and_keys_but_no_values(raft_cluster, typed, capsys):
    def objects():
        return {**with_stock(), "texts": Dict[str](), "mails": Queue[str](), "logins": Map[Login, str]()}

    async with raft_cluster(3, objects=objects, config=RETAINING) as cluster:
        node = await cluster.leader()
        texts, mails, at = node.objects["texts"], node.objects["mails"], ("--node", cluster.nodes[1].address)

        async def both(t):
            await t.write(texts.put, "b", "hidden")
            await t.write(mails.put, "hidden")

        await texts.put("earlier", "hidden")
        since = now()
        async with cluster.connect(objects=objects()) as client:
            await client.objects["texts"].put("a\x1b[2J", "hidden")
            session = client.id
        await node.transact(both)
        await aioraft.using(texts, key="hidden").update({f"{it}": "hidden" for it in range(12)})
        await texts.delete_prefix("1")
        await mails.submit("hidden", id="job 1")
        await node.objects["tags"].add("hidden")
        await node.objects["seats"].put((1, "a"), 2)
        await node.objects["logins"].put(Login(token="hidden"), "hidden")
        await node.objects["stock"].put("bolt", 1)
        await node.objects["stock"].sell("bolt")
        until = now()
        await texts.put("later", "hidden")
        for each in cluster.nodes:
            await each.snapshot()

        entries = lines_of(await typed("log", "--since", since, "--until", until, "--json", *at))
        text = await typed("log", "--since", since, "--until", until, *at)
        status, whole, errors = await with_notices(capsys, "log", "--since", "2020-01-01T00:00Z", *at)
        first = next(it for it in entries if it["commands"])
        only = await typed("log", "--since", first["time"], "--until", first["time"], *at)
        assert f"for client {session}  texts.put" in only

    assert all(it.keys() == LoggedEntry.__annotations__.keys() for it in entries)
    assert all(a["index"] < b["index"] for a, b in itertools.pairwise(entries))
    assert first["client"] == session
    assert [(it["object"], it["command"], it["keys"]) for entry in entries for it in entry["commands"]] == [
        ("texts", "put", ["a\x1b[2J"]),
        ("texts", "put", ["b"]),
        ("mails", "put", []),
        ("texts", "update", [f"{it}" for it in range(12)]),
        ("texts", "delete_prefix", ["1"]),
        ("mails", "submit", ["job 1"]),
        ("tags", "add", []),
        ("seats", "put", [[1, "a"]]),
        ("logins", "put", []),
        ("stock", "put", ["bolt"]),
        ("stock", "sell", []),
    ]
    assert f'  node {node.id}  transaction: texts.put "b"; mails.put\n' in text
    assert '"9" and 2 more' in text
    assert "\x1b" not in text
    assert (status, "hidden" in whole, '"earlier"' in whole, '"later"' in whole) == (0, False, True, True)
    assert not errors  # the log has all entries since the cluster began


async def test_the_log_says_if_it_does_not_reach_back(raft_cluster, capsys):
    config = dataclasses.replace(RETAINING, log_retention=None)
    async with raft_cluster(1, objects=ready_made, config=config) as cluster:
        node, since = await cluster.leader(), now()
        await node.objects["keys"].put("gone", 1)
        await node.snapshot()
        await node.objects["keys"].put("kept", 1)
        status, output, errors = await with_notices(capsys, "log", "--since", since, "--node", node.address)
    assert (status, "gone" in output, "kept" in output) == (0, False, True)
    assert "the log only reaches back to 20" in errors


async def test_the_log_of_a_group_is_listed(raft_cluster, typed):
    async with raft_cluster(1, objects=ready_made, groups={"shops": Dict[int]}) as cluster:
        at = ("--node", (await cluster.leader()).address)
        await (await cluster.groups(1, "shops").open("north")).state.put("bolt", 1)
        assert '  state.put "bolt"\n' in await typed("log", "--group", "shops/north", *at)
        assert "there is no group" in await typed("log", "--group", "shops/nor", *at, status=Status.REFUSED)
