"""No task of aioraft begins inside its creator, whichever task factory the application has set."""

import asyncio
import gc

import pytest

import aioraft
from aioraft._binding._runtime._tasks import start_task

pytestmark = pytest.mark.asyncio


class Total(aioraft.StateMachine[int]):
    value = 0

    def apply(self, entry):
        self.value += int(entry.data)
        return self.value

    def snapshot(self):
        return b"%d" % self.value

    def restore(self, data):
        self.value = int(data)


def begin_at_once(loop, coroutine, **options):
    """Python 3.11 has no eager tasks. This runs the first step in the creator too, if that ends in `sleep(0)`."""
    assert coroutine.send(None) is None
    return asyncio.Task(coroutine, loop=loop, **options)


async def test_the_coroutine_begins_after_its_creator_has_gone_on():
    steps = []

    async def work():
        steps.append("task")
        await asyncio.sleep(0)
        return 5

    loop = asyncio.get_running_loop()
    loop.set_task_factory(getattr(asyncio, "eager_task_factory", begin_at_once))
    task = start_task(work(), name="work")
    loop.set_task_factory(None)
    steps.append("creator")
    assert (await task, task.get_name(), steps) == (5, "work", ["creator", "task"])


async def test_a_task_that_is_cancelled_before_it_begins_leaves_no_coroutine_unawaited(recwarn):
    loop = asyncio.get_running_loop()
    loop.set_task_factory(lambda loop, coroutine, **options: asyncio.Task(coroutine, loop=loop, **options))
    task = start_task(asyncio.sleep(60))
    loop.set_task_factory(None)
    task.cancel()
    await asyncio.wait([task])
    del task
    gc.collect()
    assert [str(warning.message) for warning in recwarn] == []


@pytest.mark.skipif(not hasattr(asyncio, "eager_task_factory"), reason="needs Python 3.12")
async def test_a_worker_operates_its_node_under_eager_tasks(tmp_path):
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    async with aioraft.Node.from_env(state_machine=Total, data_dir=tmp_path) as node:
        await node.propose(b"5")
        assert await node.snapshot() > 0
        await node.update_member(1, metadata={"rack": "a"})
        assert await node.transfer_leader(1) == 1
        assert await node.list_groups() == []
