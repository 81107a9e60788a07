"""tests/formats: data directories and backups of earlier formats open, or are refused with the reason."""

from __future__ import annotations

import asyncio
import json
import logging
import pathlib
import tarfile
from typing import Any

import pytest

import aioraft
import aioraft.sqlite
from aioraft import _cli, _core
from aioraft.objects import Counter, Dict, List, Queue
from aioraft.testing import Cluster
from tests.formats import (
    caches_archive,
    catalog_archive,
    cluster_archive,
    database_archive,
    jobs_archive,
    keys_archive,
    lists_archive,
    make_archive,
    merges_archive,
    moment_archive,
    results_archive,
    retries_archive,
    sqlite_archive,
    topics_archive,
    typed_archive,
    versions_archive,
    ways_archive,
)
from tests.formats.make_archive import Gift, Item
from tests.support.processes import reserved_addresses
from tests.support.records import doubled, migrated, record
from tests.support.waiting import until

pytestmark = pytest.mark.processes

ARCHIVES = sorted(make_archive.HERE.glob("format-*.tar.gz"))
WITHOUT_GROUPS = [archive for archive in ARCHIVES if "replicas" not in archive.name]
"""The archives whose snapshot has no table of groups."""
NEWEST = make_archive.HERE / "transactions-5.tar.gz"
CLUSTERS = sorted(make_archive.HERE.glob("cluster-*.tar.gz"))
BACKUPS = sorted(make_archive.HERE.glob("backup-*.tar.gz"))


def unpacked(archive: pathlib.Path, folder: pathlib.Path, name: str = "data") -> tuple[pathlib.Path, dict[str, Any]]:
    """Unpack an archive. Return the path of the data directory or backup, and its expected contents."""
    with tarfile.open(archive) as tar:
        tar.extractall(folder, filter="data")
    return folder / name, json.loads((folder / "expected.json").read_text())


@pytest.mark.slow
@pytest.mark.asyncio
async def test_there_is_an_archive_of_the_format_that_is_written_now(tmp_path: pathlib.Path) -> None:
    archived, _ = unpacked(keys_archive.ARCHIVE, tmp_path, "data/machine")
    await make_archive.fill_transactions(tmp_path / "new/data")
    await versions_archive.fill(tmp_path / "upgraded")
    for name in "new", "upgraded":
        assert (tmp_path / name / "data/FORMAT").read_text() == (archived / "FORMAT").read_text()


@pytest.mark.parametrize(("kind", "way"), [("machine", "start"), ("database", "start"), ("database", "restore")])
@pytest.mark.asyncio
async def test_s6_stored_keys_keep_their_outcomes_and_their_requests(
    kind: str, way: str, tmp_path: pathlib.Path
) -> None:
    data_dir, expected = unpacked(keys_archive.ARCHIVE, tmp_path, f"data/{kind}")
    if way == "restore":
        data_dir = tmp_path / "restored"
        assert _cli.main(["restore", str(tmp_path / "backup"), str(data_dir)]) == 0
    assert _cli.main(["inspect", str(data_dir)]) == 0
    assert _core.inspect(str(data_dir))["format"] == 10
    async with keys_archive.node(kind, data_dir) as node:
        for place, outcomes in expected[kind].items():
            assert await keys_archive.outcomes(kind, node, place) == outcomes
            key = f"with a fingerprint, {place}"
            assert await keys_archive.deposit(kind, node, 7, key=key, fingerprint="body") == outcomes[-1]
            for options in {"key": f"accepted, {place}"}, {"key": key, "fingerprint": "another body"}:
                with pytest.raises(aioraft.KeyReusedError):
                    await keys_archive.deposit(kind, node, 7, **options)
        assert await keys_archive.deposit(kind, node, 0) == expected[kind]["log"][-1]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_r3_a_cluster_of_0_6_0_gets_format_10_once_its_last_member_is_upgraded(tmp_path: pathlib.Path) -> None:
    def formats() -> list[int]:
        return [int((folder / str(number) / "FORMAT").read_text().split()[-1]) for number in addresses]

    folder, expected = unpacked(make_archive.HERE / "cluster-7-0.6.0.tar.gz", tmp_path)
    with reserved_addresses(3) as addresses:
        members = [cluster_archive.Member(number, addresses, folder, expected["format"]) for number in addresses]
        first, second, last = (member.node for member in members)
        try:
            await asyncio.gather(members[0].start(), members[1].start())
            await first.propose(b"shut", key="shut")
            assert (first.status().gate_held_by, formats()) == ((3,), [7, 7, 7])

            await members[2].start()
            await until(lambda: not any(it.node.status().gate_held_by for it in members), "all know of the upgrade")
            await first.propose(b"open", key="open")
            with pytest.raises(aioraft.KeyReusedError):
                await last.propose(b"other data", key="open")
            for key in *cluster_archive.PLACES, "shut":  # these were recorded without their data
                with pytest.raises(aioraft.AppliedWithoutResultError):
                    await second.propose(b"other data", key=key)
            assert formats() == [10, 10, 10]
            state = expected["state"] | {"lines": [*cluster_archive.PLACES, "shut", "open"]}
            assert [await member.describe() for member in members] == [state] * 3
        finally:
            await asyncio.gather(*(member.node.aclose() for member in members))


