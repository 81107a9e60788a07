"""A state machine gets a folder from its node (rule D6), and the tools for tests restart it from there."""

import asyncio
import json
import weakref

import pytest

import aioraft
from aioraft import _cli
from aioraft._binding._system.unsynced_file_check import shows_unsynced
from aioraft.objects import Counter
from aioraft.testing import TEST_CONFIG, Cluster, Simulation, SimulationError, World
from tests.support.databases import Ledger
from tests.support.processes import reserved_addresses


def lone_node(machine, data_dir):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=machine)


@pytest.mark.asyncio
async def test_one_class_continues_from_its_folder_on_a_node_and_under_from_env(tmp_path):
    async with lone_node(machine := Ledger(), tmp_path / "new/data") as node:
        assert await node.propose(b"5") == 5
    assert machine.folder == tmp_path / "new/data/state-machine"
    assert machine.file.closed
    async with lone_node(Ledger(), tmp_path / "new/data") as node:
        assert await node.propose(b"1") == 6
    for total in 2, 4:
        async with aioraft.Node.from_env(state_machine=Ledger, data_dir=tmp_path / "workers") as worker:
            assert await worker.propose(b"2") == total


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_each_node_of_a_test_has_its_own_folder_which_is_temporary_without_a_data_dir():
    async with Cluster(3, Ledger) as cluster:
        await cluster.nodes[0].propose(b"5")
        await cluster.wait_agreement()
        folders = {node.state_machine.folder for node in cluster.nodes}
        assert [len((it / "ledger").read_text().splitlines()) for it in folders] == [1, 1, 1]
    assert not any(it.exists() for it in folders)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_second_node_on_the_directory_does_not_touch_the_folder(tmp_path):
    async with lone_node(Ledger(), tmp_path):
        with pytest.raises(aioraft.ConfigError, match="in use by another node"):
            await lone_node(second := Ledger(), tmp_path).start()
        assert not vars(second)


@pytest.mark.asyncio
async def test_a_node_that_closes_at_exit_gives_the_folder_up(tmp_path, monkeypatch):
    monkeypatch.setattr(weakref.finalize, "_shutdown", True)  # as after the `atexit` handler of `weakref`
    async with lone_node(Ledger(), tmp_path) as node:
        await node.propose(b"5")
    async with lone_node(Ledger(), tmp_path) as next_node:
        assert await next_node.propose(b"1") == 6
    async with lone_node(in_memory := Ledger(), None):
        assert in_memory.folder.exists()
    assert not in_memory.folder.exists()


@pytest.mark.asyncio
async def test_a_node_that_fails_gives_the_folder_up_without_being_closed(tmp_path):
    class Unreadable(Ledger):
        def open_folder(self, folder):
            raise PermissionError("not yours")

    class Failing(Ledger):
        def apply(self, entry):
            raise OSError("no space")

    with pytest.raises(aioraft.FatalError, match=r"open_folder raised .*not yours"):
        await lone_node(Unreadable(), tmp_path).start()
    await (failed := lone_node(Failing(), tmp_path)).start()
    with pytest.raises(aioraft.FatalError):
        await failed.propose(b"5")
    async with lone_node(Ledger(), tmp_path) as node:
        assert await node.query(b"") == 5
    assert failed.state_machine.file.closed


@pytest.mark.asyncio
async def test_a_restored_directory_has_the_state_of_its_backup(tmp_path):
    async with lone_node(Ledger(), tmp_path / "data") as node:
        await node.propose(b"5")
        assert await asyncio.to_thread(_cli.main, ["backup", str(tmp_path / "backup"), "--node", node.address]) == 0
        await node.propose(b"100")
    assert _cli.main(["restore", str(tmp_path / "backup"), str(tmp_path / "data")]) != 0
    assert _cli.main(["restore", str(tmp_path / "backup"), str(tmp_path / "restored")]) == 0
    for total in 6, 7:
        async with lone_node(Ledger(), tmp_path / "restored") as node:
            assert await node.propose(b"1") == total


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_removed_node_sets_its_folder_aside_and_joins_anew(tmp_path):
    with reserved_addresses(2) as addresses:

        def member(number):
            place = {"listen": addresses[number], "advertise": addresses[number], "data_dir": tmp_path / str(number)}
            cluster = {"seeds": [addresses[1]], "bootstrap_expect": 1, "voters": 1, "config": TEST_CONFIG}
            return aioraft.Node.join(name=f"app-{number}", state_machine=Ledger(), **place, **cluster)

        async with member(1) as first:
            async with member(2) as second:
                await second.propose(b"5")
            await first.remove(second.id)
            await first.propose(b"1")
            async with member(2) as again:
                assert (again.id > second.id, await again.query(b"")) == (True, 6)
    (former,) = (tmp_path / "2").glob("forgotten-*/state-machine/ledger")
    assert len(former.read_text().splitlines()) == 1


