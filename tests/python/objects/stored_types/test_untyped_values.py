"""Where no type is declared, a value that would come back as another one is refused."""

import asyncio
import collections
import dataclasses
import datetime
import enum
import math
import uuid
from decimal import Decimal
from typing import Any, TypeVar

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Dict, List, Map, Queue, Set, Topic
from aioraft.objects._classes._replicated import class_schema_of
from aioraft.testing import Cluster

T = TypeVar("T")
PRICE = Decimal("1.50")


class Color(enum.StrEnum):
    RED = "red"


class Size(enum.Enum):
    SMALL = "secret"


@dataclasses.dataclass
class Order:
    notes: dict


class Prices(Dict): ...


class Renamed(Dict[T]): ...


class Anything(Dict[Any]): ...


class RepeatedHour(datetime.tzinfo):
    def utcoffset(self, moment):
        return datetime.timedelta(hours=2 - moment.fold)


def encode(kind, command, *args):
    return next(iter(class_schema_of(kind).commands[command].values())).encode(args, {})


@pytest.mark.parametrize(
    ("kind", "call", "changed"),
    [
        (Dict, ("put", "a", PRICE), "Decimal"),
        (Prices, ("update", {"a": 1, "b": [{"c": (uuid.uuid4(),)}]}), "UUID"),
        (Renamed, ("put", "a", {"secret"}), "set"),
        (Queue[dict], ("submit", {"secret": datetime.datetime(2030, 1, 1)}), "datetime"),
        (Queue[list[dict] | None], ("put", [{Size.SMALL: 1}]), "Size"),
        (Topic[list], ("publish", [Order({})]), "Order"),
        (List[Order], ("append", Order({"a": PRICE})), "Decimal"),
        (Map, ("put", PRICE, 1), "Decimal"),
        (Set, ("add", Size.SMALL), "Size"),
    ],
)
def test_a_value_that_would_change_is_refused_with_the_remedy(kind, call, changed):
    with pytest.raises(TypeError, match=rf'{changed} would come back .* declare .*mode="json"') as caught:
        encode(kind, *call)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        (Dict, ("put", "a", {(1, 2): (math.nan, None, bytearray(b"a"), Color.RED, collections.OrderedDict(a=1))})),
        (Dict, ("put", "a", datetime.datetime(2030, 10, 27, 2, 30, tzinfo=RepeatedHour()))),
        (Dict, ("compare_and_delete", "a", PRICE)),
        (Dict[Any], ("put", "a", PRICE)),
        (Anything, ("put", "a", PRICE)),
        (Queue[dict[str, Any]], ("put", {"a": PRICE})),
        (Queue[list], ("put", {1, 2})),
        (Set, ("update", {1, Color.RED})),
    ],
)
def test_equal_values_tuples_and_an_explicit_any_pass(kind, call):
    encode(kind, *call)


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_no_way_to_write_stores_such_a_value():
    async with Cluster(1, objects={"it": Dict()}) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        prices = node.objects["it"]
        group = await node.groups("prices", Dict).open("a")
        for write in (
            lambda: prices.setdefault("a", PRICE),
            lambda: aioraft.using(prices, key="1").compare_and_set("a", None, PRICE),
            lambda: Dict.on(client, "it").put("a", PRICE),
            lambda: group.state.put("a", PRICE),
            lambda: node.transact(lambda t: t.on(prices).put("a", PRICE)),
        ):
            with pytest.raises(TypeError, match="would come back"):
                await write()
        assert await prices.size() == 0


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_result_of_a_job_is_not_checked():
    async with Cluster(1, objects={"jobs": Queue[dict]()}) as cluster:
        jobs = cluster.nodes[0].objects["jobs"]
        consumer = asyncio.create_task(jobs.consume(lambda _: asyncio.sleep(0, PRICE)))
        assert await jobs.result(await jobs.submit({}), Decimal) == PRICE
        consumer.cancel()


def test_a_blocking_call_is_refused_too(tmp_path):
    with (
        aioraft.sync.Node.from_env(objects={"prices": Dict()}, data_dir=tmp_path) as node,
        pytest.raises(TypeError, match="would come back"),
    ):
        node.object(aioraft.sync.Dict, "prices").put("a", PRICE)
