"""An object that is renamed in `objects=` would be empty, so its build is refused."""

import asyncio
import functools

import pytest

import aioraft
from aioraft.objects import Counter, Dict, List, Objects
from tests.support.deployments import Deployment

pytestmark = pytest.mark.asyncio

REFUSAL = r"'posts' is new.*keep the old name.*declare 'it' beside it"
CACHE = functools.partial(Dict[str], maxsize=10)


@pytest.mark.virtual
@pytest.mark.parametrize(
    ("kind", "fill", "snapshot"),
    [(Dict[str], lambda it: it.put("a", "b"), True), (Counter, lambda it: it.add(), False)],
)
async def test_the_build_is_refused_at_each_start_and_the_old_one_starts_again(tmp_path, kind, fill, snapshot):
    async with Deployment(tmp_path, it=kind) as cluster:
        await fill(cluster[1])
        for is_first in True, False:
            with pytest.raises(aioraft.FatalError, match=REFUSAL):
                await cluster.deploy(snapshot=snapshot and is_first, posts=kind)
        await fill(await cluster.deploy(snapshot=False, it=kind))


@pytest.mark.slow
@pytest.mark.virtual
async def test_a_new_object_is_accepted_after_one_deployment_with_both_and_can_be_rolled_back(tmp_path):
    async with Deployment(tmp_path, it=Counter) as cluster:
        await cluster[1].add()
        await cluster.deploy(it=Counter, posts=Counter)
        await cluster.nodes[0].objects["posts"].add()
        await cluster.deploy(posts=Counter)
        assert await cluster.nodes[0].objects["posts"].add() == 2
        await cluster.nodes[0].drop_object("it")
        assert await (await cluster.deploy(it=Counter)).add() == 1


@pytest.mark.virtual
@pytest.mark.parametrize(
    ("old", "keys", "build"),
    [
        (Dict[str], "", {"posts": Dict[str]}),
        (Dict[str], "a", {"posts": Dict[int]}),
        (Dict[str], "a", {"posts": List[str]}),
        (Dict[str], "a", {"posts": Dict[str], "it": Dict[str]}),
        (Dict[str], "a", {"posts": CACHE}),
        (CACHE, "a", {"posts": Dict[str]}),
    ],
    ids=["it was empty", "another type", "another kind", "it is still there", "a new cache", "an old cache"],
)
async def test_other_new_objects_are_accepted(tmp_path, caplog, old, keys, build):
    async with Deployment(tmp_path, it=old) as cluster:
        await cluster[1].update(dict.fromkeys(keys, ""))
        await cluster.deploy(**build)
        await cluster.nodes[0].objects["posts"].clear()
    assert not caplog.text


async def test_it_is_refused_also_in_the_process_that_has_used_the_former_name(tmp_path):
    # While a closed worker exists, the next node of this process still gets its objects.
    closed = aioraft.Node.from_env(data_dir=tmp_path, objects={"it": (drafts := Dict[str]())})
    async with closed:
        await drafts.put("a", "b")
    with pytest.raises(aioraft.FatalError, match=REFUSAL):
        async with aioraft.Node.from_env(data_dir=tmp_path, objects={"posts": (drafts := Dict[str]())}):
            await drafts.put("a", "b")


async def counters_in(cluster, group, *names):
    """Restart the node with groups that have these counters, and return the first counter of one group."""
    node = await cluster.restart(1)
    shops = node.groups("shops", lambda: Objects({name: Counter() for name in names}))
    opened = await shops.open(group)
    await asyncio.sleep(1)
    return Counter.on(opened, names[0])


@pytest.mark.slow
@pytest.mark.virtual
async def test_a_group_refuses_the_calls_of_a_renamed_object(tmp_path):
    async with Deployment(tmp_path) as cluster:
        await (await counters_in(cluster, "a", "it")).add()
        posts = await counters_in(cluster, "a", "posts")
        for call in posts.add, posts.value:
            with pytest.raises((aioraft.FatalError, aioraft.ConfigError), match=REFUSAL):
                await call()


@pytest.mark.slow
@pytest.mark.virtual
async def test_a_rollback_is_accepted_in_a_group_that_the_later_build_has_created(tmp_path):
    async with Deployment(tmp_path) as cluster:
        await (await counters_in(cluster, "a", "it")).add()
        await (await counters_in(cluster, "a", "posts", "it")).add()
        await (await counters_in(cluster, "b", "posts")).add()
        assert await (await counters_in(cluster, "b", "it")).add() == 1
