"""What `aioraft export` writes, `aioraft import` reads, with equal values."""

import datetime
import decimal
import enum
import json
import uuid
from typing import Any, Literal, NamedTuple

import msgspec
import pydantic
import pytest

from aioraft.objects import Counter, Dict, List, Map, Objects, Queue, Set, Topic
from aioraft.testing import Cluster
from tests.support.deployments import Deployment
from tests.support.previous_logs import founded_before_the_registry
from tests.support.records import BOLT, Item, record, renamed
from tests.support.typed import Typed

pytestmark = pytest.mark.asyncio

MARCH = datetime.datetime.fromisoformat("2020-03-01T00:30:00+02:00")
Region, Rights = enum.StrEnum("Region", "EU US"), enum.Flag("Rights", "READ WRITE")
Other = record("Other", at=datetime.datetime)


class Seat(NamedTuple):
    row: int
    at: datetime.datetime


class Booking(pydantic.BaseModel, extra="allow"):
    at: datetime.datetime
    by_item: dict[Item, int] = {BOLT: 1}
    by_time: dict[datetime.datetime, bytes] = {MARCH: b"\xff"}
    tags: set[int] = {1, 2}
    token: pydantic.SecretStr = pydantic.SecretStr("a")
    url: pydantic.HttpUrl = pydantic.HttpUrl("http://a/")


KEYS = [
    (datetime.datetime, [MARCH, MARCH.replace(tzinfo=None), MARCH.replace(microsecond=1, tzinfo=datetime.UTC)]),
    (tuple[datetime.date, datetime.time, datetime.timedelta], [(MARCH.date(), MARCH.timetz(), MARCH.utcoffset())]),
    (decimal.Decimal | None, [decimal.Decimal("1.10"), None]),
    (uuid.UUID | datetime.datetime | str, [uuid.NAMESPACE_OID, str(uuid.NAMESPACE_OID), MARCH]),
    (float, [-0.0, 1e300, float("inf")]),
    (tuple[Region, Rights, Literal[1, "a"]], [(Region.EU, ~Rights(0), 1), (Region.US, Rights(0), "a")]),
    (Item | Other, [BOLT, Other(MARCH)]),
    (Seat, [Seat(1, MARCH), Seat(2, MARCH)]),
]
VALUES = [
    (Booking, [Booking(at=MARCH, more=1), Booking(at=MARCH, tags=set())]),
    (dict[uuid.UUID | str, int], [{uuid.NAMESPACE_OID: 1, "$a": 2}]),
    (Any, [{"$time": MARCH.isoformat(), (1, 2): MARCH.astimezone(datetime.UTC)}, 2**64 - 1, None]),
]
CASES = [pytest.param(it, marks=() if it in (KEYS[0], VALUES[0]) else pytest.mark.nightly) for it in KEYS + VALUES]


@pytest.fixture
def typed(capsys):
    return Typed(capsys)


@pytest.mark.slow
@pytest.mark.parametrize("is_switched", [True, False])
@pytest.mark.parametrize("case", CASES, ids=lambda it: str(it[0]))
async def test_every_kind_of_object_of_a_tenant_comes_back_equal(typed, tmp_path, case, is_switched):
    hint, values = case
    key, keys = case if case in KEYS else (int, range(len(values)))
    kinds = Counter, Set[int | str], Dict[hint], List[hint], Map[key, hint], Queue[hint], *[Topic[hint]] * is_switched

    async def content(it):
        found = [await it[name].items() for name in ("Dict", "List", "Map")]
        found += await it["Counter"].value(), await it["Set"].all(), [(await it["Queue"].get()).item for _ in values]
        if is_switched:
            async with it["Topic"].subscribe(after="") as messages:
                found += [(await anext(messages)).value for _ in values]
        return found, repr(found)  # times with different offsets are equal

    groups = {"tenants": lambda: Objects({it.__name__: it() for it in kinds})}
    with founded_before_the_registry(is_so=not is_switched):
        async with Cluster(1, objects=dict, groups=groups) as cluster:
            tenants, at = cluster.groups(1, "tenants"), ("--node", cluster.nodes[0].address)
            ann = (await tenants.open("ann")).objects
            await ann["Counter"].add()
            await ann["Set"].update([1, "1"])
            for one, value in zip(keys, values, strict=True):
                await ann["Dict"].put(repr(one), value)
                await ann["List"].append(value)
                await ann["Map"].put(one, value)
                await ann["Queue"].put(value)
                if is_switched:
                    await ann["Topic"].publish(value)
            for names in (), ("Dict",):
                (file := tmp_path / "file").write_text(await typed("export", *names, "--group", "tenants/ann", *at))
                await typed("import", str(file), "--group", "tenants/bob", *at)
            assert await content((await tenants.open("bob")).objects) == await content(ann)


@pytest.mark.slow
async def test_an_object_that_no_member_declares_comes_back_in_its_last_shape(typed, tmp_path):
    new = renamed(record(name=str, n=int), count="n")
    async with Deployment(tmp_path, it=Map[int, Item]) as cluster:
        await cluster[1].put(1, BOLT)
        (file := tmp_path / "file").write_text(await typed("export", "--node", cluster.nodes[0].address))
        await (await cluster.deploy(it=Map[int, new])).clear()
        await cluster.deploy()
        await typed("import", str(file), "--node", cluster.nodes[0].address)
        assert await (await cluster.deploy(it=Map[int, new])).items() == {1: new("bolt", 7)}


@pytest.mark.slow
async def test_a_new_group_learns_the_releases_since_the_export_from_the_others(typed, tmp_path):
    second, third = renamed(record(name=str, n=int), count="n"), record(name=str, n=int, paid=(bool, False))
    async with Deployment(tmp_path) as cluster:
        for hint in Item, second, third:
            await cluster.deploy()
            shops, at = cluster.nodes[0].groups("shops", Dict[hint]), ("--node", cluster.nodes[0].address)
            await (await shops.open("a")).state.put("a", hint("bolt", 7))
            if hint is Item:
                (file := tmp_path / "file").write_text(await typed("export", "--group", "shops/a", *at))
        await typed("import", str(file), "--group", "shops/b", *at)
        assert await (await shops.open("b")).state.get("a") == third("bolt", 7)


async def test_lines_that_say_less_about_their_types_keep_their_values(typed, tmp_path):
    old, new = (msgspec.defstruct("Item", [("n", int, default)], omit_defaults=True) for default in (1, 2))
    async with Deployment(None, it=Dict[old], new=Dict[new], any=Dict[Any]) as cluster:
        [node], time = cluster.nodes, {"$time": MARCH.isoformat()}
        await cluster[1].put("a", old())
        line = json.loads(await typed("export", "--node", node.address))
        line |= {"object": "new", "types": {"value": line["types"]["value"]}}  # as format 6 writes it
        by_hand = {
            "object": "any",
            "kind": "Dict",
            "key": "a",
            "value": time,
            "ttl": {"$time": "2200-01-01T00:00+02:00"},
        }
        (file := tmp_path / "file").write_text(f"{json.dumps(line)}\n{json.dumps(by_hand)}")
        await typed("import", str(file), "--node", node.address)
        assert [await node.objects[name].get("a") for name in ("new", "any")] == [new(1), MARCH]
