"""docs/contributing/changing-types.md: its rollout has exactly these entries, and its states are those of the code."""

import itertools
import pathlib
import re

import pytest

from aioraft._binding._wire._entries import OBJECT
from aioraft.objects import Dict, Objects
from aioraft.objects._evolution._registry._object_states import ObjectState
from aioraft.objects._wire import _registry
from aioraft.objects._wire._announcements import decode_announcement
from tests.support.records import record, removed
from tests.support.services import played

PAGE = (pathlib.Path(__file__).parents[3] / "docs/contributing/changing-types.md").read_text()

First, Second = record("Order", count=int, note=(str, "")), removed(record("Order", count=int), "note")


def name_of(entry):
    """Return an entry as the page names it, or None if the page leaves it out."""
    if entry.kind == OBJECT:
        headers = (name for name in ("REGISTER", "OPEN_TYPE_GATE") if entry.data.startswith(getattr(_registry, name)))
        return f"`{next(headers, None) or entry.data.split(b'/')[1].decode()}`"
    if entry.data and (announcement := decode_announcement(entry.data)).digest_report is None:
        return f"announcement of {announcement.node}"
    return None


@pytest.mark.slow
@played(3)
async def test_the_rollout_entry_by_entry(service, monkeypatch):
    await (await service.deploy(Dict[First])).update(dict.fromkeys("ab", First(1, "gift")))
    await service.world.settle()
    applied, apply = {}, Objects._apply_step

    def record_and_apply(objects, entries):
        applied.update({entry.index: name_of(entry) for entry in entries})
        return apply(objects, entries)

    first_index = await service.world.machines[0].call(lambda node: node.read_barrier())
    monkeypatch.setattr(Objects, "_apply_step", record_and_apply)
    await (await service.deploy(Dict[Second], 0)).put("a", Second(2))
    await (await service.deploy(Dict[Second], 1, 2)).put("b", Second(2))
    await service.deploy(Dict[First], 0)
    await service[1].put("a", Second(3))
    assert await (await service.deploy(Dict[First], 1, 2)).items() == {"a": First(3, "gift"), "b": First(2)}
    await service.world.settle()

    names = [name for index, name in sorted(applied.items()) if name and index > first_index]
    rows = re.findall(r"^\| \d+ \| (\w+) \| (\S+) \|", PAGE, re.MULTILINE)
    listed = [f"announcement of {node}" if entry == "announcement" else entry for node, entry in rows]
    assert [name for name, _ in itertools.groupby(names)] == listed


def test_the_states():
    assert re.findall(r"^\| `([A-Z_]+)` \|", PAGE, re.MULTILINE) == [state.name for state in ObjectState]
