"""A state machine's mistakes fail early, and their messages name the cause and the cure. Its refusals are quiet."""

import asyncio
import contextlib
import json
import logging
import subprocess
import sys
import zlib

import pytest

import aioraft
from aioraft.objects import Counter, Objects
from aioraft.testing import TEST_CONFIG, Cluster, Simulation, SimulationError
from tests.support.deployments import builds
from tests.support.machines import Adder, Kept
from tests.support.processes import DEADLINE_S


def alone(data_dir, machine, **settings):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=machine, **settings)


def in_worker(data_dir, machine):
    return aioraft.Node.from_env(state_machine=type(machine), data_dir=data_dir)


def beside_objects(data_dir, machine):
    return alone(data_dir, machine, objects={"hits": Counter()})


class Forgetful(aioraft.StateMachine):
    """Its snapshot lacks `next_id`, so after a restart a new note overwrites the first one."""

    def __init__(self):
        self.notes, self.next_id = {}, 0

    def apply(self, entry):
        self.notes[str(self.next_id)] = entry.data.decode()
        self.next_id += 1

    def snapshot(self):
        return json.dumps(self.notes).encode()

    def restore(self, data):
        self.notes = json.loads(data)

    def state_digest(self):
        return zlib.crc32(json.dumps(vars(self), sort_keys=True).encode())


class WithAnotherDigest(Forgetful):
    def state_digest(self):
        return len(self.notes)


@pytest.mark.slow
@pytest.mark.parametrize("objects", [None, {"hits": Counter()}])
def test_a_simulation_names_a_snapshot_that_forgets_a_field(objects):
    with pytest.raises(SimulationError, match=r"Forgetful\.next_id is"):
        Simulation(1, 3, Forgetful, objects=objects, command=[b"a", b"b"]).run()


@pytest.mark.asyncio
@pytest.mark.parametrize("make", [alone, in_worker, beside_objects])
async def test_a_restart_in_a_test_names_a_snapshot_that_forgets_a_field(make, tmp_path):
    async with make(tmp_path, Forgetful()) as node:
        await node.propose(b"a")
    for _ in range(2):
        with pytest.raises(aioraft.FatalError, match="omits part of the state"):
            await make(tmp_path, Forgetful()).start()


@pytest.mark.asyncio
async def test_a_group_whose_snapshot_forgets_a_field_does_not_open(tmp_path):
    async with alone(tmp_path, None) as node:
        await (await node.groups("notes", Forgetful).open("ann")).propose(b"a")
    async with alone(tmp_path, None) as node:
        with pytest.raises(aioraft.FatalError, match="omits part of the state"):
            await node.groups("notes", Forgetful).open("ann")


@pytest.mark.asyncio
async def test_another_build_may_have_another_digest(tmp_path):
    async with alone(tmp_path, Forgetful()) as node:
        await node.propose(b"a")
    async with alone(tmp_path, WithAnotherDigest()) as node:
        assert node.state_machine.notes == {"0": "a"}


class Summed(Kept):
    def state_digest(self):
        return self.total


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_repaired_state_is_not_taken_for_an_incomplete_snapshot(tmp_path):
    async with Cluster(3, Summed, data_dir=tmp_path) as cluster:
        one, two, _ = cluster.nodes
        await two.propose(b"1")
        two.state_machine.total = 7
        await cluster.wait_agreement()
        assert await one.snapshot() == await two.snapshot() == await two._core.repair(1, None)
        assert (await cluster.restart(2)).state_machine.total == 1


class Unreadable(Kept):
    def restore(self, data):
        raise KeyError("items")


class UnreadableDurable(Unreadable):
    def durable_applied(self):
        return None


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("make", "kind"),
    [
        (alone, Unreadable),
        (in_worker, Unreadable),
        (beside_objects, Unreadable),
        (alone, UnreadableDurable),
        (alone, Adder),
    ],
)
async def test_the_start_raises_if_restore_does(make, kind, tmp_path):
    async with make(tmp_path, Kept()) as node:
        await node.propose(b"5")
    with pytest.raises(aioraft.FatalError, match="restore raised"):
        await make(tmp_path, kind()).start()


@pytest.mark.asyncio
async def test_a_start_and_the_opening_of_a_group_return_with_the_restored_state(tmp_path):
    async with alone(tmp_path, Kept()) as node:
        await node.propose(b"5")
        await (await node.groups("sums", Kept).open("ann")).propose(b"7")
    async with alone(tmp_path, Kept()) as node:
        assert node.state_machine.total == 5
        assert (await node.groups("sums", Kept).open("ann")).state.total == 7


class Panicking(Adder):
    def apply(self, entry):
        if entry.data == b"panic":
            # PyO3 raises this class for a panic in Rust, and resumes that panic when the exception comes back to it.
            raise next(it for it in BaseException.__subclasses__() if it.__name__ == "PanicException")("a defect")
        return super().apply(entry)


