"""An edit of the code never silently changes what was acknowledged, and no command ends a cluster for good."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
from collections.abc import AsyncIterator, Iterable
from typing import Any

import pytest
import pytest_asyncio

from aioraft._cli._command import ExitStatus
from tests.support import PROGRAMS
from tests.support.banks import EDITS, FORMER, HARMLESS, POISON
from tests.support.command_line import command
from tests.support.processes import DEADLINE_S, Process, Processes, three_of_kind

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]

BEFORE = [10, 10]
"""The totals of the object and of the group after the deposits, of which the former build has refused three."""
REPLAYED = {"command": 15010, "function": 9}


class Banks(Processes):
    program = PROGRAMS / "edited_node.py"

    async def run(self, build: str, processes: Iterable[Process]) -> list[str | None]:
        """Start processes with this build. Return the error of each that refuses, and end that one."""
        processes = list(processes)
        for process in processes:
            process._settings["build"] = build
            await process.start()
        errors = await self.ask(processes, "ready")
        await asyncio.gather(*(process.end() for process, error in zip(processes, errors, strict=True) if error))
        return errors

    async def kill(self) -> None:
        await self.ask(self.all, "settle")
        await asyncio.gather(*(process.kill() for process in self.all))

    async def close(self) -> None:
        await asyncio.gather(*(process.close() for process in self.all))

    async def command(self, *arguments: Any) -> str:
        done = await asyncio.to_thread(command, *map(str, arguments))
        assert done.returncode == ExitStatus.OK, done.stderr
        return done.stdout

    async def differences(self, *, exist: bool) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while any(await self.ask(self.all, "difference")) != exist:
                await asyncio.sleep(0.02)

    async def wait_until_reported(self, difference: str) -> None:
        """Each log is compared by itself, so a node may first report the group's difference, and then the object's."""
        async with asyncio.timeout(DEADLINE_S):
            while difference not in str(await self.ask(self.all, "difference")):
                await asyncio.sleep(0.02)


@pytest_asyncio.fixture
async def banks(tmp_path: pathlib.Path) -> AsyncIterator[Banks]:
    async with three_of_kind(Banks, tmp_path, 0, build=FORMER) as banks:
        await banks.all[0].ask("deposit", amounts=[10, 5000, 5000, 5000])
        yield banks


@pytest.mark.slow
@pytest.mark.once_each("edit")
@pytest.mark.parametrize("edit", EDITS)
async def test_e1_after_a_clean_shutdown_of_all_nodes_the_state_is_what_it_was(banks: Banks, edit: str) -> None:
    await banks.ask(banks.all, "totals")  # closing waits only briefly for a slow node: see test_replay.py
    await banks.close()
    assert await banks.run(edit, banks.all) == [None] * 3
    assert await banks.ask(banks.all, "totals") == [BEFORE] * 3


@pytest.mark.parametrize("edit", [EDITS[0], pytest.param(EDITS[1], marks=pytest.mark.nightly)])
async def test_e1_after_a_rolling_restart_the_state_is_what_it_was(banks: Banks, edit: str) -> None:
    await banks.ask(banks.all, "totals")
    for process in banks.all:
        await process.close()
        assert await banks.run(edit, [process]) == [None]
    assert await banks.ask(banks.all, "totals") == [BEFORE] * 3


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize("edit", EDITS)
async def test_e2_after_a_kill_nodes_refuse_until_the_former_code_has_run_once(banks: Banks, edit: str) -> None:
    await banks.kill()
    for error in await banks.run(edit, banks.all):
        assert error is not None
        assert re.match(r"bank\.accounts\['ann'\] is not what it was .* replaying the entries through \d+", error)
        assert all(way in error for way in ("Start the previous build once", "--from NODE", "--accept"))
    assert "stopped at entry" in await banks.command("inspect", banks.all[0].data_dir)
    assert await banks.run(FORMER, banks.all) == [None] * 3
    assert await banks.ask(banks.all, "totals") == [BEFORE] * 3
    await banks.close()
    assert "stopped at entry" not in await banks.command("inspect", banks.all[0].data_dir)
    assert await banks.run(edit, banks.all) == [None] * 3
    assert await banks.ask(banks.all, "totals") == [BEFORE] * 3


@pytest.mark.slow
async def test_e2_an_edit_that_changes_no_result_passes(banks: Banks) -> None:
    await banks.kill()
    assert await banks.run(HARMLESS, banks.all) == [None] * 3
    assert await banks.ask(banks.all, "totals") == [BEFORE] * 3


@pytest.mark.slow
async def test_e3_a_node_that_refuses_takes_the_state_of_a_peer(banks: Banks) -> None:
    first, _, third = banks.all
    await third.ask("settle")
    await third.kill()
    assert await banks.run("command", [third]) != [None]
    await banks.command("replay", third.data_dir, "--from", 1)
    assert await banks.run("command", [third]) == [None]
    # Usually the node has stopped before it opened the group, whose replay then fails only now.
    total, ledger = await third.ask("totals")
    assert total == BEFORE[0]
    assert ledger == BEFORE[1] or "what Ledger.apply returned or raised in group 'ledgers/one' is not what" in ledger
    await banks.command("repair", "--from", 1, "--group", "ledgers/one", "--node", "{}:{}".format(*first.address))
    await third.close()
    assert await banks.run("command", [third]) == [None]
    assert await banks.ask(banks.all, "totals") == [BEFORE] * 3


@pytest.mark.slow
async def test_e2_an_operator_accepts_the_new_result(banks: Banks) -> None:
    await banks.kill()
    assert None not in await banks.run("command", banks.all)
    first, *others = (process.data_dir for process in banks.all)
    await banks.command("replay", first, "--accept")
    await banks.command("replay", *others, "--from", 1)
    assert await banks.run("command", banks.all) == [None] * 3
    assert await banks.ask(banks.all, "total") == [REPLAYED["command"]] * 3


@pytest.mark.slow
async def test_e3_a_deployment_under_load_is_reported_and_one_command_repairs_it(banks: Banks) -> None:
    first, second, third = banks.all
    await first.close()
    await second.ask("deposit", amounts=[5000])  # refused here, and applied by the first node's new code
    assert await banks.run("command", [first]) == [None]
    await banks.wait_until_reported("bank.accounts['ann'] differs")
    for process in (second, third):
        await process.close()
        assert await banks.run("command", [process]) == [None]
    assert await banks.ask([second, third], "totals") == [BEFORE, BEFORE]
    await banks.close()
    assert await banks.run("command", banks.all) == [None] * 3
    await banks.differences(exist=True)  # a restart forgets nothing, though no command follows it
    load = third.asking("deposit", amounts=[1] * 100)
    said = await banks.command("repair", "--from", 2, "--json", "--node", "{}:{}".format(*third.address))
    assert json.loads(said) == {"source": 2, "nodes": [1, 3], "groups": 1}
    await load
    assert await banks.ask(banks.all, "totals") == [[110, 110]] * 3
    await banks.differences(exist=False)
    await banks.kill()
    assert await banks.run("command", banks.all) == [None] * 3
    assert await banks.ask(banks.all, "totals") == [[110, 110]] * 3


@pytest.mark.slow
async def test_e4_every_node_passes_over_a_command_that_stops_them_all(banks: Banks) -> None:
    await banks.all[0].ask("deposit", amounts=[POISON])
    await banks.close()
    errors = await banks.run(FORMER, banks.all)
    (index,) = {
        index for error in errors for index in re.findall(r"`aioraft replay DATA_DIR --skip (\d+)`", error or "")
    }
    data_dirs = [process.data_dir for process in banks.all]
    shown = await banks.command("inspect", data_dirs[0])
    assert f"stopped at entry {index} of the main log: apply_batch raised OSError" in shown
    assert command("replay", str(data_dirs[0]), "--skip", str(int(index) + 50)).returncode == ExitStatus.REFUSED
    await banks.command("replay", *data_dirs, "--skip", index)
    (in_group,) = re.findall(r"stopped at entry (\d+) of group ledgers/one: apply raised OSError", shown)
    await banks.command("replay", *data_dirs, "--skip", in_group, "--group", "ledgers/one", "--force")
    assert await banks.run(FORMER, banks.all) == [None] * 3
    await banks.all[1].ask("deposit", amounts=[5])
    assert await banks.ask(banks.all, "totals") == [[15, 15]] * 3
