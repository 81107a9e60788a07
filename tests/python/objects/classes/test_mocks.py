"""What `inspect`, `help` and `unittest.mock` see of the methods of objects."""

import inspect
import pydoc
from unittest import mock

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Dict
from aioraft.objects._replica._object_factory import ObjectFactory


class Oven(aioraft.Replicated):
    @aioraft.command
    def bake(self, timeout: int = 3) -> int:
        return timeout


class BlockingOven(aioraft.sync.Blocking, Oven): ...


def test_methods_are_coroutine_functions_that_show_their_options():
    assert all(map(inspect.iscoroutinefunction, (Dict.put, Dict[str].put, Dict[str]().get, Oven().bake)))
    assert all(word in pydoc.render_doc(Dict[str]().put) for word in ("timeout:", "holding:", "Store a value"))
    assert [*inspect.signature(Dict[str]().get).parameters] == ["key", "stale", "timeout"]
    assert {name: it.default for name, it in inspect.signature(Oven().bake).parameters.items()} == {
        "timeout": 3,
        "holding": None,
    }


@pytest.mark.slow
@pytest.mark.asyncio
async def test_patches_of_objects_and_classes_are_awaited_and_undone(tmp_path):
    sold = Dict[str]()
    async with aioraft.Node.from_env(objects={"sold": sold}, data_dir=tmp_path):
        for target in sold, Dict:
            for autospec in None, True:
                with mock.patch.object(target, "get", autospec=autospec, return_value="ann"):
                    assert await sold.get("A7", timeout=1) == "ann"
                assert await sold.get("A7") is None
        with mock.patch.object(sold, "put", side_effect=TimeoutError), pytest.raises(TimeoutError):
            await aioraft.using(sold, key="1").put("A7", "ann")
        for fake in mock.create_autospec(sold), mock.create_autospec(Dict, instance=True):
            await fake.put("A7", "ann", holding=None)
            with pytest.raises(TypeError):
                await fake.put("A7")


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("autospec", [None, True])
async def test_a_class_that_is_first_used_under_a_patch_keeps_its_method(tmp_path, autospec):
    class Seats(Dict[str]): ...

    async def sell(t):
        await t.on(sold).put("A7", "ann")

    with mock.patch.object(Seats, "put", autospec=autospec):
        node = aioraft.Node.from_env(objects={"sold": (sold := Seats())}, data_dir=tmp_path)
        async with node:
            await node.transact(sell)
    async with node:
        await sold.put("A8", "bob")
        assert await sold.expire("A7", 60)  # only a class without commands of its own has that


def test_a_patch_outlasts_the_restart_of_a_node():
    blueprint = ObjectFactory({"hits": (hits := Counter())})
    with mock.patch.object(hits, "add") as add:
        assert blueprint.reset()["hits"].add is add


def test_state_cannot_take_the_name_of_a_method():
    with pytest.raises(aioraft.ConfigError, match="not declared"):
        Oven().bake = 5


def test_blocking_methods_are_plain_functions(tmp_path):
    with aioraft.sync.Node.from_env(objects={"sold": Dict[str]()}, data_dir=tmp_path) as node:
        sold = node.object(aioraft.sync.Dict[str], "sold")
        assert not any(map(inspect.iscoroutinefunction, (sold.put, sold.get, aioraft.sync.Dict.put, BlockingOven.bake)))
        assert "holding:" in pydoc.render_doc(sold.put)
        with mock.patch.object(sold, "get", autospec=True, return_value="ann"):
            assert sold.get("A7", stale=True) == "ann"
        assert sold.get("A7") is None


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_hook_runs_before_each_command_of_its_object():
    async with aioraft.testing.Cluster(1, objects={"a": Dict[int](), "b": Dict[int]()}) as cluster:
        node, hook = cluster.nodes[0], mock.Mock()
        node.state_machine._aioraft_before_commands(node.objects["a"], hook)
        for name in "aab":
            await node.objects[name].put("key", 1)
        assert hook.call_count == 2