@pytest.mark.parametrize("name", ["data", "backup"])
@pytest.mark.asyncio
async def test_a_state_machine_keeps_the_version_to_which_it_was_upgraded(name: str, tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(versions_archive.ARCHIVE, tmp_path)
    if name == "backup":
        data_dir = tmp_path / "restored"
        assert _cli.main(["restore", str(tmp_path / name), str(data_dir)]) == 0
    with pytest.raises(aioraft.FatalError, match="upgraded to version 3"):
        await versions_archive.make_node(data_dir, versions_archive.Story).start()
    async with versions_archive.make_node(data_dir, versions_archive.ThirdStory) as node:
        assert await versions_archive.describe(node) == expected["state"]
        await node.propose(b"now")
        assert (await node.query(b""))[-2:] == ["third in version 3", "now in version 3"]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "members"), [("data", 3), ("backup", 1)])
@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", "0.6.0"])
@pytest.mark.asyncio
async def test_a_sqlite_cluster_keeps_its_rows_its_schema_and_its_groups(release, name, members, tmp_path):
    folder, expected = unpacked(make_archive.HERE / f"sqlite-8-{release}.tar.gz", tmp_path)
    if name == "backup":
        folder = tmp_path / "restored"
        assert _cli.main(["restore", str(tmp_path / name), str(folder / "1"), "--id", "1"]) == 0
    with reserved_addresses(members) as addresses:
        async with sqlite_archive.running(folder, addresses) as (nodes, jobs):
            assert [await node.query(b"") for node in nodes] == [expected["rows"]] * members
            assert await nodes[-1].propose(sqlite_archive.insert("now")) == 1
            with pytest.raises(aioraft.ApplyError, match="UNIQUE"):
                await nodes[-1].propose(sqlite_archive.insert("twice"))
            assert (await jobs.get()).item == "welcome"
    assert _core.inspect(str(folder / str(members)))["format"] == 10


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_commands_of_a_database_keep_their_outcomes(tmp_path):
    folder, expected = unpacked(make_archive.HERE / "database-1.tar.gz", tmp_path)
    assert database_archive.outcomes_in(tmp_path / "backup") == expected["outcomes"]
    assert _cli.main(["restore", str(tmp_path / "backup"), str(tmp_path / "restored")]) == 0
    for data_dir in (folder, tmp_path / "restored"):
        async with database_archive.node(data_dir) as node:
            db = aioraft.sqlite.connect(node, migrations=database_archive.MIGRATIONS)
            assert await database_archive.rows_of(db) == expected["rows"]


