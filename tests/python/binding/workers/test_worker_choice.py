"""The rule that chooses the node's process, and what it goes by."""

import sys
import types

import pytest

from aioraft._binding._cluster._workers._host_selection import WorkerProfile, select_hosts
from aioraft._binding._runtime._code_digest import digest_of

pytestmark = pytest.mark.unit

OLD, NEW, SCRIPT = {"code": {"a": "old"}}, {"code": {"a": "new"}}, {"serves": False}


@pytest.mark.parametrize(
    ("processes", "expected"),
    [
        pytest.param([OLD, OLD], [0, 1], id="a recycled worker leaves it where it is"),
        pytest.param([OLD, NEW], [1], id="a release"),
        pytest.param([OLD, NEW, OLD], [0, 2], id="its rollback"),
        pytest.param([OLD, NEW | SCRIPT], [0], id="a script beside a server"),
        pytest.param([OLD | SCRIPT, NEW | SCRIPT], [1], id="only scripts"),
        pytest.param([{"code": {"state machine": ""}}, OLD], [0], id="later objects without the state machine"),
        pytest.param([OLD, {"code": {}}], [0], id="fewer objects"),
        pytest.param([{"code": {"a": "old", "b": ""}}, OLD], [0], id="a library that one worker has imported"),
        pytest.param([OLD, OLD | {"parents": [0]}], [1], id="a reloader"),
        pytest.param([OLD, OLD | {"parents": [0], "loaded_at": 0}], [0, 1], id="a fork"),
        pytest.param([OLD | SCRIPT, NEW | {"has_failed": True}], [0], id="a release that does not start"),
        pytest.param([OLD | {"is_main": True}, OLD | {"pid": 0}], [0], id="two in one process"),
    ],
)
def test_the_rule(processes, expected):
    cards = [
        WorkerProfile(**{"pid": n, "parents": [], "loaded_at": n, "serves": True} | it)
        for n, it in enumerate(processes)
    ]
    assert select_hosts(cards) == [cards[it] for it in expected] == select_hosts(cards[::-1])[::-1]


SOURCE = """
import decimal, functools, pydantic, aioraft
import shop as rates
PRICE, TAX, UNUSED = {"tea": decimal.Decimal(100)}, 19, "unused"
class Order(pydantic.BaseModel):
    name: str
    size: int
@functools.cache
def gross(net, fee=3):
    return net * rates.TAX + fee
class Till(aioraft.Replicated):
    total: int = 7
    @aioraft.command
    def charge(self, order: Order) -> None:
        self.total += sum(gross(PRICE[it]) for it in {"tea", "milk"})
"""


@pytest.mark.parametrize(
    ("old", "new", "differs"),
    [
        *[(old, "5", True) for old in ("100", "19", "3", "7", "milk")],
        ("+=", "-=", True),
        ("size: int", "size: str", True),
        ("unused", "edited", False),
        ("class Order", "# moved\n\nclass Order", False),
    ],
)
def test_a_digest_has_what_a_command_can_reach(old, new, differs, monkeypatch):
    def load(source):
        monkeypatch.setitem(sys.modules, "shop", module := types.ModuleType("shop"))
        exec(source, vars(module))
        return digest_of(module.Till)

    assert (load(SOURCE) != load(SOURCE.replace(old, new))) == differs
