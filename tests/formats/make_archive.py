"""Writes an archive of a data directory, a backup or an export, in the format of the installed aioraft.

    python -m tests.formats.make_archive format-1
    python -m tests.formats.make_archive format-2-replicas
    python -m tests.formats.make_archive format-3-replicas
    python -m tests.formats.make_archive backup-2
    python -m tests.formats.make_archive export-2
    python -m tests.formats.make_archive objects-2
    python -m tests.formats.make_archive objects-3
    python -m tests.formats.make_archive placed-4
    python -m tests.formats.make_archive transactions-5
    python -m tests.formats.make_archive bookmark-5
    python -m tests.formats.make_archive voters-5
    python -m tests.formats.make_archive typed-5
    python -m tests.formats.make_archive keys-6
    python -m tests.formats.make_archive catalog-6
    python -m tests.formats.make_archive caches-6
    python -m tests.formats.make_archive topics-6
    python -m tests.formats.make_archive jobs-6
    python -m tests.formats.make_archive retries-7
    python -m tests.formats.make_archive lists-7
    python -m tests.formats.make_archive merges-7
    python -m tests.formats.make_archive results-7
    python -m tests.formats.make_archive shapes-export-3
    python -m tests.formats.make_archive ways-7

Run it before a release whose files differ in any way from the last archive's, with a name that identifies the format.
Existing archives are never rewritten: `test_formats.py` and `test_cli_round_trip.py` open each of them.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import importlib
import json
import pathlib
import shutil
import subprocess
import sys
import tarfile
import tempfile
import types
from typing import Any
from unittest import mock

import aioraft
from aioraft import _core
from aioraft.objects import Counter, Dict, List, Map, Queue, Set
from aioraft.testing import Cluster

HERE = pathlib.Path(__file__).parent


class Stock(aioraft.StateMachine[int]):
    """The state machine of the archives."""

    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    def apply(self, entry: aioraft.Entry) -> int:
        sku, delta = json.loads(entry.data)
        self.items[sku] = self.items.get(sku, 0) + delta
        return self.items[sku]

    def snapshot(self) -> bytes:
        return json.dumps(self.items).encode()

    def restore(self, data: bytes) -> None:
        self.items = json.loads(data)


def node(data_dir: pathlib.Path, stock: Stock, **policy: Any) -> aioraft.Node[int]:
    """Return the archives' node: the only one of its cluster."""
    return aioraft.Node(
        id=1,
        members={1: "127.0.0.1:7400"},  # never dialled
        listen="127.0.0.1:0",
        cluster="archive",
        data_dir=data_dir,
        state_machine=stock,
        # It closes without a snapshot, so that the archive also has entries to replay.
        config=aioraft.Config(snapshot_trail=2, election_timeout=0.3, heartbeat_interval=0.03, close_timeout=0),
        **policy,
    )


async def fill(
    data_dir: pathlib.Path, *shops: str, replicas: int | None = None, again: bool = False
) -> dict[str, object]:
    """Start the node twice, with a snapshot in between; return what is in the directory then.

    Each shop is a group. The directory has format 1 without groups, and format 2 with groups. With `replicas`, its
    snapshot contains the groups' placement. With `again`, each group succeeds a removed one, which makes format 3.
    """
    async with node(data_dir, Stock()) as first:
        for number in range(10):
            await first.propose(json.dumps(["bolt", number]).encode())
        snapshot_index = await first.snapshot()
        await first.propose(b'["nut", 7]')
        groups = first.groups("shops", Stock, replicas=replicas)
        for shop in shops if again else ():
            await (await groups.open(shop)).propose(b'["gone", 1]')
            await groups.remove(shop)
        shop_snapshots = {shop: await fill_shop(await groups.open(shop)) for shop in shops}
        if replicas is not None:
            snapshot_index = await first.snapshot()
    stock = Stock()
    async with node(data_dir, stock) as second:
        await second.propose(b'["nut", -2]')
        groups = second.groups("shops", Stock)
        for shop in shops:
            await (await groups.open(shop)).propose(b'["axe", -1]')
        applied = second.status().python_applied
    return {
        "aioraft": aioraft.__version__,
        "items": stock.items,
        "snapshot": snapshot_index,
        "applied": applied,
        "boot": 2,
        "shops": {shop: {"items": groups[shop].state.items, "snapshot": shop_snapshots[shop]} for shop in shops},
    }


