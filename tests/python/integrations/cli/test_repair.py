"""Rule E3: `aioraft repair` waits for each restore, and stops at the first failure."""

import asyncio
import errno
import json
import threading

import pytest

import aioraft
from aioraft import _cli
from aioraft._binding._replica._checks import _row_scan_schedule
from aioraft._cli._command import ExitStatus
from aioraft._cli._disk import _state_machine_repair
from aioraft.sqlite import _store
from aioraft.testing import Cluster
from tests.support.databases import Statements, overwrite, sql, tamper
from tests.support.deployments import builds
from tests.support.leaders import STEADY
from tests.support.machines import Kept
from tests.support.moments import RETAINING
from tests.support.processes import DEADLINE_S
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]


@pytest.fixture
def repair(capsys):
    def run(cluster, *options, status=ExitStatus.OK):
        return Typed(capsys)("repair", "--from", "1", "--node", cluster.nodes[0].address, *options, status=status)

    return run


class Gated(Kept):
    """Its restore ends when `gate` is set."""

    def __init__(self):
        super().__init__()
        self.restores, self.gate = 0, threading.Event()

    def restore(self, data):
        self.restores += 1
        return lambda: self.gate.wait(DEADLINE_S) and Kept.restore(self, data)


def fill_the_disk(*_):
    raise OSError(errno.ENOSPC, "No space left on device")


async def test_each_node_finishes_its_restore_before_the_next_one_begins(repair, monkeypatch):
    monkeypatch.setattr(_state_machine_repair, "_PROGRESS_INTERVAL_S", 0.01)
    async with Cluster(3, Gated) as cluster:
        _, second, third = (node.state_machine for node in cluster.nodes)
        await cluster.nodes[0].propose(b"1")
        repairing = asyncio.create_task(repair(cluster))
        await until(lambda: second.restores, "the first restore")
        for _ in range(100):
            await cluster.nodes[2].propose(b"1")
        assert (third.restores, repairing.done()) == (0, False)
        second.gate.set()
        third.gate.set()
        said = await repairing
        assert said.index("waiting for node 2") < said.index("node 2 has restored") < said.index("node 3 (2 of 2)")
        assert said.endswith("nodes 2, 3 have the state of node 1 now\n")


async def test_a_timeout_stops_the_repair(repair):
    async with Cluster(3, Gated) as cluster:
        await cluster.nodes[0].propose(b"1")
        assert "deadline" in await repair(cluster, "--timeout", "1", status=ExitStatus.UNKNOWN)
        assert cluster.nodes[2].state_machine.restores == 0
        cluster.nodes[1].state_machine.gate.set()


async def test_a_restart_finishes_a_failed_restore_at_the_index_that_the_database_has(repair, tmp_path, monkeypatch):
    async with Cluster(3, Statements, data_dir=tmp_path, config=STEADY) as cluster:
        await cluster.nodes[0].propose(sql("INSERT INTO shelf (name) VALUES ('right')"))
        await cluster.wait_agreement()
        tamper(tmp_path / "node-2", "UPDATE shelf SET name = 'wrong'")
        with monkeypatch.context() as patch:
            patch.setattr(_store, "replace_content", fill_the_disk)
            assert "after 0 of 2 nodes, at node 2" in await repair(cluster, status=ExitStatus.UNKNOWN)
            assert "lose its quorum" in await repair(cluster, status=ExitStatus.REFUSED)
            with pytest.raises(aioraft.FatalError, match="No space"):
                await cluster.restart(2)
        await cluster.nodes[2].read_barrier()
        node = await cluster.restart(2)
        assert node.state_machine.query(b"SELECT name FROM shelf") == [("right",)]


