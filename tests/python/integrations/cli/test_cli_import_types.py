"""`aioraft import` into types that have changed since the export: it migrates, or refuses."""

import enum
import json
from typing import Annotated

import pytest

from aioraft._cli._command import ExitStatus as Status
from aioraft.objects import Dict, List, Map, Queue, Set, Topic
from aioraft.testing import Cluster
from tests.support.deployments import Deployment
from tests.support.records import BOLT, Item, OwnDict, doubled, migrated, record, renamed
from tests.support.typed import Typed

pytestmark = pytest.mark.asyncio

Migrated = migrated(record(name=str, amount=int), doubled)
Cents = migrated(Annotated[int, "exported cents"], lambda euros: 100 * euros)
Size = enum.Enum("Size", "S L")
Part = enum.StrEnum("Part", "bolt nut")
Short = record(count=int)


@pytest.mark.slow
async def test_keys_and_values_of_every_kind_are_migrated_once(tmp_path, capsys):
    def objects(hint):
        return lambda: {"d": Dict[hint](), "l": List[hint](), "m": Map[hint, hint](), "q": Queue[hint]()}

    typed, file, value = Typed(capsys), tmp_path / "file", Migrated("bolt", 14)
    async with Cluster(1, objects=objects(Item)) as cluster:
        [node] = cluster.nodes
        await node.objects["d"].update({"a": BOLT, "b": BOLT})
        await node.objects["l"].append(BOLT)
        await node.objects["m"].put(BOLT, BOLT)
        await node.objects["q"].put(BOLT)
        file.write_text("\n".join(reversed((await typed("export", "--node", node.address)).splitlines())))
    for _ in range(2):
        async with Cluster(1, objects=objects(Migrated)) as cluster:
            [node] = cluster.nodes
            await typed("import", str(file), "--node", node.address)
            file.write_text(await typed("export", "--node", node.address))
            found = [await node.objects[name].items() for name in "dlm"]
            assert found == [{"a": value, "b": value}, [value], {value: value}]
            assert (await node.objects["q"].get()).item == value


@pytest.mark.parametrize(
    ("old", "value", "has_types", "new", "says", "option", "result"),
    [
        (Item, BOLT, True, record(name=str, amount=(int, 0)), "Item.count is gone", None, None),
        (Size, Size.L, True, enum.Enum("Size", "S M L"), "would be read as Size.M", None, None),
        (Migrated, Migrated("a", 1), True, record(name=str, amount=int), "newer build", None, None),
        (Item, BOLT, True, Short, "no field Item.name", "--drop-fields", Short(7)),
        (Item, BOLT, False, Migrated, "--migrate", "--migrate", Migrated("bolt", 14)),
        (int, 7, False, Cents, "--no-migrate", "--migrate", 700),
        (Cents, 7, False, Cents, "--no-migrate", "--no-migrate", 7),
    ],
)
async def test_what_would_be_misread_is_refused(tmp_path, capsys, old, value, has_types, new, says, option, result):
    typed, file = Typed(capsys), tmp_path / "file"
    async with Cluster(1, objects=lambda: {"old": Dict[old](), "new": Dict[new]()}) as cluster:
        [node] = cluster.nodes
        await node.objects["old"].put("a", value)
        line = json.loads(await typed("export", "old", "--node", node.address)) | {"object": "new"}
        file.write_text(json.dumps({key: it for key, it in line.items() if has_types or key != "types"}))
        assert says in await typed("import", str(file), "--node", node.address, status=Status.REFUSED)
        if option is not None:
            await typed("import", str(file), option, "--node", node.address)
        assert await node.objects["new"].get("a") == result


async def test_every_line_with_a_named_type_has_all_its_types(capsys):
    def objects():
        named = {"d": Dict[Item](), "l": List[Item](), "m": Map[Item, int](), "q": Queue[Item]()}
        return {**named, "s": Set[Part](), "t": Topic[Item](), "own": OwnDict[Item](), "plain": Dict[int]()}

    async with Cluster(1, objects=objects) as cluster:
        [node] = cluster.nodes
        it = node.objects
        for item in BOLT, Item("nut", 1):
            await it["d"].put(item.name, item)
            await it["l"].append(item)
            await it["m"].put(item, 1)
            await it["q"].put(item)
            await it["s"].add(Part(item.name))
            await it["t"].publish(item)
            await it["own"].put(item.name, item)
            await it["plain"].put(item.name, 1)
        lines = [*map(json.loads, (await Typed(capsys)("export", "--node", node.address)).splitlines())]
    for name in objects():
        first, second = (line.get("types") for line in lines if line["object"] == name)
        assert first == second, name
        assert (first is None) == (name == "plain")


@pytest.mark.parametrize("kind", [Dict, OwnDict])
async def test_a_picked_line_is_migrated(tmp_path, capsys, kind):
    typed, file = Typed(capsys), tmp_path / "file"
    async with Cluster(1, objects=lambda: {"old": kind[Item](), "new": kind[Migrated]()}) as cluster:
        [node] = cluster.nodes
        await node.objects["old"].update({"a": BOLT, "b": BOLT})
        _, second = (await typed("export", "old", "--node", node.address)).splitlines()
        file.write_text(json.dumps(json.loads(second) | {"object": "new"}))
        await typed("import", str(file), "--node", node.address)
        assert await node.objects["new"].items() == {"b": Migrated("bolt", 14)}


@pytest.mark.parametrize("form", ["picked", "of 0.2.0"])
async def test_a_line_gets_the_renames_and_defaults_that_only_the_exported_object_knows(tmp_path, capsys, form):
    typed, file = Typed(capsys), tmp_path / "file"
    second = renamed(record(name=str, n=int, paid=(bool, True)), count="n")
    third = record(name=str, n=int, paid=(bool, False))
    async with Deployment(tmp_path, it=Dict[Item]) as cluster:
        await cluster[1].update({"a": BOLT, "b": BOLT})
        await cluster.deploy(it=Dict[second])
        await cluster[1].put("c", second("nut", 1))
        a, b, _ = map(json.loads, (await typed("export", "--node", cluster.nodes[0].address)).splitlines())
    if form == "of 0.2.0":
        b["types"].pop("shapes", None)
    file.write_text("\n".join(map(json.dumps, [b] if form == "picked" else [b, a])))
    async with Cluster(1, objects=lambda: {"it": Dict[third]()}) as cluster:
        [node] = cluster.nodes
        await typed("import", str(file), "--node", node.address)
        assert await node.objects["it"].get("b") == third("bolt", 7, True)