async def fill_shop(shop: aioraft.Group[Stock]) -> int:
    """Propose commands to the group, with a snapshot in between. Return the snapshot's index."""
    for number in range(10):
        await shop.propose(json.dumps(["saw", number]).encode())
    snapshot_index = await shop.snapshot()
    await shop.propose(b'["axe", 3]')
    return snapshot_index


async def place(home: pathlib.Path) -> dict[str, object]:
    """Create a group while one of three nodes is down. The log of another node has the entry that avoids it."""
    async with Cluster(3, Stock, data_dir=home / "all") as cluster:
        await cluster.wait_agreement()
        await cluster.crash(1)
        second, third = cluster.nodes[1:]
        shops, _ = (it.groups("shops", Stock, replicas=2) for it in (second, third))
        while second.status().voters_connected != 2:
            await second.propose(b'["bolt", 1]')
        north = await shops.open("north")
        await fill_shop(north)
        await cluster.crash(2)
    sorted((home / "all").iterdir())[1].rename(home / "data")
    return {"aioraft": aioraft.__version__, "cluster": second.cluster, "items": north.state.items}


async def back_up(home: pathlib.Path, *shops: str) -> dict[str, object]:
    """Write a backup; return what is in it."""
    stock = Stock()
    async with node(home / "node", stock) as running:
        await running.propose(b'["bolt", 45]')
        groups = running.groups("shops", Stock)
        for shop in shops:
            await fill_shop(await groups.open(shop))
        async with running.lock("stocktaking") as grant:
            client = _core.AdminClient(running.address, cluster=running.cluster)
            index, *_ = await asyncio.to_thread(client.backup, str(home / "backup"), False, True, 30.0)
        return {
            "aioraft": aioraft.__version__,
            "items": stock.items,
            "index": index,
            "cluster": running.cluster,
            "token": grant.token,
            "shops": {shop: groups[shop].state.items for shop in shops},
        }


def exported_objects() -> dict[str, Any]:
    objects = {"hits": Counter(), "prices": Dict[float](), "seats": Map[tuple[int, str], bytes]()}
    return objects | {"steps": List[dict[int, str]](), "tags": Set[str](), "jobs": Queue[str]()}


async def export(file: pathlib.Path) -> dict[str, object]:
    """Write an export with every kind of line."""
    it = exported_objects()
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=it) as running:
        await it["hits"].add(5)
        await it["prices"].put("bolt", 0.25)
        await it["prices"].put("nut", float("inf"), ttl=3600)
        await it["seats"].put((12, "a"), b"hi")
        await it["steps"].extend([{1: "one"}, {}])
        await it["tags"].update(["b", "a"])
        await it["jobs"].set_limits(attempts=2)
        for item, attempts in (("hopeless", 2), ("tried", 1)):
            await it["jobs"].put(item, priority=attempts)
            for _ in range(attempts):
                await it["jobs"].give_back((await it["jobs"].get()).lease)
        await it["jobs"].put("later", delay=3600)
        command = [sys.executable, "-m", "aioraft", "export", "--node", running.address]
        file.write_bytes(await asyncio.to_thread(subprocess.check_output, command))
    return {"aioraft": aioraft.__version__}


@dataclasses.dataclass
class Item:
    name: str
    count: int


@dataclasses.dataclass
class Gift:
    name: str
    count: int


def node_with(data_dir: pathlib.Path, **objects: Any) -> aioraft.Node[Any]:
    """Return the node of the archives of replicated objects."""
    members = {1: "127.0.0.1:7400"}  # never dialled
    return aioraft.Node(
        id=1,
        members=members,
        listen="127.0.0.1:0",
        data_dir=data_dir,
        objects=objects,
        config=aioraft.Config(close_timeout=0),
    )


