"""A test cluster compares `state_digest`, and the fields of replicated objects, at its end."""

import itertools
import uuid

import pytest

import aioraft
from aioraft.objects import Counter, Local, Table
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
async def test_diverged_replicas_fail_the_test_even_if_the_followers_lag(objects):
    with pytest.raises(AssertionError, match="40 on node 1, 20 on node 2, 10 on node 3"):
        await run(Cluster(3, machines(4, 2, 1), objects=objects))


async def test_a_test_can_say_that_it_makes_replicas_diverge():
    kind = type("Whole", (machines(4, 2, 1),), {"comparable_state": lambda self: b"%d" % self.state_digest()})
    async with Cluster(3, kind, check_replicas=False) as cluster:
        await cluster.nodes[0].propose(b"10")
        await cluster.wait_agreement()


async def test_a_group_is_compared_and_the_cluster_closes_despite_the_failure():
    cluster = Cluster(3, groups={"shops": machines(4, 2, 1)})
    with pytest.raises(AssertionError, match="shops"):
        await run(cluster, in_group=True)
    assert not cluster.is_open


@pytest.mark.parametrize("digest", [str, lambda _: None, lambda _: object(), lambda _: 1 / 0])
async def test_equal_lagging_or_incomparable_replicas_pass(digest):
    async with Cluster(3, machines(1, digest=digest)) as cluster:
        cluster.isolate(3)
        await cluster.nodes[0].propose(b"10")


async def test_comparable_state_includes_the_last_proposal_too():
    kind = type("Whole", (machines(4, 2, 2),), {"comparable_state": lambda self: b"%d" % self.state_digest()})
    with pytest.raises(AssertionError, match=r"(?s)comparable_state.*Whole\.factor is 4"):
        await run(Cluster(3, kind))


async def test_the_failure_names_the_attribute():
    with pytest.raises(AssertionError, match=r"Scaled\.factor is 4 on node 1, but 2 on node 2"):
        await run(Cluster(3, machines(4, 2, 1)))


class Login(aioraft.Replicated):
    token: str = ""
    tokens: Table[str, str]
    order: dict[int, int]
    trace: Local[str] = ""

    @aioraft.command
    def renew(self, attribute: str) -> None:
        token = uuid.uuid4()
        if attribute == "tokens":
            self.tokens["ada"] = token.hex
        elif attribute == "order":
            self.order = dict.fromkeys(sorted(range(16), key=token.bytes.__getitem__), 0)
        else:
            setattr(self, attribute, token.hex)


async def renew(cluster, attribute):
    async with cluster:
        cluster.delay(0.01)
        await Login.on(cluster.nodes[0], "login").renew(attribute)


@pytest.mark.parametrize(("attribute", "place"), [("token", r"token"), ("tokens", r"tokens\['ada'\]")])
async def test_diverged_objects_cause_a_failure_that_names_the_field(attribute, place):
    with pytest.raises(AssertionError, match=rf"objects\['login'\].{place} is '\w+' on node 1"):
        await renew(Cluster(3, objects={"login": Login()}), attribute)


async def test_with_the_fixture_the_failure_names_the_entry_and_is_the_only_report(raft_cluster):
    with pytest.raises(AssertionError, match=r"first differed after entry \d+, login.renew"):
        await renew(raft_cluster(3, objects={"login": Login()}), "token")


async def test_diverged_objects_of_a_group_fail_the_test():
    with pytest.raises(AssertionError, match=r"(?s)logins.*token is"):
        async with Cluster(3, groups={"logins": Login}) as cluster:
            await (await cluster.groups(1, "logins").open("one")).state.renew("token")


@pytest.mark.parametrize("attribute", ["trace", "order"])
async def test_local_attributes_and_the_order_of_a_dict_may_differ(attribute):
    await renew(Cluster(3, objects={"login": Login()}), attribute)
