"""A numbered node that has lost its disk does not bootstrap a second cluster (rule M5)."""

import asyncio
import contextlib
import shutil

import pytest
import pytest_asyncio

import aioraft
from aioraft import _cli, _core
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S, reserved_addresses

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

LISTENS_S = 2.5 * TEST_CONFIG.election_timeout


class Machines:
    """Runs numbered nodes. Unless told otherwise, each lists node 1 and itself, as in the guide."""

    def __init__(self, folder, addresses):
        self.folder = folder
        self.addresses = addresses
        self.nodes = {}

    async def start(self, number, listed=(1,), **settings):
        members = {member: self.addresses[member] for member in (*listed, number)}
        defaults = {"members": members, "data_dir": self.folder / str(number), "config": TEST_CONFIG}
        self.nodes[number] = aioraft.Node(id=number, state_machine=Kept(), **defaults | settings)
        await self.nodes[number].start()
        return self.nodes[number]

    async def add(self, number, through, listed=(1,), **settings):
        await self.start(number, listed, **settings)
        await self.nodes[through].add_learner(number, self.addresses[number], timeout=DEADLINE_S)
        await self.nodes[through].promote(number, timeout=DEADLINE_S)

    async def grow(self, **settings):
        await (await self.start(1, **settings)).propose(b"100", timeout=DEADLINE_S)
        for number in (2, 3):
            await self.add(number, through=1, **settings)
        await self.nodes[2].read_barrier(timeout=DEADLINE_S)
        await self.nodes[3].read_barrier(timeout=DEADLINE_S)

    async def stop(self, *numbers):
        await asyncio.gather(*(self.nodes.pop(number).aclose() for number in numbers))

    async def lose_disks(self, *numbers):
        await self.stop(*numbers)
        for number in numbers:
            shutil.rmtree(self.folder / str(number))

    async def aclose(self):
        await self.stop(*self.nodes)


@pytest_asyncio.fixture
async def machines(tmp_path):
    with reserved_addresses(4) as addresses:
        async with contextlib.aclosing(Machines(tmp_path, addresses)) as machines:
            yield machines


async def assert_refuses(node):
    with pytest.raises(aioraft.RaftError, match=r"existing cluster.*replace it") as raised:
        await node.propose(b"5", timeout=4 * LISTENS_S)
    assert raised.value.outcome is aioraft.Outcome.NOT_COMMITTED


async def test_m5_the_first_node_does_not_serve_after_it_has_lost_its_disk_and_can_be_replaced(machines):
    await machines.grow()
    await machines.lose_disks(1)
    for _ in range(2):
        await assert_refuses(await machines.start(1))
        await machines.stop(1)
    await machines.add(4, through=2, listed=[2])
    await machines.nodes[2].remove(1)
    assert await machines.nodes[4].propose(b"1") == 101


@pytest.mark.slow
async def test_m5_a_removed_first_node_does_not_serve_on_an_empty_disk(machines):
    await machines.grow()
    await machines.lose_disks(1)
    await machines.nodes[2].remove(1, timeout=DEADLINE_S)
    await machines.nodes[3].read_barrier()
    await assert_refuses(await machines.start(1))


@pytest.mark.slow
async def test_m5_several_initial_members_on_empty_disks_do_not_serve_beside_a_later_member(machines):
    for number in (1, 2):
        await machines.start(number, listed=[1, 2])
    await machines.add(3, through=1)
    await machines.lose_disks(1, 2)
    for number in (1, 2):
        await machines.start(number, listed=[1, 2])
    await assert_refuses(machines.nodes[1])


async def test_m5_the_first_node_remembers_its_former_cluster_while_that_is_down(machines):
    await machines.grow()
    await machines.lose_disks(1)
    await assert_refuses(await machines.start(1))
    await machines.stop(1, 2, 3)
    await assert_refuses(await machines.start(1))
    await machines.lose_disks(1)
    assert await (await machines.start(1)).propose(b"1") == 1


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_m5_a_second_cluster_stops_when_it_is_reached_and_does_not_start_again(machines, is_restarted):
    await machines.grow()
    await machines.stop(2, 3)
    await machines.lose_disks(1)
    second = await machines.start(1)
    assert await second.propose(b"5") == 5
    if is_restarted:
        await machines.stop(1)
        second = await machines.start(1)
    await machines.start(2)
    with pytest.raises(aioraft.FatalError, match=r"second cluster.*replace the member"):
        await asyncio.wait_for(second.wait_stopped(), DEADLINE_S)
    await machines.stop(1, 2)
    with pytest.raises(aioraft.ConfigError, match=r"replace the member.*SECOND_CLUSTER"):
        await machines.start(1)
    (machines.folder / "1" / "SECOND_CLUSTER").unlink()
    assert await (await machines.start(1)).propose(b"0") == 5


