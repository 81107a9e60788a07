"""`voters=`, `zone=`, `priority=`, `forget_after=` and `aclose(leave=True)`."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

import aioraft
import aioraft.sync
from aioraft._binding._cluster._env_settings import make_config, parse_environment
from aioraft._binding._cluster._removed_node_archive import finish_archiving, is_retired
from aioraft._cli._server._settings import read_settings
from aioraft._core import AdminClient, recorded
from aioraft.objects import Counter
from tests.support.sites import CONFIG, Site, open_site, voters
from tests.support.waiting import until

pytestmark = pytest.mark.virtual


@pytest_asyncio.fixture
async def site(tmp_path: pathlib.Path) -> AsyncIterator[Site]:
    async with open_site(tmp_path) as site:
        yield site


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.real_time
async def test_voters_that_close_together_hand_over_also_in_groups(site: Site) -> None:
    old = await site.start(0, 1, 2, voters=3)
    new = await site.start(3, 4, 5, voters=3)
    kinds = [node.groups("counts", Counter, replicas=3) for node in site.nodes]
    group = await kinds[-1].open("a")
    assert (await group.state.add(), await new[0].propose(b"1"), voters(new[0])) == (1, 1, "012")
    await asyncio.gather(*(node.aclose() for node in old))
    assert (await group.state.add(), await new[0].propose(b"1"), voters(new[0])) == (2, 2, "345")
    with pytest.raises(aioraft.MembershipError, match="closed"):
        await new[0].promote(1)
    await new[2].aclose()
    assert (await new[0].propose(b"1"), voters(new[0])) == (3, "345"), "without a replacement, a voter stays"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_new_zone_gets_a_vote_and_the_highest_priority_leads(site: Site) -> None:
    first, *_ = await site.start(0, 1, 2, voters=3, zone="a", priority=0)
    kinds = [node.groups("counts", Counter) for node in site.nodes]
    groups = [await kinds[0].open(name) for name in "abcd"]
    (new,) = await site.start(3, voters=3, zone="b")
    new.groups("counts", Counter)
    await until(lambda: {first.status().leader, *(it.status().leader for it in groups)} == {new.id}, "it leads all")
    assert len(voters(new)) == 3


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.real_time
async def test_a_forgotten_node_joins_anew_and_keeps_its_files(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    first, _, last = await site.start(0, 1, 2, voters=3)
    await last.propose(b"5")
    await last.aclose()
    (replacement,) = await site.start(4, forget_after=0.5, voters=3)
    await until(lambda: 3 not in first.members(), "it is forgotten")
    await replacement.aclose(leave=True)  # with its setting, a node that starts slowly would be forgotten again
    await until(lambda: len(first.members()) == 2, "it has left")
    seed = AdminClient(site.addresses[0], cluster="default", tls=None)
    assert not await is_retired(seed, "2", 3, initial_member=7), "another cluster of this name has no say"
    (again,) = await site.start(2, voters=3)
    assert (again.id, await again.propose(b"1")) == (5, 6)
    await until(lambda: voters(first) == "012", "it votes again")
    (kept,) = (site.folder / "2").glob("forgotten-3-*")
    assert (recorded(str(kept)) or {})["id"] == 3
    assert str(kept) in caplog.text


@pytest.mark.asyncio
@pytest.mark.parametrize("count", [3, pytest.param(None, marks=pytest.mark.nightly)])
async def test_v1_a_voter_without_a_replacement_is_not_forgotten(site: Site, count: int | None) -> None:
    first, second, last = await site.start(0, 1, 2, voters=count, forget_after=0.2)
    await last.aclose()
    await first.add_learner(9, site.addresses[5])
    await until(lambda: 9 not in first.members(), "a member that has been away for less time is forgotten")
    await second.aclose()
    await site.start(2, voters=count)
    assert (await first.propose(b"1"), list(first.members())) == (1, [1, 2, 3])
    await site.start(1, voters=count)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_votes_return_to_seeds_and_to_higher_priorities(site: Site) -> None:
    first, _, seed, extra = await site.start(0, 1, 2, 3, voters=3)
    await seed.aclose()
    await until(lambda: voters(first) == "013", "the seed is replaced")
    await site.start(2, voters=3, priority=0)
    await until(lambda: voters(first) == "012", "the seed votes again, also as an arbiter")
    await extra.aclose()
    (extra,) = await site.start(3, voters=3, priority=10)
    await until(lambda: first.status().leader == extra.id, "the highest priority leads")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_v4_the_seeds_alone_start_again_after_a_stop_of_everything(site: Site) -> None:
    config = dataclasses.replace(CONFIG, election_timeout=0.5)
    seeds = await site.start(0, 1, 2, voters=3, config=config)
    await site.start(3, 4, 5, voters=3, priority=2, config=config)
    await until(lambda: voters(seeds[0]) == "345", "the higher priorities vote")
    kinds = [node.groups("counts", Counter, replicas=3) for node in site.nodes]
    assert (await (await kinds[-1].open("a")).state.add(), await seeds[0].propose(b"1")) == (1, 1)
    await asyncio.gather(*(node.aclose() for node in site.nodes))
    seeds = await site.start(0, 1, 2, voters=3)
    kinds = [node.groups("counts", Counter, replicas=3) for node in seeds]
    assert (await (await kinds[0].open("a")).state.add(), await seeds[0].propose(b"1")) == (2, 2)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_closed_member_makes_room_for_a_new_one(site: Site) -> None:
    first, closed = await site.start(0, 3, bootstrap_expect=1, voters=1)
    await closed.aclose()
    for absent in range(3, 65):
        await first.add_learner(absent, site.addresses[5])
    assert len(first.members()) == 64
    await site.start(4, bootstrap_expect=1, voters=1)
    assert set(first.members()) == {1, *range(3, 66)}


@pytest.mark.asyncio
async def test_with_leave_on_close_all_but_the_seeds_leave(site: Site) -> None:
    environment = {"AIORAFT_SERVE_CONFIG_LEAVE_ON_CLOSE": "true", "AIORAFT_SERVE_CONFIG_ELECTION_TIMEOUT": "0.3"}
    config = make_config(parse_environment(environment)["config"], {})
    first, seed, extra = await site.start(0, 1, 3, bootstrap_expect=1, voters=1, config=config)
    await seed.aclose()
    await extra.aclose()
    await until(lambda: extra.id not in first.members(), "it has left")
    assert seed.id in first.members()


def test_setting_aside_continues_after_a_crash(tmp_path: pathlib.Path) -> None:
    (tmp_path / "forgotten-3-a.part" / "log").mkdir(parents=True)
    (tmp_path / "key-outcomes").mkdir()
    for name in ("guard", "own.db"):
        (tmp_path / name).touch()
    assert finish_archiving(str(tmp_path))
    assert sorted(it.name for it in (tmp_path / "forgotten-3-a").iterdir()) == ["guard", "key-outcomes", "log"]
    assert (tmp_path / "own.db").exists()


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.real_time
async def test_without_a_policy_nothing_is_stored_and_nodes_can_leave(site: Site) -> None:
    nodes = await site.start(0, 1, 2)
    blocking = aioraft.sync.Node.join(**site.settings(3))
    await asyncio.to_thread(blocking.start)
    await until(lambda: voters(nodes[0]) == "0123", "all vote")
    assert {key for it in nodes[0].members().values() for key in it.metadata} == {"name"}
    assert (site.folder / "0" / "FORMAT").read_text().split()[-1] == "1"
    await asyncio.gather(asyncio.to_thread(blocking.close, leave=True), *(it.aclose(leave=True) for it in nodes[:2]))
    await until(lambda: list(nodes[2].members()) == [3], "the others have left")
    assert await nodes[2].propose(b"1") == 1


@pytest.mark.asyncio
@pytest.mark.real_time
async def test_one_name_stands_for_all_seeds(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    await site.start(0, bootstrap_expect=1, voters=1)
    resolve = socket.getaddrinfo

    def getaddrinfo(host: str, port: int, *rest: Any) -> list[Any]:
        ports = [int(site.addresses[it].rpartition(":")[2]) for it in (5, 3, 0)] if host == "localhost" else [port]
        return [found for it in ports for found in resolve("127.0.0.1", it, *rest)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    seed = site.addresses[5].replace("127.0.0.1", "localhost")
    (node,) = await site.start(3, seeds=[seed], advertise=None, listen=site.addresses[3], voters=1)
    assert (node.id, await node.propose(b"1")) == (2, 1)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("voters", it) for it in (0, True, "3")),
        *(("forget_after", it) for it in (0, float("nan"), float("inf"))),
        ("zone", ""),
        ("priority", -1),
        ("metadata", {"aioraft.zone": "a"}),
    ],
)
def test_a_wrong_argument_is_named(key: str, value: Any) -> None:
    with pytest.raises(aioraft.ConfigError, match=key):
        aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, **{key: value})


def test_serve_has_the_same_settings() -> None:
    given = {"voters": 3, "zone": "1", "priority": 0, "forget_after": 0.5}
    environment = {f"AIORAFT_SERVE_NODE_{key.upper()}": str(value) for key, value in given.items()}
    settings = read_settings('[node]\nseeds = ["a:1"]\ndata_dir = "x"', name="a", environment=environment)
    assert given.items() <= settings.node.items()
