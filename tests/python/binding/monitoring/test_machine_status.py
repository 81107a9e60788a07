"""`Status.machine` and `aioraft status` show what goes wrong in a state machine, without its payloads."""

import asyncio
import json

import pytest

import aioraft
from aioraft._binding._replica import _state_machine_health
from aioraft.objects import Counter
from aioraft.testing import Cluster
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]


class SoldOutError(Exception):
    pass


class Shop(aioraft.StateMachine, raises=SoldOutError):
    due = None

    def apply(self, entry):
        if entry.data == b"refuse":
            raise SoldOutError
        if entry.data == b"secret":
            raise KeyError(entry.data)
        if entry.data.startswith(b"schedule "):
            self.due = entry.data.removeprefix(b"schedule ")

    def scheduled_command(self):
        if self.due == b"raising":
            raise LookupError("secret")
        return (0, self.due) if self.due else None

    def snapshot(self):
        return self.due or b""

    def restore(self, data):
        self.due = data


class Files(Shop, folder=True):
    def open_folder(self, folder):
        self.folder = folder

    def durable_applied(self):
        return None


async def until_all_show(logs, **fields):
    def shows(machine):
        return machine is not None and all(getattr(machine, name) == value for name, value in fields.items())

    await until(lambda: all(shows(log.status().machine) for log in logs), f"{fields}")


@pytest.mark.parametrize("objects", [None, {"hits": Counter()}])
async def test_every_node_counts_the_undeclared_exceptions(objects, monkeypatch):
    monkeypatch.setattr(_state_machine_health, "_RECENT_NS", 10 * 10**9)
    async with Cluster(3, Shop, objects=objects, groups={"shops": Shop}) as cluster, cluster.connect() as client:
        node, everyone = await cluster.leader(), (*cluster.nodes, client)
        _, error = await node.propose_many([b"refuse", b"secret"], return_exceptions=True)
        last = f"KeyError at entry {error.index}"
        await until_all_show(everyone, undeclared_exceptions=1, last_exception=last, has_recent_exception=True)

        with pytest.raises(aioraft.ApplyError) as raised:
            await (await cluster.groups(1, "shops").open("north")).propose(b"secret")
        last = f"KeyError at entry {raised.value.index} of group 'shops/north'"
        await until_all_show(everyone, undeclared_exceptions=2, last_exception=last, has_recent_exception=False)


@pytest.mark.parametrize(
    ("command", "reason"),
    [(b"raising", "LookupError"), (b"secret", "KeyError"), (b"idle", "same command is still due")],
)
async def test_every_node_shows_a_failing_schedule_until_it_works(command, reason):
    def troubles():
        return [node.status().machine.schedule_trouble or "" for node in cluster.nodes]

    async with Cluster(3, Shop) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"schedule " + command)
        await until(lambda: all(reason in trouble for trouble in troubles()), "the report")
        assert "secret" not in "".join(troubles())
        await leader.transfer_leader()
        successor = await cluster.leader()
        await until(lambda: all(f"node {successor.id}" in trouble for trouble in troubles()), "the successor's report")
        await leader.propose(b"schedule ")
        await until_all_show(cluster.nodes, schedule_trouble=None)


async def test_a_node_without_a_state_machine_has_no_such_status():
    async with Cluster(1, objects={"hits": Counter()}) as cluster:
        await asyncio.sleep(2)
        assert cluster.nodes[0].status().machine is None


async def test_the_size_follows_a_folder_with_many_files():
    async with Cluster(1, Files) as cluster:
        node = await cluster.leader()
        tables = node.state_machine.folder / "tables"
        tables.mkdir()
        for number in range(500):
            (tables / f"{number}").write_bytes(b"12")
        await node.propose(b"")
        await until_all_show([node], folder_bytes=1000)
        (tables / "0").unlink()
        await asyncio.sleep(30)  # an idle folder is scanned rarely
        await until_all_show([node], folder_bytes=998)


@pytest.mark.real_time
async def test_the_command_line_shows_the_same(capsys):
    typed = Typed(capsys)
    async with Cluster(1, Files) as cluster:
        node = await cluster.leader()
        (node.state_machine.folder / "data").write_bytes(bytes(3 << 20))
        await node.propose(b"schedule secret")
        await until_all_show([node], folder_bytes=3 << 20, has_recent_exception=True)
        await until(lambda: node.status().machine.schedule_trouble, "the failing schedule")
        shown = await typed("status", "--node", node.address)
        for fact in ("MiB in the state machine's directory", "KeyError at entry", "is failing", "1 is in effect"):
            assert fact in shown
        assert "secret" not in shown
        assert json.loads(await typed("status", "--json", "--node", node.address))["machine"]["folder_bytes"] == 3 << 20
