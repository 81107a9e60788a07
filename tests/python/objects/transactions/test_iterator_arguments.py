"""Each attempt of a transaction gets all items of the iterators among its arguments, or the call raises."""

import asyncio
import csv
import functools
import io
import itertools
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Dict, Queue
from aioraft.testing import Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

TAGS = ["a", "b", "c"]


class Tagger:
    """Has transaction functions whose first attempt conflicts."""

    def __init__(self, node):
        self.node = node
        self.counts = node.objects["counts"]
        self.attempts = 0

    async def conflict_once(self):
        self.attempts += 1
        await self.counts.get("contended")
        if self.attempts == 1:
            with aioraft.outside_transaction():
                await self.counts.put("contended", 1)
        await self.counts.delete("contended")

    async def tag(self, t, tags):
        tags = [tag async for tag in tags] if hasattr(tags, "__aiter__") else tags
        for tag in tags:
            await self.counts.increment(tag.strip())
        await self.conflict_once()


def cluster_of_one():
    return Cluster(1, objects={"counts": Dict[int](), "jobs": Queue[str]()})


async def async_tags():
    for tag in TAGS:
        await asyncio.sleep(0)
        yield tag


async def test_a_retry_gets_all_items_again():
    async with cluster_of_one() as cluster:
        sources = [(tag for tag in TAGS), map(str, TAGS), itertools.chain(TAGS), async_tags(), io.StringIO("a\nb\nc")]
        for count, tags in enumerate(sources, start=1):
            tagger = Tagger(cluster.nodes[0])
            await tagger.node.transact(tagger.tag, tags)
            assert (await tagger.counts.items(), tagger.attempts) == (dict.fromkeys(TAGS, count), 2)


async def test_a_partial_and_a_transactional_handler_get_all_items_again():
    async with cluster_of_one() as cluster:
        tagger = Tagger(cluster.nodes[0])
        await tagger.node.transact(functools.partial(tagger.tag, tags=iter(TAGS)))
        tagger.attempts = 0
        jobs = tagger.node.objects["jobs"]
        consuming = asyncio.create_task(jobs.consume(lambda item: aioraft.transactional(tagger.tag)(iter(item))))
        await jobs.result(await jobs.submit("abc"))
        consuming.cancel()
        assert await tagger.counts.items() == dict.fromkeys(TAGS, 2)


async def test_a_retry_raises_if_it_cannot_get_all_items():
    async with cluster_of_one() as cluster:
        tagger, captured = Tagger(cluster.nodes[0]), iter(TAGS)
        for call in (
            [lambda t, rows: tagger.tag(t, [row[0] for row in rows]), csv.reader(TAGS)],
            [lambda t: tagger.tag(t, captured)],
            [lambda t, request: tagger.tag(t, request["tags"]), {"tags": iter(TAGS)}],
        ):
            tagger.attempts = 0
            with pytest.raises(aioraft.ConfigError, match="would miss the items"):
                await tagger.node.transact(*call)
            assert not await tagger.counts.get_many(TAGS)


async def test_the_error_of_a_generator_is_repeated():
    def failing():
        yield "a"
        raise KeyError

    async def function(t, tags):
        try:
            seen.append([*tags])
        except KeyError:
            seen.append(None)
        await tagger.conflict_once()

    async with cluster_of_one() as cluster:
        tagger, seen = Tagger(cluster.nodes[0]), []
        await tagger.node.transact(function, failing())
        assert seen == [None, None]


async def test_endless_iterators_output_files_and_mocks_do_not_prevent_a_retry():
    async def function(t, numbers, squares, output, service):
        print(next(numbers), next(squares), next(captured), file=output)
        await tagger.conflict_once()

    async with cluster_of_one() as cluster:
        tagger, output, captured = Tagger(cluster.nodes[0]), io.StringIO(), iter(TAGS)
        squares = (number**2 for number in itertools.count(2))
        await tagger.node.transact(function, itertools.count(), squares, output, mock.MagicMock())
        assert output.getvalue() == "0 4 a\n1 4 b\n"


@pytest.mark.real_time
async def test_a_retry_of_a_plain_function_gets_all_items_again(tmp_path):
    def tag(t, tags):
        for tag in tags:
            if counts.increment(tag) == 1 and tag == "a":
                other_thread.submit(counts.put, "a", 10).result()

    with (
        aioraft.sync.Node.from_env(objects={"counts": Dict[int]()}, data_dir=tmp_path) as node,
        ThreadPoolExecutor() as other_thread,
    ):
        counts = node.object(Dict[int], "counts")
        node.transact(tag, (tag for tag in TAGS))
        assert counts.items() == {"a": 11, "b": 1, "c": 1}