@pytest.mark.asyncio
async def test_without_the_keyword_a_method_of_that_name_is_the_classs_own(tmp_path):
    class Mailbox(aioraft.StateMachine[str]):
        def apply(self, entry):
            return self.open_folder(entry.data.decode())

        def open_folder(self, name):
            return name.upper()

        async def close_folder(self, name):
            raise AssertionError

    async with lone_node(Mailbox(), tmp_path) as node:
        assert await node.propose(b"inbox") == "INBOX"
    assert not (tmp_path / "state-machine").exists()


def test_a_folder_needs_a_position_and_is_for_no_group_and_no_objects():
    class Forgetful(Ledger):
        durable_applied, make_durable = aioraft.StateMachine.durable_applied, aioraft.StateMachine.make_durable

    with pytest.raises(aioraft.ConfigError, match="folder=True, so it also needs durable_applied"):
        lone_node(Forgetful(), None)
    with pytest.raises(aioraft.ConfigError, match="persists its own state"):
        aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Ledger(), objects={"a": Counter()})


def simulate(kind, seed=1):
    return Simulation(seed, 3, kind, command=[b"1", b"2"]).run()


class Behind(Ledger):
    def durable_applied(self):
        return tuple(self.rows[-2][:2]) if len(self.rows) > 1 else None


class Ahead(Ledger):
    def durable_applied(self):
        return (self.rows[-1][0] + 1, self.rows[-1][1]) if self.rows else None


class NeverSyncs(Ledger):
    def make_durable(self):
        pass


class NeverWrites(NeverSyncs):
    """Its `close_folder` writes the file, which a kill does not call."""

    def write(self, rows):
        self.rows += rows

    def close_folder(self):
        self.file.truncate(0)
        Ledger.write(self, [*self.rows])
        self.file.close()


class Honest(NeverWrites):
    def durable_applied(self):
        self.file.seek(0)
        lines = self.file.read().splitlines()
        return tuple(json.loads(lines[-1])[:2]) if lines else None


class WritesLateAndBehind(Behind):
    def write(self, rows):
        self.rows += rows

    def make_durable(self):
        self.file.truncate(0)
        self.file.write(b"".join(json.dumps(row).encode() + b"\n" for row in self.rows))
        super().make_durable()


class SyncsItself(NeverSyncs):
    def apply(self, entry):
        total = super().apply(entry)
        Ledger.make_durable(self)
        return total


class WithoutMakeDurable(Ledger):
    make_durable = aioraft.StateMachine.make_durable


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Ledger, SyncsItself, WithoutMakeDurable])
def test_the_simulation_passes_a_sound_state_machine_and_repeats_its_run(kind):
    report = simulate(kind)
    assert report.starts > 3
    assert report.digest == simulate(kind).digest


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    ("kind", "check"),
    [
        (Behind, "a restart continues at durable_applied"),
        (WritesLateAndBehind, "a restart continues at durable_applied"),
        (Ahead, "a restart continues at durable_applied"),
        (NeverWrites, "make_durable makes the state durable"),
        (Honest, "make_durable makes the state durable"),
        (NeverSyncs, "make_durable makes the state durable"),
    ],
)
def test_the_simulation_finds_a_wrong_position_and_a_state_that_is_not_durable(kind, check, tmp_path):
    if kind is NeverSyncs and not shows_unsynced(tmp_path):
        pytest.skip("this system does not say whether a file is synced")
    with pytest.raises(SimulationError) as raised:
        simulate(kind)
    assert raised.value.check == check


@pytest.mark.slow
def test_the_simulation_warns_of_a_database_that_it_cannot_restart():
    class Elsewhere(aioraft.StateMachine[None]):
        def apply(self, entry):
            pass

        def durable_applied(self):
            return None

    with pytest.warns(aioraft.UsageWarning, match=r"checks neither that position nor make_durable\(\)"):
        simulate(Elsewhere)


@pytest.mark.parametrize("kind", [Ledger, NeverWrites])
def test_a_world_takes_the_folder_back_when_the_power_fails(kind):
    async def main(process):
        async with aioraft.Node.from_env(state_machine=kind) as node:
            await node.wait_stopped()

    async def script():
        (machine,) = world.machines
        await machine.call(lambda node: node.propose(b"5"))
        await asyncio.sleep(11)  # the world has had it make its state durable
        await machine.call(lambda node: node.propose(b"1"))
        ledger = await machine.call(lambda node: node.state_machine.folder / "ledger")
        for end, lines in (machine.processes[0].kill, 2), (machine.cut_power, 1):
            end()
            assert kind is not Ledger or len(ledger.read_text().splitlines()) == lines
            machine.start()
            assert await machine.call(lambda node: node.query(b"")) == 6

    world = World(1, processes=1, main=main)
    if kind is Ledger:
        world.play(script)
    else:
        with pytest.raises(SimulationError, match="--from"):
            world.play(script)