async def fill_objects(data_dir: pathlib.Path, *, unions: bool) -> dict[str, object]:
    """Store values in a snapshot, and in the log after it. The first release stores no types, and has no `unions`."""
    items, parcels = Dict[Item](), List[Item | Gift]() if unions else List[Item]()
    async with node_with(data_dir, items=items, parcels=parcels) as running:
        await items.put("in the snapshot", Item("bolt", 7))
        await parcels.append(Gift("axe", 1) if unions else Item("axe", 1))
        await running.snapshot()
        await items.put("in the log", Item("nut", 8))
    return {"aioraft": aioraft.__version__}


class Store:
    """The objects of the archive of transactions."""

    def __init__(self, data_dir: pathlib.Path) -> None:
        self.stock, self.mails, self.hits = Dict[int](), Queue[str](), Counter()
        self.node = node_with(data_dir, stock=self.stock, mails=self.mails, hits=self.hits)

    async def sell(self, t: aioraft.Transaction, item: str, has_read: asyncio.Event, may_write: asyncio.Event) -> int:
        left = (await t.on(self.stock).get(item) or 0) - 1
        has_read.set()
        await may_write.wait()
        await t.on(self.stock).put(item, left)
        for number in range(20):
            await t.on(self.mails).put(f"{item} {number}", delay=3600 if number == 19 else 0)
        return left


async def fill_transactions(data_dir: pathlib.Path) -> dict[str, object]:
    """The verdicts on the log's transactions depend on the history in the snapshot, and the order of their mails on
    the snapshot's queue, whose numbers are ahead of the log.
    """
    it, may_write = Store(data_dir), asyncio.Event()
    async with it.node as running:
        await it.stock.update({"axe": 10, "bolt": 20, "nut": 30})
        at_once = asyncio.Event()
        await running.transact(it.sell, "axe", at_once, at_once, key="axe")
        await aioraft.using(it.hits, key="in the snapshot").add(1)
        sales = []
        for item in ("bolt", "nut"):
            has_read = asyncio.Event()
            sales.append(asyncio.create_task(running.transact(it.sell, item, has_read, may_write, key=item)))
            await has_read.wait()
        await it.stock.put("nut", 40)  # so its first sale is rejected
        async with running.lock("till") as grant:
            snapshot_index = await running.snapshot()
            may_write.set()
            await asyncio.gather(*sales)
            for _ in range(2):
                await aioraft.using(it.hits, key="in the log").add(10, holding=grant)
        # A holder that knows of its loss would write no entry.
        claim = vars(grant._claim) | {"is_lost": False, "has_lapsed": lambda: False, "is_active": True}
        unaware = types.SimpleNamespace(_claim=types.SimpleNamespace(**claim))
        with contextlib.suppress(aioraft.LockLostError):
            await it.hits.add(100, holding=unaware)
    return {"aioraft": aioraft.__version__, "snapshot": snapshot_index}


class DurableStock(Stock):
    """Its own storage is the archive's expected.json, which has the last result of `make_durable`."""

    def __init__(self, saved: Any = ({}, None)) -> None:
        self.saved = items, position = saved
        self.items, self.position = dict(items), position

    def apply(self, entry: aioraft.Entry) -> int:
        self.position = entry.index, entry.term
        return super().apply(entry)

    def durable_applied(self) -> tuple[int, int] | None:
        return None if self.position is None else tuple(self.position)

    def make_durable(self) -> None:
        self.saved = dict(self.items), self.position


async def fill_bookmark(data_dir: pathlib.Path) -> dict[str, object]:
    """The log begins with a bookmark, and has an entry that the state has not saved."""
    stock = DurableStock()
    async with node(data_dir, stock) as running:
        await running.propose_many([b'["bolt", 1]'] * 10)
        await running.snapshot()
        await running.propose(b'["nut", 7]')
    return {"aioraft": aioraft.__version__, "saved": stock.saved, "items": stock.items}


async def fill_voters(data_dir: pathlib.Path) -> dict[str, object]:
    """The snapshot has one policy of the node, and the log after it another."""
    for zone in ("north", "south"):
        async with node(data_dir, Stock(), voters=3, zone=zone, priority=2, forget_after=3600) as running:
            while running.members()[1].metadata.get("aioraft.zone") != zone:
                await running.read_barrier()
            await running.propose(b'["bolt", 1]')
            metadata = dict(running.members()[1].metadata)
            if zone == "north":
                await running.snapshot()
    return {"aioraft": aioraft.__version__, "metadata": metadata}


