"""Nodes with the same seeds never serve as two clusters (rules M5 and M6)."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
import shutil
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

import aioraft
from tests.support.machines import Adder
from tests.support.sites import CONFIG, Site, open_site, voters
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

JOIN_ONLY = dataclasses.replace(CONFIG, join_only=True)
LISTENS_LONG = dataclasses.replace(CONFIG, election_timeout=1.0)


@pytest_asyncio.fixture
async def site(tmp_path: pathlib.Path) -> AsyncIterator[Site]:
    async with open_site(tmp_path) as site:
        yield site


async def run_alone(site: Site, number: int) -> None:
    data_dir = site.folder / str(number)
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=Adder()) as node:
        await node.propose(b"100")


@pytest.mark.slow
async def test_m5_founders_on_empty_disks_join_the_cluster_that_dials_them(site: Site) -> None:
    seeds = await site.start(0, 1, 2, voters=1)
    (other,) = await site.start(3, voters=1, seeds=site.addresses[:1])  # it knows no founders, so only its core dials
    for total, config in enumerate([LISTENS_LONG, JOIN_ONLY], start=1):  # the second time, it dials other ids
        await asyncio.gather(*(node.aclose() for node in seeds))
        await other.propose(b"1")
        seeds = await site.start(0, 1, 2, voters=1, data_dir=None, config=config)
        assert await seeds[0].propose(b"0") == total


@pytest.mark.slow
@pytest.mark.parametrize("founders", [1, pytest.param(3, marks=pytest.mark.nightly)])
async def test_m5_founders_join_the_cluster_that_has_removed_them(site: Site, founders: int) -> None:
    *seeds, other = await site.start(*range(founders), 3, voters=1, bootstrap_expect=founders)
    await other.propose(b"5")
    await asyncio.gather(*(node.aclose(leave=True) for node in seeds))
    await until(lambda: len(other.members()) == 1, "they have left")
    seeds = await site.start(*range(founders), voters=1, bootstrap_expect=founders, data_dir=None, config=LISTENS_LONG)
    assert await seeds[0].propose(b"1") == 6


async def test_m5_a_removed_seed_with_its_disk_asks_the_members_that_it_knew(site: Site) -> None:
    seed, other = await site.start(0, 3, voters=1, bootstrap_expect=1, state_machine=None)
    await seed.aclose(leave=True)
    await until(lambda: len(other.members()) == 1, "it has left")
    (seed,) = await site.start(0, voters=1, bootstrap_expect=1, state_machine=None)
    assert seed.id == 3


async def test_m5_join_only_founds_nothing() -> None:
    async with aioraft.Node(
        id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Adder(), config=JOIN_ONLY
    ) as node:
        with pytest.raises(aioraft.RaftError, match="join_only"):
            await node.propose(b"1", timeout=0.5)


@pytest.mark.real_time
async def test_m6_of_directories_that_ran_alone_only_the_first_serves(site: Site) -> None:
    await run_alone(site, 0)
    await run_alone(site, 1)
    for number in "23":  # as from one image
        shutil.copytree(site.folder / "0", site.folder / number)
    *refused, _ = await asyncio.gather(*(site.start(it) for it in (3, 2, 1, 0)), return_exceptions=True)
    assert [isinstance(it, aioraft.ConfigError) and "move this directory" in str(it) for it in refused] == [True] * 3
    shutil.rmtree(site.folder / "1")
    (joined,) = await site.start(1)
    assert await joined.propose(b"1") == 101


@pytest.mark.slow
@pytest.mark.parametrize(("number", "config"), [(0, JOIN_ONLY), (2, CONFIG)])
async def test_m6_one_node_grows_to_three_with_its_data(site: Site, number: int, config: aioraft.Config) -> None:
    await run_alone(site, number)
    nodes = await site.start(0, 1, 2, config=config)
    assert [await node.propose(b"1") for node in nodes] == [101, 102, 103]
    await until(lambda: voters(nodes[0]) == "012", "all vote")
