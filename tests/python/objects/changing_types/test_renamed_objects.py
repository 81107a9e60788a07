"""An object that is renamed in `objects=` is empty, and the start says so once."""

import pytest

import aioraft
from aioraft.objects import Counter, Dict, List
from tests.support.deployments import Deployment

pytestmark = pytest.mark.asyncio

WARNING = "'posts' is new and empty, and this build no longer has 'it'"


@pytest.mark.virtual
@pytest.mark.parametrize(("kind", "fill"), [(Dict[str], lambda it: it.put("a", "b")), (Counter, lambda it: it.add())])
async def test_the_first_node_of_a_deployment_warns_and_no_later_start(tmp_path, caplog, kind, fill):
    async with Deployment(tmp_path, 2, it=kind) as cluster:
        await fill(cluster[1])
        for number in 1, 2, 1:
            await cluster.deploy(number, posts=kind)
            await fill(cluster.nodes[number - 1].objects["posts"])
    assert caplog.text.count(WARNING) == 1


@pytest.mark.virtual
@pytest.mark.parametrize(
    ("keys", "build"),
    [
        ("", {"posts": Dict[str]}),
        ("a", {"posts": Dict[int]}),
        ("a", {"posts": List[str]}),
        ("a", {"posts": Dict[str], "it": Dict[str]}),
    ],
    ids=["it was empty", "another type", "another kind", "it is still there"],
)
async def test_other_new_objects_draw_no_warning(tmp_path, caplog, keys, build):
    async with Deployment(tmp_path, it=Dict[str]) as cluster:
        await cluster[1].update(dict.fromkeys(keys, ""))
        await cluster.deploy(**build)
        await cluster.nodes[0].objects["posts"].clear()
    assert not caplog.text


async def test_it_warns_also_in_the_process_that_has_used_the_former_name(tmp_path, caplog):
    workers = []  # while a closed worker exists, the next node of this process still gets its objects
    for name in "it", "posts":
        workers.append(aioraft.Node.from_env(data_dir=tmp_path, objects={name: (drafts := Dict[str]())}))
        async with workers[-1]:
            await drafts.put("a", "b")
    assert caplog.text.count(WARNING) == 1