@pytest.mark.slow
@pytest.mark.real_time
async def test_m5_a_second_cluster_on_a_real_disk_is_marked(machines):
    await test_m5_a_second_cluster_stops_when_it_is_reached_and_does_not_start_again(machines, is_restarted=True)


@pytest.mark.slow
async def test_m5_an_in_memory_first_node_stops_when_its_former_peers_reach_it(machines):
    await machines.grow(data_dir=None)
    await machines.stop(1)
    again = await machines.start(1, data_dir=None)
    with pytest.raises(aioraft.FatalError, match="second cluster"):
        await asyncio.wait_for(again.wait_stopped(), DEADLINE_S)


@pytest.mark.slow
@pytest.mark.real_time
async def test_m5_commands_pass_over_the_node_that_has_lost_its_disk(machines, capsys):
    await machines.grow()
    await machines.lose_disks(1)
    await machines.start(1)

    async def run(*arguments, nodes):
        addresses = ",".join(machines.addresses[number] for number in nodes)
        return await asyncio.to_thread(_cli.main, [*arguments, "--node", addresses])

    assert await run("backup", str(machines.folder / "backup"), nodes=[1, 2]) == 0
    capsys.readouterr()
    assert await run("status", nodes=[1, 4]) != 0
    assert "not formed" in capsys.readouterr().out


# What is sound


async def assert_survives_old_member(machines, node, total):
    old = await machines.start(3)
    with pytest.raises(aioraft.ReadTimeoutError, match="formed separately"):
        await old.read_barrier(timeout=2 * LISTENS_S)
    assert await node.propose(b"0") == total


@pytest.mark.slow
@pytest.mark.real_time
async def test_m5_an_old_member_does_not_stop_a_new_cluster_that_has_grown(machines):
    await machines.grow()
    await machines.stop(2, 3)
    await machines.lose_disks(1)
    await (await machines.start(1)).propose(b"5")
    await machines.add(4, through=1)
    await assert_survives_old_member(machines, machines.nodes[1], 5)


@pytest.mark.slow
@pytest.mark.real_time
async def test_m5_an_old_member_does_not_stop_a_restored_cluster_which_starts_without_listening(machines):
    await machines.grow()
    backup = str(machines.folder / "backup")
    tool = _core.AdminClient(machines.addresses[1], cluster="default")
    await asyncio.to_thread(tool.backup, backup, False, True, DEADLINE_S)
    await machines.stop(2, 3)
    await machines.lose_disks(1)
    _core.restore(backup, str(machines.folder / "1"), id=1, cluster="default")
    restored = await machines.start(1)
    assert restored.status().role != "forming"
    await assert_survives_old_member(machines, restored, 100)


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["lists", "adds"])
async def test_m5_a_cluster_that_dials_a_lone_node_by_mistake_does_not_stop_it(machines, mistake):
    lone = await machines.start(2, listed=[])
    await lone.propose(b"5")
    for number in (1, 3):
        await machines.start(number, listed=[1, 3])
    await machines.nodes[1].propose(b"100")
    if mistake == "adds":
        await machines.nodes[1].add_learner(2, machines.addresses[2])
    else:
        await machines.stop(1, 3)
        await machines.start(1, listed=[2, 3])  # without a leader, it dials all listed nodes
    await asyncio.sleep(4 * LISTENS_S)
    assert await lone.propose(b"0") == 5


@pytest.mark.slow
async def test_m5_members_that_all_lose_their_data_in_turn_bootstrap_a_new_cluster(machines):
    everyone = (1, 2, 3)
    for number in everyone:
        await machines.start(number, listed=everyone, data_dir=None)
    await machines.nodes[1].propose(b"100")
    for number in everyone:
        await machines.stop(number)
        await machines.start(number, listed=everyone, data_dir=None)
        await asyncio.sleep(LISTENS_S)  # the old members dial it meanwhile
    assert await machines.nodes[1].propose(b"1") == 1


@pytest.mark.virtual(always=True)
async def test_m5_only_a_first_start_on_a_disk_at_a_fixed_port_listens(machines):
    clock = asyncio.get_running_loop().time

    async def listens(**settings):
        began = clock()
        await (await machines.start(1, **settings)).propose(b"1")
        elapsed = clock() - began
        await machines.stop(1)
        return elapsed >= LISTENS_S

    assert not await listens(data_dir=None)
    assert not await listens(members={1: "127.0.0.1:0"}, data_dir=machines.folder / "any port")
    assert await listens()
    assert not await listens()
    began = clock()
    async with Cluster(1, Kept, data_dir=machines.folder / "fixture") as cluster:
        await cluster.nodes[0].propose(b"1")
        assert clock() - began < LISTENS_S