async def fill_keys(home: pathlib.Path) -> dict[str, Any]:
    """Copy the directory of a running node that has keys with fingerprints, and no limit on their number."""
    hits, results = Counter(), {}
    with mock.patch("aioraft.objects._replica._transactions._idempotency_records._KEYS_MAX", 2):
        async with node_with(home / "running", hits=hits) as node:
            for key in "abcdef":
                results[key] = await aioraft.using(hits, key=key, fingerprint="body").add()
                await (node.snapshot() if key == "d" else hits.add(0))
            shutil.copytree(home / "running", home / "data")
    return results


async def export_with_shapes(home: pathlib.Path) -> dict[str, Any]:
    items = Dict[Item]()
    async with node_with(home / "data", items=items) as node:
        await items.put("a", Item("bolt", 7))
        command = [sys.executable, "-m", "aioraft", "export", "--node", node.address, "--cluster", node.cluster]
        (home / "export.jsonl").write_bytes(await asyncio.to_thread(subprocess.check_output, command))
    return {}


def main() -> None:
    archive = HERE / f"{sys.argv[1]}.tar.gz"
    if archive.exists():
        sys.exit(f"{archive} is there already, and stays as it was written: choose another name")
    with tempfile.TemporaryDirectory() as home:
        if sys.argv[1].startswith("backup"):
            content, expected = "backup", asyncio.run(back_up(pathlib.Path(home), "north", "south"))
        elif sys.argv[1].startswith("export"):
            content, expected = "export.jsonl", asyncio.run(export(pathlib.Path(home) / "export.jsonl"))
        elif sys.argv[1].startswith("objects"):
            filled = fill_objects(pathlib.Path(home) / "data", unions=sys.argv[1] != "objects-2")
            content, expected = "data", asyncio.run(filled)
        elif sys.argv[1].startswith("transactions"):
            content, expected = "data", asyncio.run(fill_transactions(pathlib.Path(home) / "data"))
        elif sys.argv[1].startswith("keys"):
            content, expected = "data", asyncio.run(fill_keys(pathlib.Path(home)))
        elif sys.argv[1].startswith("shapes"):
            content, expected = "export.jsonl", asyncio.run(export_with_shapes(pathlib.Path(home)))
        elif sys.argv[1].startswith("bookmark"):
            content, expected = "data", asyncio.run(fill_bookmark(pathlib.Path(home) / "data"))
        elif sys.argv[1].startswith("voters"):
            content, expected = "data", asyncio.run(fill_voters(pathlib.Path(home) / "data"))
        elif sys.argv[1].startswith("typed"):
            from tests.formats import typed_archive  # only this archive needs pydantic

            content, expected = "data", asyncio.run(typed_archive.fill(pathlib.Path(home), node_with))
        elif sys.argv[1].startswith("catalog"):
            from tests.formats import catalog_archive  # former releases cannot import it

            content, expected = "all", asyncio.run(catalog_archive.fill(pathlib.Path(home), node_with))
        elif (kind := sys.argv[1].partition("-")[0]) in (
            "caches",
            "topics",
            "jobs",
            "lists",
            "merges",
            "retries",
            "results",
            "ways",
        ):
            maker = importlib.import_module(f"tests.formats.{kind}_archive")  # former releases cannot import it
            content, expected = "data", asyncio.run(maker.fill(pathlib.Path(home), node_with))
        elif sys.argv[1].startswith("placed"):
            content, expected = "data", asyncio.run(place(pathlib.Path(home)))
        else:
            replicas = 1 if sys.argv[1].endswith("replicas") else None
            filling = fill(pathlib.Path(home) / "data", "north", replicas=replicas, again="format-3" in sys.argv[1])
            content, expected = "data", asyncio.run(filling)
        (pathlib.Path(home) / "expected.json").write_text(json.dumps(expected, indent=2) + "\n")
        with tarfile.open(archive, "x:gz", format=tarfile.GNU_FORMAT) as tar:
            for name in (content, "expected.json"):
                tar.add(pathlib.Path(home) / name, name, filter=strip_owner)


def strip_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Remove the file's owner and group."""
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


if __name__ == "__main__":
    main()
