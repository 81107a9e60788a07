"""`aioraft lock` and `elect`: a command that runs on one machine at a time, and ends with the lock."""

from __future__ import annotations

import asyncio
import json
import os
import pathlib
import signal
import sys
from typing import Any

import pytest

import aioraft
from aioraft._cli._cluster import _locks
from aioraft._cli._command import ExitStatus as Status
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import beside, for_ever
from tests.support.command_line import CLUSTER
from tests.support.lock_command import ONE_THREAD, run, running, under
from tests.support.machines import Adder
from tests.support.typed import Typed

pytestmark = pytest.mark.asyncio


UNTIL_TERM = "trap 'exit 7' TERM; sleep 100 >/dev/null 2>&1 & echo runs; wait"
"""A script that runs until SIGTERM. `sleep` does not inherit our pipes, because it may survive: a shell can lose a
signal for a child that it is just starting.
"""


@pytest.mark.slow
async def test_a_command_runs_under_the_lock_and_its_exit_status_is_returned(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        async with one.lock("backup") as grant:
            pass
        script = 'echo "$AIORAFT_LOCK $AIORAFT_TOKEN"; exit 42'
        status, said, complained = await run(*under(other, "sh", "-c", script, options=("--timeout", "0")))
        assert (status, complained) == (42, "")
        name, token = said.split()
        assert name == "backup"
        assert int(token) > grant.token
        assert (await run(*under(one, "sh", "-c", "kill -KILL $$")))[0] == 128 + signal.SIGKILL
        status, _, complained = await run(*under(one, "/no/such/program"))
        assert (status, complained) == (127, "aioraft: /no/such/program cannot be run: No such file or directory\n")


@pytest.mark.slow
async def test_ctrl_c_shows_no_traceback_while_the_interpreter_ends(raft_cluster: RaftCluster) -> None:
    program = "import atexit, signal; from aioraft._cli import run; atexit.register(signal.raise_signal, 2); run()"
    async with (
        raft_cluster(1, Adder) as cluster,
        running(*under(cluster.nodes[0], "true"), program=("-c", program)) as process,
    ):
        assert await process.communicate() == (b"", b"")
        assert process.returncode == -signal.SIGINT


@pytest.mark.slow
async def test_the_command_does_not_run_if_the_lock_is_taken(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with node.lock("backup"):
            status, said, complained = await run(*under(node, "echo", "ran", options=("--timeout", "0")))
        assert (status, said) == (Status.TIMED_OUT, "")
        assert complained.startswith("aioraft lock: the lock 'backup' was not acquired in 0 s: held by ")


@pytest.mark.slow
async def test_a_signal_ends_the_wait_or_goes_to_the_command(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with node.lock("backup"), running(*under(node, "echo", "ran")) as waiting:
            while node.metrics().clients is None or not (await node.locks())[0].waiting:
                await asyncio.sleep(0.01)
            waiting.terminate()
            assert await waiting.wait() == 128 + signal.SIGTERM
        async with running(*under(node, "sh", "-c", UNTIL_TERM)) as process:
            assert process.stdout is not None
            assert await process.stdout.readline() == b"runs\n"
            process.terminate()
            assert await process.wait() == 7


@pytest.mark.slow
async def test_under_nohup_the_command_outlives_its_terminal(raft_cluster: RaftCluster) -> None:
    nohup = "import runpy, signal; signal.signal(signal.SIGHUP, signal.SIG_IGN); runpy.run_module('aioraft', None, '__main__')"
    async with raft_cluster(1, Adder) as cluster:
        command = under(cluster.nodes[0], "sh", "-c", UNTIL_TERM)
        async with running(*command, program=("-c", nohup)) as process:
            assert process.stdout is not None
            assert await process.stdout.readline() == b"runs\n"
            process.send_signal(signal.SIGHUP)
            await asyncio.sleep(0.1)  # give SIGHUP time to have an effect: it must have none
            process.terminate()
            assert await process.wait() == 7


@pytest.mark.slow
async def test_the_command_and_all_that_it_has_started_end_when_the_lock_is_lost(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        script = "trap '' TERM; sleep 1000 & echo $!; wait; sleep 1000"  # ignores SIGTERM
        async with running(*under(node, "sh", "-c", script, options=("--ttl", "2"))) as process:
            assert process.stdout is not None
            started = int(await process.stdout.readline())
            await cluster.crash(1)
            assert await process.wait() == Status.UNKNOWN
            assert process.stderr is not None
            assert b"lock 'backup' was lost, so the command was terminated" in await process.stderr.read()
            with pytest.raises(ProcessLookupError):
                while True:  # until its new parent has reaped it
                    os.kill(started, 0)
                    await asyncio.sleep(0.01)


WITHOUT_GUARD = "import aioraft._cli._lock_commands._locked_command as m, aioraft; m._stand_guard = lambda *_: m.os._exit(0); aioraft._cli.run()"
"""Runs `aioraft` without its guard, the helper process that ends the locked command if `aioraft` is killed."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "script"),
    [
        pytest.param(
            ("-c", WITHOUT_GUARD),
            "echo $$; exec sleep 1000",
            id="by-linux",
            marks=pytest.mark.skipif(sys.platform != "linux", reason="only Linux signals the end of a parent"),
        ),
        pytest.param(("-m", "aioraft"), "trap '' TERM; sleep 1000 >/dev/null 2>&1 & echo $!; wait", id="by-a-guard"),
    ],
)
async def test_the_command_ends_when_the_lock_holder_is_killed(
    raft_cluster: RaftCluster, program: tuple[str, ...], script: str
) -> None:
    briefly = ("--ttl", "2")
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with running(*under(node, "sh", "-c", script, options=briefly), program=program) as process:
            assert process.stdout is not None
            started = int(await process.stdout.readline())
            process.kill()
            with pytest.raises(ProcessLookupError):
                while True:  # until its new parent has reaped it
                    os.kill(started, 0)
                    await asyncio.sleep(0.01)
        async with running(*under(node, "true"), program=program) as process:
            assert await process.wait() == 0  # the lock is free again


@pytest.mark.slow
async def test_the_lock_of_a_killed_holder_lasts_for_its_ttl(raft_cluster: RaftCluster) -> None:
    """The locked command needs that time to end after its holder is killed."""
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with running(*under(node, "sh", "-c", "echo; exec sleep 1000", options=("--ttl", "60"))) as process:
            assert process.stdout is not None
            await process.stdout.readline()
            process.kill()
        assert (await run(*under(node, "true", options=("--timeout", "0.2"))))[0] == Status.TIMED_OUT


COUNTS_SIGNALS = """
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("runs", flush=True)
while True:
    print(signal.sigwait([signal.SIGTERM]).name, flush=True)
"""


async def test_the_guard_adds_no_second_sigterm_when_the_lock_holder_is_killed() -> None:
    async with running(sys.executable, "-c", COUNTS_SIGNALS, program=("-c", ONE_THREAD)) as process:
        assert process.stdout is not None
        assert await process.stdout.readline() == b"runs\n"
        process.kill()
        # On a busy machine SIGKILL can come before the first line.
        assert await process.stdout.read() in (b"SIGTERM\n", b"")


@pytest.mark.slow
async def test_a_stopped_script_keeps_the_lock_until_its_children_have_ended(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path
) -> None:
    done = tmp_path / "done"
    slow = f"(trap 'sleep 0.5; touch {done}; exit' TERM; echo runs; while :; do sleep 0.05; done) 2>/dev/null"
    ignores_sigterm = "(trap '' TERM; echo runs; exec sleep 100)"
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with running(
            *under(node, "sh", "-c", f"{slow} & {ignores_sigterm} & wait", options=("--ttl", "3"))
        ) as process:
            assert process.stdout is not None
            assert [await process.stdout.readline() for _ in range(2)] == [b"runs\n"] * 2
            process.terminate()
            async with node.lock("backup"):
                assert done.exists()
            await process.communicate()  # until no child has the pipe any more
            assert process.returncode == 128 + signal.SIGTERM


@pytest.mark.slow
async def test_the_nodes_see_the_winner_of_elect(raft_cluster: RaftCluster) -> None:
    async def campaign() -> None:
        async with node.election("backup"):
            await for_ever()

    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with running(*under(node, "sh", "-c", "echo runs; sleep 1000", verb="elect")) as process:
            assert process.stdout is not None
            assert await process.stdout.readline() == b"runs\n"
            first = await node.election("backup").leader()
            assert first.id != node.id
            async with beside(campaign()):
                process.terminate()
                assert await process.wait() == 128 + signal.SIGTERM
                async for leader in node.election("backup").leaders():
                    if leader is not None and leader.id == node.id:
                        break


@pytest.mark.slow
async def test_an_operator_sees_who_holds_a_lock_and_releases_it(raft_cluster: RaftCluster) -> None:
    """If the holder is a node, it loses only the released lock. If it is a client, it loses all its locks."""
    ttl = 2.0

    async def hold(holder: aioraft.Calls[Any], name: str) -> None:
        with pytest.raises(aioraft.LockLostError):
            async with holder.lock(name, ttl=ttl, note="by hand"):
                held.put_nowait(name)
                await for_ever()

    held: asyncio.Queue[str] = asyncio.Queue()
    async with raft_cluster(3, Adder) as cluster, cluster.connect() as client:
        one, other, _ = cluster.nodes
        asked = ("locks", "--node", other.address, *CLUSTER)  # this node redirects to the holder's node
        assert await run(*asked) == (0, "no lock is held\n", "")
        holders: list[tuple[aioraft.Calls[Any], list[str]]] = [(one, ["backup"]), (client, ["backup", "import"])]
        for holder, names in holders:
            holding = [asyncio.create_task(hold(holder, name)) for name in names]
            assert sorted([await held.get() for _ in names]) == names
            while [it.name for it in await other.locks() if (it.held_s or 0.0) >= ttl] != names:
                await asyncio.sleep(0.05)  # until the locks have been held for their ttl
                await other.read_barrier()
            status, said, _ = await run(*asked, "--json")
            locks = json.loads(said)["locks"]
            assert (status, [it["name"] for it in locks], {it["note"] for it in locks}) == (0, names, {"by hand"})
            status, said, complained = await run(*asked, "--release", "backup")
            if holder is client:
                assert (status, "--with-others" in complained) == (Status.REFUSED, True)
                status, said, complained = await run(*asked, "--release", "backup", "--with-others")
            assert (status, complained) == (0, "")
            assert said.startswith("lock 'backup' is released; it was held by ")
            await asyncio.gather(*holding)
        async with one.lock("backup", ttl=1000):
            await other.read_barrier()
            status, _, complained = await run(*asked, "--release", "backup")
            assert (status, "was granted less than its ttl ago" in complained) == (Status.REFUSED, True)
            status, _, complained = await run(*asked, "--release", "backup", "--token", "1")
            assert (status, "no holder has the token 1; give --token" in complained) == (Status.REFUSED, True)
        status, _, complained = await run(*asked, "--release", "import")
        assert (status, complained) == (Status.REFUSED, "aioraft locks: lock 'import': no node or client holds it\n")


@pytest.mark.slow
async def test_an_invalid_node_address_is_a_usage_error() -> None:
    status, _, complained = await run("lock", "ab", "--node", "nowhere", "--", "true")
    assert (status, "nowhere" in complained) == (Status.USAGE, True)


@pytest.mark.slow
async def test_locks_are_found_by_a_part_of_their_names(
    raft_cluster: RaftCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes

        async def names(text: str) -> list[str]:
            said = await Typed(capsys)("locks", text, "--json", "--node", node.address)
            return [it["name"] for it in json.loads(said)["locks"]]

        async with node.lock("eu/orders"), node.lock("us/orders"), node.lock("us/stock"):
            assert [await names("orders"), await names("asia")] == [["eu/orders", "us/orders"], []]
            monkeypatch.setattr(_locks, "HOLDERS_MAX", 2)
            assert await names("us/stock") == ["us/stock"]