@pytest.mark.asyncio
async def test_a_panic_during_apply_stops_the_node(tmp_path):
    async with asyncio.timeout(DEADLINE_S), alone(tmp_path, Panicking()) as node:
        with pytest.raises(aioraft.ApplyError):
            await node.propose(b"fail")  # PyO3 makes its class at the first exception
        with pytest.raises(aioraft.FatalError, match="a panic"):
            await node.propose(b"panic")
        assert node.status().role == "stopped"


class Refused(Exception):
    pass


class Refusing(Kept, raises=Refused):
    def apply(self, entry):
        if entry.data == b"refuse":
            raise Refused
        return super().apply(entry)


class Inheriting(Refusing, raises=KeyError):
    pass


class Gate(aioraft.Replicated):
    @aioraft.command(raises=Refused)
    def enter(self, is_declared: bool) -> None:
        raise Refused if is_declared else ValueError("told to fail")


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("make", [Refusing, Inheriting, lambda: Objects({"gate": Gate()}, Refusing())])
async def test_nodes_log_only_what_is_not_declared(make, caplog):
    async with Cluster(3, builds(make)) as cluster, cluster.connect() as client:
        node = cluster.nodes[0]
        calls = [home.propose(command) for home in (node, client) for command in (b"refuse", b"fail")]
        calls += [gate.enter(is_declared) for gate in node.objects.values() for is_declared in (True, False)]
        for call in calls:
            with pytest.raises(aioraft.ApplyError):
                await call
        await cluster.wait_agreement()
    logged = [it.exc_info[0] for it in caplog.records if it.name == "aioraft.apply" and it.levelno == logging.ERROR]
    assert logged == [ValueError] * (len(calls) + 1)  # two nodes for every second call, and the client's host


CLIENT = """
import asyncio, sys, aioraft
sys.path.insert(0, sys.argv[2])
from shop_errors import SoldOut

async def main():
    async with aioraft.connect(sys.argv[1]) as client:
        try:
            await client.propose(b"bolt")
        except aioraft.ApplyError as error:
            print(type(error.__cause__) is SoldOut, error.__cause__)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_client_needs_only_the_class_of_a_refusal(tmp_path, monkeypatch):
    (tmp_path / "shop_errors.py").write_text("class SoldOut(Exception):\n    pass\n")
    (tmp_path / "client.py").write_text(CLIENT)
    monkeypatch.syspath_prepend(tmp_path)
    from shop_errors import SoldOut

    class Shop(aioraft.StateMachine, raises=SoldOut):
        def apply(self, entry):
            raise SoldOut(entry.data.decode())

    async with alone(None, Shop()) as node:
        command = [sys.executable, str(tmp_path / "client.py"), node.address, str(tmp_path)]
        assert await asyncio.to_thread(subprocess.check_output, command, text=True, timeout=DEADLINE_S) == "True bolt\n"


@pytest.mark.parametrize("raises", [PermissionError, "Refused", (Refused, int)])
def test_only_exceptions_that_can_be_results_can_be_declared(raises):
    with pytest.raises(aioraft.ConfigError, match="raises="):

        class Wrong(Adder, raises=raises):
            pass


@pytest.mark.asyncio
@pytest.mark.parametrize("error", [PermissionError("not your note"), PermissionError(13, "Permission denied")])
async def test_an_oserror_that_is_meant_as_a_refusal_gets_its_cure(error):
    class Guarded(aioraft.StateMachine):
        def apply(self, entry):
            raise error

    async with alone(None, Guarded()) as node:
        with pytest.raises(aioraft.FatalError) as raised:
            await node.propose(b"")
    assert ("To reject a command" in str(raised.value)) is (error.errno is None)


def test_a_node_from_a_fixture_of_another_loop_names_the_loop_scope():
    async def start():
        await (node := alone(None, Adder(), config=TEST_CONFIG)).start()
        return node

    with contextlib.closing(asyncio.new_event_loop()) as of_fixture:
        node = of_fixture.run_until_complete(start())
        for call in node.propose(b"1"), node.query(b""), node.ready():
            with pytest.raises(aioraft.WrongLoopError, match="loop_scope"):
                asyncio.run(call)
        of_fixture.run_until_complete(node.aclose())


class Rejected(Exception):
    pass


class Picky(aioraft.StateMachine, raises=Rejected):
    def apply(self, entry):
        raise Rejected(7, range(3), "\udcff")


@pytest.mark.asyncio
async def test_a_refusal_with_arguments_that_cannot_be_encoded_keeps_its_class():
    async with Cluster(1, Picky) as cluster, cluster.connect() as client:
        with pytest.raises(aioraft.ApplyError) as raised:
            await client.propose(b"")
    assert (type(raised.value.__cause__), raised.value.__cause__.args) == (Rejected, (7, "range(0, 3)", "'\\udcff'"))
