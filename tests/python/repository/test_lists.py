"""What is declared in one place, and named again only for type checkers. A name that is forgotten there fails here."""

from __future__ import annotations

import dataclasses
import pathlib
import re

import pytest

import aioraft
import aioraft.objects
import aioraft.sync
from aioraft._cli._cluster._members import NodeStatus
from aioraft._cli._data._object_kinds import KINDS

pytestmark = pytest.mark.unit

COUNTERS = pathlib.Path(__file__).parents[3] / "src/core/app_channel/counters.rs"


def test_the_typed_results_name_every_counter_of_the_status() -> None:
    counters = set(re.findall(r'^ +(\w+) = "\d+",$', COUNTERS.read_text(), re.MULTILINE))
    assert "fsyncs" in counters
    assert counters <= {field.name for field in dataclasses.fields(aioraft.Status)}
    assert counters <= NodeStatus.__annotations__.keys()


def test_the_exports_name_every_ready_made_object() -> None:
    for module in (aioraft.objects, aioraft.sync):
        exported = {name: getattr(module, name) for name in module.__all__}
        classes = {name for name, it in exported.items() if isinstance(it, type) and issubclass(it, aioraft.Replicated)}
        assert classes - {"Replicated"} == KINDS.keys()
