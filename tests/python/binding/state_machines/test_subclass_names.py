"""A class may use the name of a later hook for its own purpose, and a node takes an instance, a class or a factory."""

import abc
import functools

import pytest

import aioraft
import aioraft.sync
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Cluster, Simulation
from tests.support.warehouses import Stock

NAMES = ["is_fault", "open_folder", "close_folder", "scheduled_command", "comparable_state"]


@pytest.mark.parametrize("name", NAMES)
def test_the_base_class_does_not_shadow_a_mixin(name):
    def with_mixin(attribute, *bases):
        return type("Machine", (Stock, type("Rules", bases, {name: attribute})), {})

    for method in lambda self, n: n + 1, classmethod(lambda cls, n: n + 1), staticmethod(lambda n: n + 1):
        assert getattr(with_mixin(method)(), name)(1) == 2
        child = type("Child", (with_mixin(method),), {name: None})
        assert getattr(super(child, child()), name)(1) == 2
    assert getattr(with_mixin(None)(), name) is None

    machine = with_mixin(property(lambda self: self.count, lambda self, n: setattr(self, "count", 2 * n)))()
    setattr(machine, name, 3)
    assert getattr(machine, name) == 6

    implemented_by_the_default = with_mixin(abc.abstractmethod(lambda self: None), abc.ABC)()
    assert getattr(implemented_by_the_default, name).__func__ is getattr(aioraft.StateMachine, name)


def never_called(*_):
    raise SystemError("this method belongs to the application")


Rules = type("Rules", (), dict.fromkeys(NAMES, never_called))


class WithMixin(Stock, Rules):
    pass


class WithAsyncMethods(Stock):
    async def scheduled_command(self):
        never_called()

    comparable_state = scheduled_command


class WithParameters(Stock):
    def scheduled_command(self, name):
        never_called()

    comparable_state = scheduled_command


class WithProperties(Stock):
    scheduled_command = property(never_called)
    comparable_state = property(id)


class Fluent(Stock):
    def __call__(self, factor):
        never_called()

    def restore(self, data):
        super().restore(data)
        return self


CLASSES = [WithMixin, WithAsyncMethods, WithParameters, WithProperties, Fluent]


@pytest.mark.virtual
@pytest.mark.asyncio
@pytest.mark.parametrize("objects", [None, {}])
@pytest.mark.parametrize("kind", CLASSES)
async def test_a_node_calls_nothing_that_only_has_the_name_of_a_hook(kind, objects, tmp_path, caplog):
    async with Cluster(2, kind, objects=objects, data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(b"1")
        await cluster.nodes[0].snapshot()
        assert await (await cluster.restart(1)).propose(b"1") == 2
        await cluster.wait_agreement()
    assert [record for record in caplog.records if record.exc_info] == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", CLASSES)
def test_a_simulation_compares_such_a_class_by_its_snapshots(kind):
    class Forgetful(kind):
        def restore(self, data):
            pass

    Simulation(1, 3, kind, command=[b"1"]).run(seconds=5)
    with pytest.raises(AssertionError, match="restore"):
        Simulation(1, 3, Forgetful, command=[b"1"]).run(seconds=5)


@pytest.mark.asyncio
async def test_a_database_keeps_its_own_judgement_of_faults():
    class Notes(SQLiteStateMachine, Rules):
        schema = {1: "CREATE TABLE note (text)"}  # noqa: RUF012

        def apply(self, entry):
            return int(entry.data)

    async with Cluster(1, Notes) as cluster:
        rejected, accepted = await cluster.nodes[0].propose_many([b"no", b"1"], return_exceptions=True)
        assert (type(rejected.__cause__), accepted) == (ValueError, 1)


def make_node(state_machine, data_dir=None, **more):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=state_machine, **more)


def test_a_scheduled_command_that_cannot_be_called_is_logged_once(caplog):
    class Mistaken(WithAsyncMethods):
        pass

    for kind in Mistaken, Mistaken, WithProperties, WithMixin:
        make_node(kind)
    (warning,) = caplog.messages
    assert "Mistaken.scheduled_command" in warning


@pytest.mark.asyncio
async def test_a_function_with_wrong_parameters_from_restore_still_stops_the_node(tmp_path):
    class Mistaken(Stock):
        def restore(self, data):
            return super().restore

    async with make_node(Mistaken, tmp_path) as node:
        await node.propose(b"1")
        await node.snapshot()
    with pytest.raises(aioraft.FatalError, match="restore"):
        await make_node(Mistaken, tmp_path).start()


@pytest.mark.virtual
@pytest.mark.asyncio
@pytest.mark.parametrize("objects", [None, {}])
async def test_a_node_takes_a_class_or_a_factory(objects):
    for given in Stock, lambda: Stock(), functools.partial(Stock), Fluent():
        async with make_node(given, objects=objects) as node:
            assert await node.propose(b"5") == node.state_machine.count == 5
    for wrong in lambda: None, lambda: Stock, lambda name: Stock(), WithAsyncMethods().scheduled_command, 5:
        with pytest.raises(aioraft.ConfigError, match="state_machine"):
            make_node(wrong, objects=objects)


@pytest.mark.parametrize("base", [aioraft.Client, aioraft.sync.Client])
def test_a_client_does_not_shadow_the_getattr_of_a_mixin(base):
    class Shortcuts:
        def __getattr__(self, name):
            if name in ("lead", "orders"):
                return name.upper()
            raise AttributeError(name)

    client = type("Shop", (base, Shortcuts), {})("127.0.0.1:7400")  # it is never started
    assert (client.lead, client.orders) == ("LEAD", "ORDERS")
