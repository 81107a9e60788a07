"""A node checks a client's command and proposes it, in one request. The outcome stays certain if the client has to
send the command again, to a node that does not admit it.
"""

from __future__ import annotations

import asyncio
import pathlib

import pytest

import aioraft
from aioraft.objects import Counter, Objects, Set
from aioraft.objects._replica._serving._entry_validation import Admission
from aioraft.testing import Cluster
from tests.support.processes import DEADLINE_S
from tests.support.relay import Relay
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


def make() -> Objects:
    return Objects({"hits": Counter()})


@pytest.mark.real_time
async def test_s4_a_repeated_command_that_is_not_admitted_gets_its_first_result(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with (
        Cluster(3, make) as cluster,
        Relay(tmp_path / "s", (leader := await cluster.leader()).address).running() as relay,
        cluster.connect(relay.url) as client,
    ):
        hits, last = Counter.on(client, "hits"), Counter.on(leader, "hits")
        await hits.add(0)
        cluster.delay(0.05)
        before = leader.status().last_index
        adding = asyncio.ensure_future(hits.add(timeout=DEADLINE_S))
        await until(lambda: leader.status().last_index > before, "it is proposed")
        relay.cut()
        monkeypatch.setattr(Admission, "admits_all", lambda *_, **__: False)
        relay.heal()
        assert (await adding, await last.value()) == (1, 1)


async def test_commands_leave_a_node_that_hangs_before_their_check_and_keep_their_outcomes() -> None:
    async with Cluster(3, make) as cluster, cluster.connect((leader := await cluster.leader()).address) as client:
        hits = Counter.on(client, "hits")
        await hits.add(0)
        async with cluster.connect(leader.address) as other:
            await other.read_barrier()
            with cluster.pause_loop(leader.id):
                calls = hits.add(timeout=10), Set[str].on(other, "hits").add("one", timeout=10)
                added, mistaken = await asyncio.gather(*calls, return_exceptions=True)
        assert (added, type(mistaken), await hits.value()) == (1, TypeError, 1)
        assert other.metrics().proposals.refused == 0


class Last(aioraft.StateMachine[int]):
    """Returns the total of the counter beside it."""

    def __init__(self, hits: Counter) -> None:
        self.hits = hits

    def apply(self, entry: aioraft.Entry) -> int:
        return self.hits.total

    def snapshot(self) -> bytes:
        return b""

    def restore(self, data: bytes) -> None:
        pass


async def test_a_proposal_does_not_overtake_a_command_that_is_being_checked() -> None:
    async with (
        Cluster(1, lambda: Objects({"hits": (it := Counter())}, Last(it))) as cluster,
        cluster.connect() as client,
    ):
        hits = Counter.on(client, "hits")
        await hits.add(0)
        assert list(await asyncio.gather(hits.add(), client.propose(b""), hits.add())) == [1, 1, 2]
