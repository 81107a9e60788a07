"""A worker and its node run different releases. Only this release has a code for a missing replica."""

import pytest

from tests.upgrade.releases import FORMER, THIS

pytestmark = pytest.mark.asyncio

PLAIN, WORKERS = "shards", "shards under from_env"


@pytest.mark.parametrize(("nodes", "worker"), [(FORMER, THIS), (THIS, FORMER)])
async def test_a_worker_reaches_a_group_of_which_its_node_has_no_replica(run, nodes, worker):
    # A worker never fails over to a plain node, so it must recognize that its own node lacks the replica.
    await run.launch([1], nodes, WORKERS)
    await run.start([2, 3], nodes, PLAIN)
    await run(2, "[await (await carts.open(name)).state.put('a', Order(count=1)) for name in 'abc']")
    await run(2, "await until(lambda: calls.status().groups.copies)")  # so one group is not on node 1

    await run.launch(["worker"], worker, WORKERS, worker_of=1)
    for name in "abc":
        cart = f"(await carts.open('{name}')).state"
        assert await run("worker", f"await {cart}.compare_and_set('a', Order(count=1), Order(count=2))")
        assert await run(2, f"(await {cart}.get('a')).count") == 2