@pytest.mark.asyncio
async def test_a_backup_of_a_moment_is_restored_and_exported(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, expected = unpacked(moment_archive.ARCHIVE, tmp_path, "backup")
    assert _cli.main(["export", "prices", "--from", str(file)]) == 0
    lines = map(json.loads, capsys.readouterr().out.splitlines())
    assert {line["key"]: line["value"] for line in lines} == expected["prices"]

    assert _cli.main(["restore", str(file), str(tmp_path / "data"), "--cluster", "default"]) == 0
    node, hits = moment_archive.start(tmp_path / "data")
    async with node:
        assert await moment_archive.describe(node, hits) == expected
        await aioraft.using(node.objects["prices"], key="morning").increment("changes")  # the key is remembered
        assert await node.objects["prices"].get("changes") == expected["prices"]["changes"] == 2


@pytest.mark.parametrize("archive", CLUSTERS, ids=lambda archive: archive.name)
@pytest.mark.asyncio
async def test_a_whole_cluster_of_an_earlier_release_keeps_everything(
    archive: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    folder, expected = unpacked(archive, tmp_path)
    places = cluster_archive.PLACES
    with reserved_addresses(3) as addresses:
        members = [cluster_archive.Member(number, addresses, folder, expected["format"]) for number in addresses]
        lagging = members[-1]
        try:
            await asyncio.gather(*(member.start() for member in members))
            assert [await member.describe() for member in members] == [expected["state"]] * 3

            for place in places:  # the keys are remembered, so these change nothing
                with pytest.raises(aioraft.AppliedWithoutResultError):
                    await lagging.node.propose(place.encode(), key=place)
                if expected["format"] >= cluster_archive.TRANSACTIONS_FORMAT:
                    await lagging.node.transact(lagging.count_twice, key=f"count {place}")
            assert await lagging.describe() == expected["state"]
            assert [(await lagging.objects["jobs"].get()).item.name for _ in places] == [*places]
            if expected["format"] >= cluster_archive.TOPICS_FORMAT:
                events = lagging.objects["events"].subscribe(after="")
                assert [(await anext(events)).value for _ in places] == [*places]
            async with lagging.node.lock("till") as grant:
                assert grant.token > expected["token"]

            await lagging.write("now")
            first, *others = [await member.describe() for member in members]
            assert (first["lines"], others) == ([*places, "now"], [first] * 2)
            assert [member.node.status().difference for member in members] == [None] * 3
        finally:
            await asyncio.gather(*(member.node.aclose() for member in members))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_c14_a_member_of_an_earlier_release_answers_stale_reads_without_a_quorum(tmp_path: pathlib.Path) -> None:
    folder, expected = unpacked(make_archive.HERE / "cluster-7-0.6.0.tar.gz", tmp_path)
    with reserved_addresses(3) as addresses:
        member = cluster_archive.Member(1, addresses, folder, expected["format"])
        async with member.node:
            assert await member.objects["hits"].value(stale=True) > 0


@pytest.mark.slow
@pytest.mark.parametrize("way", ["log", "snapshot"])
@pytest.mark.asyncio
async def test_r3_the_first_write_of_a_group_raises_the_format_of_each_copy(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    """The previous release then refuses the directory, instead of running without that group."""

    def formats() -> list[int]:
        return [_core.inspect(str(data_dir))["format"] for data_dir in sorted(tmp_path.iterdir())]

    caplog.set_level(logging.INFO, "aioraft")
    config = aioraft.Config(snapshot_trail=0, election_timeout=0.3, heartbeat_interval=0.03)
    async with Cluster(3, make_archive.Stock, data_dir=tmp_path, config=config) as cluster:
        desks = [await node.groups("desks", make_archive.Stock).open("north") for node in cluster.nodes]
        await cluster.crash(3)
        assert formats() == [2, 2, 2]
        await desks[0].propose(b'["bolt", 1]')
        for desk in desks[:2] if way == "snapshot" else ():
            await desk.read_barrier()
            await desk.snapshot()
        assert formats() == [10, 10, 2]
        desk = await (await cluster.restart(3)).groups("desks", make_archive.Stock).open("north")
        await desk.read_barrier()
        assert (desk.state.items, formats()) == ({"bolt": 1}, [10, 10, 10])
        # The status names a received snapshot once the log has recorded it, which may be after the restore.
        await until(lambda: (desk.status().snapshot_index > 0) == (way == "snapshot"), f"the write came by the {way}")
        await until(lambda: caplog.text.count("now has format 10") == 3, "each node has logged its new format")


@pytest.mark.parametrize(("name", "number"), [("sqlite-8-0.6.0", 8), ("keys-10", 10)])
def test_r3_a_restored_directory_has_the_format_that_its_state_needs(
    name: str, number: int, tmp_path: pathlib.Path
) -> None:
    unpacked(make_archive.HERE / f"{name}.tar.gz", tmp_path)
    assert _cli.main(["restore", str(tmp_path / "backup"), str(tmp_path / "restored")]) == 0
    assert _core.inspect(str(tmp_path / "restored"))["format"] == number


@pytest.mark.parametrize(("shops", "number"), [([], 1), (["north"], 2)])
@pytest.mark.asyncio
async def test_a_directory_keeps_the_oldest_format_that_can_hold_it(
    tmp_path: pathlib.Path, shops: list[str], number: int
) -> None:
    """Older releases can then open it. Only a write opens the gate: snapshots, groups and locks do not."""
    async with make_archive.node(tmp_path, make_archive.Stock()) as node, node.lock("stocktaking"):
        for shop in shops:
            await node.groups("shops", make_archive.Stock).open(shop)
        await node.snapshot()
    assert _core.inspect(str(tmp_path))["format"] == number


@pytest.mark.asyncio
async def test_a_directory_of_format_2_gets_format_3_with_the_first_removal_of_a_group(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "format-2.tar.gz", tmp_path)
    async with make_archive.node(data_dir, make_archive.Stock()) as node:
        shops = node.groups("shops", make_archive.Stock)
        async with (await shops.open("north")).lock("stocktaking") as former:
            pass
        await shops.remove("north")
    assert _core.inspect(str(data_dir))["format"] == 3
    stock = make_archive.Stock()
    async with make_archive.node(data_dir, stock) as node:
        async with (await node.groups("shops", make_archive.Stock).open("north")).lock("stocktaking") as grant:
            assert grant.token > former.token
        assert stock.items == expected["items"]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_group_that_was_placed_around_a_lost_node_opens(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "placed-4.tar.gz", tmp_path)
    assert _core.inspect(str(data_dir))["format"] == 4
    _core.recover(str(data_dir), foresee=False)
    members, stock = {2: "127.0.0.1:0"}, make_archive.Stock()
    async with aioraft.Node(
        id=2, members=members, cluster=expected["cluster"], data_dir=data_dir, state_machine=stock
    ) as node:
        north = await node.groups("shops", make_archive.Stock, replicas=2).open("north")
        await north.ready()
        assert north.state.items == expected["items"]


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.name)
@pytest.mark.asyncio
async def test_a_directory_of_an_earlier_format_opens(archive: pathlib.Path, tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(archive, tmp_path)
    report = _core.inspect(str(data_dir))
    assert report["damage"] == []
    assert (report["node"]["id"], report["node"]["cluster"]) == (1, "archive")
    assert (report["node"]["stage"], report["node"]["boot"]) == ("formed", expected["boot"])
    assert report["membership"]["committed"]["voters"] == [1]
    assert report["membership"]["committed"]["index"] >= expected["snapshot"]
    assert report["log"]["last_index"] >= expected["applied"]
    stored_shops = expected.get("shops", {})  # format 1 has no groups
    snapshots = [(it["index"], it["problem"]) for it in report["snapshots"]]
    of_shops = [(stored["snapshot"], None) for stored in stored_shops.values()]
    assert sorted(snapshots) == sorted([(expected["snapshot"], None), *of_shops])
    assert expected["snapshot"] in [it["index"] for it in report["snapshots"] if it["named"]]
    for more in (1, 2):  # the second pass opens the directory as the first pass left it
        stock = make_archive.Stock()
        async with make_archive.node(data_dir, stock) as node:
            assert await node.propose(b'["nut", 1]') == expected["items"]["nut"] + more
            assert stock.items["bolt"] == expected["items"]["bolt"]
            assert node.status().boot == expected["boot"] + more
            shops = node.groups("shops", make_archive.Stock)
            assert set(shops) == set(stored_shops) | ({"new"} if more > 1 else set())
            for name, stored in stored_shops.items():
                shop = shops[name]
                assert await shop.propose(b'["nut", 1]') == more
                assert shop.state.items == {**stored["items"], "nut": more}
                assert shop.status().snapshot_index >= stored["snapshot"]
            assert await (await shops.open("new")).propose(b'["nut", 1]') == more
    after = _core.inspect(str(data_dir))
    assert (after["damage"], after["node"]["identity"]) == ([], report["node"]["identity"])


@pytest.mark.asyncio
async def test_a_directory_of_a_later_format_is_refused_with_the_reason(tmp_path: pathlib.Path) -> None:
    data_dir, _ = unpacked(NEWEST, tmp_path)
    path = data_dir / "FORMAT"
    words, _, _ = path.read_text().rpartition(" ")
    path.write_text(f"{words} 11\n")
    before = {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()}
    reason = "has format 11, and this aioraft reads formats up to 10: upgrade this node"
    with pytest.raises(aioraft.FatalError, match=reason):
        await make_archive.node(data_dir, make_archive.Stock()).start()
    with pytest.raises(aioraft.RaftError, match=reason):
        _core.inspect(str(data_dir))
    assert before == {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()}


@pytest.mark.parametrize("archive", BACKUPS, ids=lambda archive: archive.name)
@pytest.mark.asyncio
async def test_a_backup_of_an_earlier_format_is_restored(archive: pathlib.Path, tmp_path: pathlib.Path) -> None:
    file, expected = unpacked(archive, tmp_path, "backup")
    assert archive.name.startswith(f"backup-{format_of(file)}")
    assert _core.cluster_of_backup(str(file)) == expected.get("cluster")
    restored = _core.restore(str(file), str(tmp_path / "new"), id=1, cluster="archive")
    assert (restored["index"], restored["groups"]) == (expected["index"], len(expected["shops"]))
    stock = make_archive.Stock()
    async with make_archive.node(tmp_path / "new", stock) as node:
        assert await node.propose(b'["nut", 1]') == 1
        assert stock.items == {**expected["items"], "nut": 1}
        async with node.lock("stocktaking") as grant:
            assert grant.token > expected["token"]
        shops = node.groups("shops", make_archive.Stock)
        assert set(shops) == set(expected["shops"])
        for name, items in expected["shops"].items():
            assert await shops[name].propose(b'["nut", 1]') == 1
            assert shops[name].state.items == {**items, "nut": 1}


@pytest.mark.parametrize("archive", WITHOUT_GROUPS, ids=lambda archive: archive.name)
@pytest.mark.asyncio
async def test_a_backup_without_groups_is_a_snapshot_file_of_any_release(
    archive: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    data_dir, expected = unpacked(archive, tmp_path)
    [file] = (data_dir / "snapshots").glob("0000000000000001-*.snapshot")
    assert format_of(file) == 1
    restored = _core.restore(str(file), str(tmp_path / "new"), id=1, cluster="archive")
    assert (restored["index"], restored["groups"]) == (expected["snapshot"], 0)
    stock = make_archive.Stock()
    async with make_archive.node(tmp_path / "new", stock) as node:
        assert await node.propose(b'["nut", 1]') == 1
        assert stock.items == {"bolt": expected["items"]["bolt"], "nut": 1}


@pytest.mark.parametrize("shops", [[], ["north"]])
@pytest.mark.asyncio
async def test_a_backup_keeps_the_second_format(tmp_path: pathlib.Path, shops: list[str]) -> None:
    """The first release can then restore it."""
    await make_archive.back_up(tmp_path, *shops)
    assert format_of(tmp_path / "backup") == 2


@pytest.mark.slow
@pytest.mark.parametrize(("name", "has_types"), [("objects-2", False), ("objects-3", True)])
@pytest.mark.asyncio
async def test_stored_objects_open_and_take_a_migration(name: str, has_types: bool, tmp_path: pathlib.Path) -> None:
    async def read(folder: str, hint: Any) -> list[Any]:
        data_dir, _ = unpacked(make_archive.HERE / f"{name}.tar.gz", tmp_path / folder)
        items, parcels = Dict[hint](), List[hint | Gift]() if has_types else List[hint]()
        async with make_archive.node_with(data_dir, items=items, parcels=parcels):
            return [*(await items.items()).values(), await parcels.get(0)]

    assert await read("same", Item) == [Item("bolt", 7), Item("nut", 8), (Gift if has_types else Item)("axe", 1)]
    new = migrated(record(name=str, amount=int), doubled)
    assert (await read("migrated", new))[:2] == [new("bolt", 14), new("nut", 16)]
    if has_types:
        with pytest.raises(aioraft.FatalError, match=r"Item.count is gone"):
            await read("renamed", record(name=str, amount=(int, 0)))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_typed_values_of_a_killed_node_open_whole_and_keep_their_digests(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "typed-5.tar.gz", tmp_path)
    objects = typed_archive.objects()
    async with make_archive.node_with(data_dir, **objects):  # it checks its replay
        for name, (_, value) in typed_archive.VALUES.items():
            assert await objects[name].items() == {"in the snapshot": value, "in the log": value}
        assert await objects["stock"].items() == {"bolt": typed_archive.Stock(7), "nut": typed_archive.Stock(8)}
        assert (await objects["carts"].get("ann")).total == 5
        ours, theirs = typed_archive.digests(objects), expected["digests"]
    assert ours.pop("carts._items")[0] != theirs.pop("carts._items")[0]  # they have a hook, and are not compared
    assert ours == theirs


@pytest.mark.asyncio
async def test_stored_transactions_keys_and_fences_keep_their_verdicts(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "transactions-5.tar.gz", tmp_path)
    report = _core.inspect(str(data_dir))
    assert (report["format"], [it["index"] for it in report["snapshots"]]) == (5, [expected["snapshot"]])
    store, left, at_once = make_archive.Store(data_dir), {"axe": 9, "bolt": 19, "nut": 39}, asyncio.Event()
    async with store.node as node:
        assert {item: await node.transact(store.sell, item, at_once, at_once, key=item) for item in left} == left
        assert await store.stock.items() == left
        assert [await aioraft.using(store.hits, key=key).add(5) for key in ("in the snapshot", "in the log")] == [1, 11]
        assert (await store.hits.value(), await store.mails.size()) == (11, 60)
        jobs = await asyncio.gather(*(store.mails.take() for _ in range(60)))
        assert [job.item for job in jobs if job] == [f"{item} {number}" for item in left for number in range(19)]
        assert await node.transact(store.sell, "nut", at_once, at_once) == 38


@pytest.mark.asyncio
async def test_d5_a_stored_bookmark_opens_with_its_state_and_not_without(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "bookmark-5.tar.gz", tmp_path)
    with pytest.raises(aioraft.RaftError, match="durable"):
        await make_archive.node(data_dir, make_archive.DurableStock()).start()
    stock = make_archive.DurableStock(expected["saved"])
    assert stock.items != expected["items"]
    async with make_archive.node(data_dir, stock) as node:
        await node.read_barrier()
        assert stock.items == expected["items"]


@pytest.mark.asyncio
async def test_a_stored_policy_of_voters_is_read(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "voters-5.tar.gz", tmp_path)
    report = _core.inspect(str(data_dir))
    assert (report["format"], [it["metadata"] for it in report["membership"]["members"]]) == (5, [expected["metadata"]])
    async with make_archive.node(data_dir, make_archive.Stock()) as node:
        assert await node.propose(b'["bolt", 1]') == 3


@pytest.mark.asyncio
async def test_a_group_that_is_placed_around_a_lost_node_needs_only_format_4(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, make_archive.Stock, data_dir=tmp_path) as cluster:
        await cluster.wait_agreement()
        await cluster.crash(1)
        shops, _ = (node.groups("shops", make_archive.Stock, replicas=2) for node in cluster.nodes[1:])
        await until(lambda: all(it.status().voters_connected == 2 for it in cluster.nodes[1:]), "node 1 is missed")
        await shops.open("north")
        assert _core.inspect(str(sorted(tmp_path.iterdir())[1]))["format"] == 4


def format_of(backup: pathlib.Path) -> int:
    """Return the format version in the head of a backup."""
    return int.from_bytes(backup.read_bytes()[8:12], "little")


@pytest.mark.asyncio
async def test_stored_keys_keep_their_results_and_fingerprints(tmp_path: pathlib.Path) -> None:
    (data_dir, expected), hits = unpacked(make_archive.HERE / "keys-6.tar.gz", tmp_path), Counter()
    async with make_archive.node_with(data_dir, hits=hits):
        for key, result in expected.items():
            assert await aioraft.using(hits, key=key, fingerprint="body").add() == result
            with pytest.raises(aioraft.KeyReusedError):
                await aioraft.using(hits, key=key, fingerprint="another").add()
        assert await hits.value() == 6


@pytest.mark.asyncio
async def test_a_stored_export_with_shapes_is_migrated(tmp_path: pathlib.Path) -> None:
    file, _ = unpacked(make_archive.HERE / "shapes-export-3.tar.gz", tmp_path, "export.jsonl")
    new = migrated(record(name=str, amount=int), doubled)
    items = Dict[new]()
    async with make_archive.node_with(tmp_path / "data", items=items) as node:
        await asyncio.to_thread(_cli.main, ["import", str(file), "--node", node.address, "--cluster", node.cluster])
        assert await items.items() == {"a": new("bolt", 14)}


async def tool(node: aioraft.Node[Any], *arguments: str) -> int:
    return await asyncio.to_thread(_cli.main, [*arguments, "--node", node.address, "--cluster", node.cluster])


@pytest.mark.slow
@pytest.mark.asyncio
async def test_typed_values_and_migrations_of_format_5_come_through_the_switch(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data_dir, _ = unpacked(make_archive.HERE / "typed-5.tar.gz", tmp_path)
    for switched in (1, 0):
        async with make_archive.node_with(data_dir, **(objects := typed_archive.objects())) as node:
            before = {name: await it.items() for name, it in objects.items()}
            assert await tool(node, "switch", "--json") == 0
            assert json.loads(capsys.readouterr().out)["switched"] == switched
            assert {name: await it.items() for name, it in objects.items()} == before
            assert before["stock"] == {"bolt": typed_archive.Stock(7), "nut": typed_archive.Stock(8)}
            for name, (_, value) in typed_archive.VALUES.items():
                for key in ("in the snapshot", "in the log"):
                    assert await objects[name].compare_and_set(key, value, value)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["start", "restore"])
@pytest.mark.asyncio
async def test_a_stored_catalog_opens_whole(tmp_path: pathlib.Path, way: str) -> None:
    folder, expected = unpacked(make_archive.HERE / "catalog-6.tar.gz", tmp_path, "all")
    data_dir = folder / ("restored" if way == "restore" else "data")
    assert max(it["index"] for it in _core.inspect(str(folder / "data"))["snapshots"]) == expected["snapshot"]
    if way == "restore":
        assert _cli.main([way, str(folder / "backup"), str(data_dir)]) == 0
    async with make_archive.node_with(data_dir, **catalog_archive.objects()) as node:
        await catalog_archive.check(dict(node.objects))
        async with aioraft.connect(node.address) as client:
            assert await List[Any].on(client, "undeclared").items() == [{"count": 6}]
            for name in ("dropped", "dropped in the log"):
                with pytest.raises(aioraft.ConfigError, match="no object"):
                    await Counter.on(client, name).value()


@pytest.mark.asyncio
async def test_a_stored_topic_opens_with_its_positions(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "topics-6.tar.gz", tmp_path, "data")
    objects = topics_archive.objects()
    async with make_archive.node_with(data_dir, **objects):
        assert await topics_archive.read(objects["events"], "") == expected["kept"]
        assert (await anext(objects["events"].subscribe("quiet", after=expected["first"]))).value.number == 8
        with pytest.raises(aioraft.MissedMessagesError):
            await topics_archive.read(objects["events"], expected["first"])


@pytest.mark.parametrize("way", lists_archive.WAYS)
@pytest.mark.parametrize("name", ["lists-6", "lists-7"])
@pytest.mark.asyncio
async def test_r2_stored_commands_of_lists_do_what_they_did(tmp_path: pathlib.Path, name: str, way: str) -> None:
    folder, expected = unpacked(make_archive.HERE / f"{name}.tar.gz", tmp_path, "data")
    expected = expected[way]
    for _ in range(2):  # the second run replays the entries from before and after the mend
        async with lists_archive.start(way, folder / way) as node:
            assert await lists_archive.describe(node) == expected
            assert await node.objects["texts"].pop(1) == expected["texts"].pop(1)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["merges-6", "merges-7"])
@pytest.mark.asyncio
async def test_r2_stored_merges_do_what_they_did(tmp_path: pathlib.Path, name: str) -> None:
    data_dir, expected = unpacked(make_archive.HERE / f"{name}.tar.gz", tmp_path, "data")
    async with merges_archive.start(data_dir, merges_archive.BUILDS[0]) as node:
        assert await merges_archive.describe(node) == expected


@pytest.mark.parametrize("name", ["retries-6", "retries-7"])
@pytest.mark.asyncio
async def test_r2_stored_jobs_keep_their_order_and_their_ids(tmp_path: pathlib.Path, name: str) -> None:
    data_dir, expected = unpacked(make_archive.HERE / f"{name}.tar.gz", tmp_path, "data")
    for _ in range(2):  # the second run replays the entries from before and after the mend
        async with retries_archive.start(data_dir) as node:
            assert await retries_archive.describe(node.objects["jobs"]) == expected["ready"]
            await node.objects["jobs"].put(0, delay=3600)


@pytest.mark.asyncio
async def test_stored_jobs_open_whole(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "jobs-6.tar.gz", tmp_path, "data")
    jobs = jobs_archive.objects()["jobs"]
    async with make_archive.node_with(data_dir, jobs=jobs):
        assert await jobs_archive.describe(jobs) == expected
        for place in jobs_archive.PLACES:
            assert (await jobs.take(), await jobs.cancel(f"{place} 2"), (await jobs.take()).item) == (None, True, 4)


@pytest.mark.asyncio
async def test_stored_results_open_with_their_shapes(tmp_path: pathlib.Path) -> None:
    data_dir, _ = unpacked(make_archive.HERE / "results-7.tar.gz", tmp_path, "data")
    kind = migrated(record(name=str, amount=int), doubled)
    async with make_archive.node_with(data_dir, jobs=Queue[str]()) as node:
        for place in results_archive.PLACES:
            assert await results_archive.results(node, place, kind) == [kind(place, 14)] * 3


@pytest.mark.parametrize("name", ["ways-6", "ways-7"])
@pytest.mark.asyncio
async def test_e15_stored_subclasses_and_enum_keys_have_all_calls(tmp_path: pathlib.Path, name: str) -> None:
    data_dir, expected = unpacked(make_archive.HERE / f"{name}.tar.gz", tmp_path, "data")
    async with make_archive.node_with(data_dir, **(objects := ways_archive.objects())) as node:
        assert await ways_archive.describe(node) == expected
        await until(lambda: objects["stock"]._items._encoded is not None, "the object enters the catalog")
        await objects["rates"].rewrite()
        assert await objects["stock"].expire("US", 1000)
        assert await ways_archive.describe(node) == expected


@pytest.mark.asyncio
async def test_stored_caches_and_dates_open_whole(tmp_path: pathlib.Path) -> None:
    data_dir, expected = unpacked(make_archive.HERE / "caches-6.tar.gz", tmp_path, "data")
    objects = caches_archive.objects()
    async with make_archive.node_with(data_dir, **objects):
        assert {"pages": [*await objects["pages"].items()], "resets": await objects["resets"].items()} == expected
        assert [*objects["resets"]._end_dates.values()] == [caches_archive.DATE.timestamp()] * 2


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_stored_catalog_is_exported_and_imported(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (folder, _), file = unpacked(make_archive.HERE / "catalog-6.tar.gz", tmp_path, "all"), tmp_path / "file"
    async with make_archive.node_with(folder / "data", **catalog_archive.objects()) as node:
        assert await tool(node, "export") == 0
        file.write_text(capsys.readouterr().out)
    for exported in (file, folder / "export.jsonl"):
        objects = catalog_archive.objects() | {"undeclared": List[Any]()}
        async with make_archive.node_with(tmp_path / f"from {exported.name}", **objects) as node:
            assert await tool(node, "import", str(exported)) == 0
            await catalog_archive.check(objects)
            assert await objects["undeclared"].items() == [{"count": 6}]
