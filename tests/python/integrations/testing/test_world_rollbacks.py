"""A simulated rollback beside the upgrade of a state machine's version, or the first command of an added one."""

import asyncio
import contextlib

import pytest

import aioraft
from aioraft.testing import SimulationError, World
from tests.support.counting_services import SERVICES, WITHOUT_MACHINE
from tests.support.versioned_builds import MODES, New, Old, build

pytestmark = pytest.mark.slow


def count(report, words):
    return sum(words in event for event in report.story)


@pytest.mark.parametrize("mode", MODES)
def test_one_node_is_rolled_back_before_the_upgrade_and_none_after_it(mode):
    old = build(Old, 1, mode)
    report = World(1, main=old).run(seconds=40, faults=[], deploy=[build(New, 2, mode), old])
    assert count(report, "starts build 1") == 3 + 1
    assert count(report, "is not rolled back") == 3


def test_a_rollback_completes_if_no_call_needs_the_upgrade():
    old = build(Old)
    World(1, main=old).run(
        seconds=20, faults=[], deploy=[build(New), old], check=lambda node: node.status().known_version == 1
    )


@pytest.mark.parametrize("mode", ["node", "from_env", "group"])
def test_an_old_build_that_has_not_run_before_is_replaced(mode):
    deploy = [build(New, 2, mode), build(Old, 1, mode)]
    report = World(1, main=build(Old, 1, mode)).run(seconds=40, faults=[], deploy=deploy)
    assert count(report, "is replaced") == 1


def test_a_cluster_that_forms_with_the_new_build_is_not_rolled_back():
    async def not_yet():
        await asyncio.Event().wait()

    report = World(1, processes=1, main=not_yet).run(seconds=20, faults=[], deploy=[build(New), build(Old)])
    assert count(report, "is replaced") == 1


@pytest.mark.parametrize("processes", [1, 3])
def test_an_upgrade_in_flight_during_the_rollback_returns_the_machine_to_the_new_build(processes):
    old = build(Old)

    async def new(process):
        async with aioraft.Node(**process.settings, state_machine=New()) as node:
            try:
                await asyncio.Event().wait()
            finally:
                if [machine.main for machine in world.machines].count(old) == 1:
                    # The entry reaches the logs, but no node applies it before the old build starts.
                    for machine in world.machines:
                        process._scheduler.machines.slow_disk(machine.number, 10**9, process._scheduler.after_ns(1))
                    with contextlib.suppress(TimeoutError):
                        await asyncio.wait_for(node.propose(b"", needs=2), 0.2)
                    process.kill()

    world = World(1, processes=processes, main=old)
    world.run(seconds=40, faults=[], deploy=[new, old], check=lambda node: node.status().known_version == 2)


def test_a_build_below_the_initial_version_fails():
    with pytest.raises(SimulationError, match="version"):
        World(1, main=build(New, 2)).run(seconds=10, faults=[], deploy=[build(Old)])


def test_a_seed_repeats_a_rollback_with_faults():
    old, new = build(Old), build(New, 2)
    first, second = (World(3, main=old).run(seconds=20, deploy=[new, old]) for _ in range(2))
    assert first.digest == second.digest


def test_an_outdated_build_may_fail_before_it_is_replaced():
    async def fails_at_once(process):
        aioraft.Node(**process.settings, state_machine=Old())
        raise LookupError("the application's own check of its upgraded data has failed")

    report = World(1, processes=1, main=build(Old)).run(seconds=30, faults=[], deploy=[build(New, 2), fails_at_once])
    assert count(report, "is replaced") == 1


def service_build(service, mode, *, sends_commands=False):
    async def main(process):
        arguments = service.arguments(process.settings["data_dir"])
        is_worker = mode == "from_env"
        node = aioraft.Node.from_env(**arguments) if is_worker else aioraft.Node(**process.settings, **arguments)
        async with node:
            async for _ in process.rounds(0.5):
                with contextlib.suppress(aioraft.ProposalTimeoutError, aioraft.LockTimeoutError):
                    async with node.lock(f"of {process.pid}", timeout=5):
                        pass
                    if sends_commands:
                        await service.add(node)

    return main


@pytest.mark.parametrize("mode", ["node", "from_env"])
@pytest.mark.parametrize("kind", ["Database", "memory"])
def test_an_added_state_machine_is_rolled_back_before_its_first_command_and_not_after_it(kind, mode):
    old = service_build(WITHOUT_MACHINE["bare"], mode)
    unused, used = (service_build(SERVICES[kind], mode, sends_commands=sends) for sends in (False, True))
    report = World(1, main=old).run(seconds=40, faults=[], deploy=[unused, old])
    assert count(report, "is not rolled back") == 0
    report = World(1, main=old).run(seconds=40, faults=[], deploy=[used, old])
    assert count(report, "is not rolled back") == 3


def test_a_build_that_drops_the_initial_state_machine_fails():
    with pytest.raises(SimulationError, match="belongs to a state machine"):
        World(1, main=service_build(SERVICES["memory"], "node")).run(
            seconds=10, faults=[], deploy=[service_build(WITHOUT_MACHINE["bare"], "node")]
        )


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 21))])
@pytest.mark.parametrize("sends_commands", [False, True], ids=["unused", "used"])
@pytest.mark.parametrize("mode", ["node", "from_env"])
@pytest.mark.parametrize("kind", ["Database", "memory"])
def test_a_cluster_recovers_from_faults_while_a_state_machine_is_added_and_rolled_back(
    kind, mode, sends_commands, seed
):
    old = service_build(WITHOUT_MACHINE["bare"], mode)
    new = service_build(SERVICES[kind], mode, sends_commands=sends_commands)
    World(seed, main=old).run(seconds=40, deploy=[new, old], check=lambda node: node.status().leader is not None)
