"""The generated pages are current and complete, and `help` explains the same fields."""

from __future__ import annotations

import dataclasses
import pydoc
import re
from typing import Any

import pytest

import aioraft
import reference
from aioraft._binding._cluster._env_names import SECTIONS
from aioraft._binding._cluster._env_settings import parse_environment
from aioraft._field_docs import explain_fields


@pytest.mark.slow
@pytest.mark.parametrize("page", reference.PAGES)
def test_a_generated_page_is_current(page: str) -> None:
    assert (reference.FOLDER / page).read_text(encoding="utf-8") == reference.PAGES[page](), "run `make fix`"


def test_the_listed_variables_are_those_that_a_node_reads() -> None:
    read = parse_environment(dict.fromkeys(re.findall(r"<br>`(\w+)`", reference.settings()), "1"))
    assert {name: set(keys) for name, keys in read.items()} == {name: set(keys) for name, keys in SECTIONS.items()}


@pytest.mark.parametrize("kind", [aioraft.Config, aioraft.TLS, aioraft.Metrics, aioraft.ProposalMetrics])
def test_help_explains_every_field(kind: Any) -> None:
    explained = re.findall(r"- `(\w+)`: \S", pydoc.render_doc(kind))
    assert explained == [field.name for field in dataclasses.fields(kind)]


def test_a_class_without_source_keeps_its_docstring() -> None:
    kind = dataclasses.make_dataclass("Frozen", ["field"], namespace={"__doc__": "Its text."})
    explain_fields([kind])
    assert kind.__doc__ == "Its text."
