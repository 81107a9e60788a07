"""A test cluster compares `state_digest` at its end."""

import itertools

import pytest

import aioraft
from aioraft.objects import Counter
from aioraft.testing import Cluster
from tests.support.machines import Kept

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def machines(*factors, digest=lambda total: total):
    class Scaled(Kept):
        def __init__(self, factors=itertools.cycle(factors)):  # noqa: B008
            super().__init__()
            self.factor = next(factors)

        def state_digest(self):
            return digest(self.total * self.factor)

    return Scaled


async def run(cluster, *, in_group=False):
    async with cluster:
        cluster.delay(0.01)
        calls = await cluster.groups(1, "shops").open("one") if in_group else await cluster.leader()
        await calls.propose(b"10")


@pytest.mark.parametrize("objects", [None, {"hits": Counter()}])
async def test_diverged_replicas_cause_a_warning_even_if_the_followers_lag(objects):
    with pytest.warns(aioraft.DivergenceWarning, match="40 on node 1, 20 on node 2, 10 on node 3") as caught:
        await run(Cluster(3, machines(4, 2, 1), objects=objects))
    assert caught[0].filename == __file__
    assert not issubclass(aioraft.DivergenceWarning, aioraft.UsageWarning)


async def test_a_group_is_compared_and_the_cluster_closes_if_the_warning_is_an_error():
    cluster = Cluster(3, groups={"shops": machines(4, 2, 1)})
    with pytest.raises(aioraft.DivergenceWarning, match="shops"):
        await run(cluster, in_group=True)
    assert not cluster.is_open


@pytest.mark.parametrize("digest", [str, lambda _: None, lambda _: object(), lambda _: 1 / 0])
async def test_equal_lagging_or_incomparable_replicas_cause_no_warning(digest, recwarn):
    async with Cluster(3, machines(1, digest=digest)) as cluster:
        cluster.isolate(3)
        await cluster.nodes[0].propose(b"10")
    assert not recwarn


async def test_comparable_state_includes_the_last_proposal_too():
    kind = type("Whole", (machines(4, 2, 2),), {"comparable_state": lambda self: b"%d" % self.state_digest()})
    with pytest.raises(AssertionError, match="comparable_state"):
        await run(Cluster(3, kind))
