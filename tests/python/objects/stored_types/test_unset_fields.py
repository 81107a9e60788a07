"""A queued or published model keeps its `model_fields_set`, so that a PATCH changes only what it names."""

import asyncio
import uuid
from typing import Any

import pydantic
import pytest

import aioraft
from aioraft.objects import Dict, Queue, Topic
from aioraft.testing import Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


class Address(pydantic.BaseModel):
    city: str | None = None
    street: str | None = None


class Patch(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    name: str | None = None
    email: str | None = None
    address: Address | None = None


GIVEN = {"name": None, "address": {"city": "Bonn"}}


async def test_consumers_and_subscribers_get_the_set_fields_and_the_generated_defaults():
    objects = {"jobs": Queue[Patch](), "news": Topic[Patch]()}
    async with Cluster(1, objects=objects) as cluster, cluster.connect() as client:
        for caller in cluster.nodes[0], client:
            jobs = Queue[Patch].on(caller, "jobs")
            news = Topic[Patch].on(caller, "news")
            patch = Patch(**GIVEN)
            async with news.subscribe() as one, news.subscribe() as other:
                await asyncio.gather(jobs.put(patch), jobs.submit(patch), news.publish(patch))
                found = [(await jobs.get()).item for _ in range(2)] + [(await anext(it)).value for it in (one, other)]
            assert [(it.id, it.model_dump(exclude_unset=True)) for it in found] == [(patch.id, GIVEN)] * 4


@pytest.mark.parametrize("kind", [Any, dict, dict[str, Any]], ids=str)
async def test_an_untyped_consumer_gets_only_the_fields(kind):
    async with Cluster(1, objects={"jobs": Queue[Patch]()}) as cluster, cluster.connect() as client:
        await cluster.nodes[0].objects["jobs"].put(Patch(**GIVEN))
        item = (await Queue[kind].on(client, "jobs").get()).item
        assert (item.keys(), item["address"]) == (Patch.model_fields.keys(), {"city": "Bonn", "street": None})


async def test_a_dict_stores_equal_models_alike():
    async with Cluster(1, objects={"it": Dict[Address]()}) as cluster:
        addresses = cluster.nodes[0].objects["it"]
        await addresses.put("a", Address())
        assert (await addresses.get("a")).model_fields_set == {"city", "street"}


@pytest.mark.parametrize("has_migration", [False, True])
async def test_a_field_of_a_later_build_is_unset(tmp_path, has_migration):
    later = pydantic.create_model("Address", **dict.fromkeys(("city", "street", "floor"), (str | None, None)))
    if has_migration:
        aioraft.migration(later, version=2)(lambda old: old)
    patches = [{"city": "Bonn"}, {"city": None, "street": None}]
    async with Cluster(1, objects={"jobs": Queue[Address]()}, data_dir=tmp_path) as cluster:
        for patch in patches:
            await cluster.nodes[0].objects["jobs"].put(Address(**patch))
    async with Cluster(1, objects={"jobs": Queue[later]()}, data_dir=tmp_path) as cluster:
        jobs = cluster.nodes[0].objects["jobs"]
        assert [(await jobs.get()).item.model_dump(exclude_unset=True) for _ in patches] == patches