async def test_a_difference_stays_reported_until_a_repair_succeeds(repair, tmp_path, monkeypatch):
    monkeypatch.setattr(_row_scan_schedule, "_BYSTANDER_DELAY_S", 1)
    monkeypatch.setattr(_row_scan_schedule, "_PASS_INTERVAL_S", 1)
    async with Cluster(3, Statements, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(sql("INSERT INTO shelf (name) VALUES ('right')"))
        await cluster.wait_agreement()
        tamper(tmp_path / "node-3", "DELETE FROM shelf")
        await until(lambda: all(node.status().difference for node in cluster.nodes), "the difference")
        cluster.nodes[2].state_machine.restore = fill_the_disk
        assert "after 1 of 2 nodes" in await repair(cluster, status=ExitStatus.UNKNOWN)
        await cluster.nodes[1].read_barrier()
        assert all("on node 3" in node.status().difference for node in cluster.nodes[:2])
        await (await cluster.restart(3)).ready()
        await until(lambda: cluster.nodes[0].status().voters_connected == 3, "the connection")
        await repair(cluster)
        await until(lambda: not any(node.status().difference for node in cluster.nodes), "equal replicas")


async def test_a_corrupt_database_is_refused_as_the_source_and_repaired_as_a_receiver(repair, tmp_path):
    async with Cluster(2, Statements, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(sql("INSERT INTO shelf (name) VALUES ('a'), ('b'), ('c')"))
        await cluster.nodes[0].aclose()
        overwrite(tmp_path / "node-1", b"\x0d\0\0\0\x03", b"\x77\0\0\0\x03")  # the header of a leaf with three rows
        await (await cluster.restart(1)).ready()
        assert "choose another node" in await repair(cluster, status=ExitStatus.REFUSED)
        await repair(cluster, "--from", "2")
        assert await cluster.nodes[0].query(b"SELECT count(made) FROM shelf") == [(3,)]


async def test_a_failed_restore_in_a_group_stops_the_repair(repair):
    async with Cluster(3, groups={"shops": Gated}) as cluster:
        groups = [await cluster.groups(number, "shops").open("one") for number in (1, 2, 3)]
        await groups[0].propose(b"1")
        groups[1].state.restore = fill_the_disk
        said = await repair(cluster, status=ExitStatus.REFUSED)
        assert "group shops/one on node 2" in said
        assert "has not restored it" in said
        assert groups[2].state.restores == 0


async def test_an_unreachable_node_comes_last_if_the_quorum_is_safe(repair):
    async with Cluster(5, Kept) as cluster:
        await cluster.nodes[0].propose(b"1")
        await cluster.nodes[1].aclose()
        await until(lambda: cluster.nodes[0].status().voters_connected == 4, "the end of the connection")
        assert "after 3 of 4 nodes, at node 2" in await repair(cluster, status=ExitStatus.REFUSED)


async def test_a_source_that_is_unready_because_it_has_diverged_causes_a_warning(capsys):
    async with Cluster(3, builds(type("Broken", (Kept,), {"apply": lambda *_: 1 / 0}), Kept)) as cluster:
        await cluster.nodes[1].propose(b"1")
        await until(lambda: cluster.nodes[0].status().machine.readiness_trouble, "the comparison")
        at = "--node", cluster.nodes[0].address, "--cluster", "aioraft.testing"
        assert await asyncio.to_thread(_cli.main, ["status", *at]) == ExitStatus.PROBLEM_FOUND
        assert "/readyz fails: node 1 has diverged" in capsys.readouterr().out
        assert await asyncio.to_thread(_cli.main, ["repair", "--from", "1", *at]) == ExitStatus.OK
        assert "may be missing acknowledged writes" in capsys.readouterr().err


async def test_a_backup_from_a_node_with_a_divergence_causes_a_warning(capsys, tmp_path):
    async with Cluster(3, builds(type("Broken", (Kept,), {"apply": lambda *_: 1 / 0}), Kept)) as cluster:
        await cluster.nodes[1].propose(b"1")
        await until(lambda: cluster.nodes[0].status().difference, "the comparison")
        at = "--node", cluster.nodes[0].address, "--cluster", "aioraft.testing"
        assert await asyncio.to_thread(_cli.main, ["backup", str(tmp_path / "backup"), *at]) == ExitStatus.OK
        assert "warning: the replicas have diverged" in capsys.readouterr().err
        assert await asyncio.to_thread(_cli.main, ["repair", "--from", "2", *at]) == ExitStatus.OK


async def test_a_repair_names_the_nodes_that_lose_their_retained_log(capsys, tmp_path):
    async with Cluster(3, Kept, data_dir=tmp_path, config=RETAINING) as cluster:
        await cluster.nodes[0].propose(b"1")
        at = "--node", cluster.nodes[0].address, "--cluster", "aioraft.testing"
        assert await asyncio.to_thread(_cli.main, ["repair", "--from", "2", "--json", *at]) == ExitStatus.OK
        output, errors = capsys.readouterr()
        assert json.loads(output)["nodes"] == [1, 3]
        assert "point-in-time recovery on node 1, node 3." in errors
