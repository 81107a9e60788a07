"""The folders of the bridge depend on each other in one direction. Within a crate, the compiler cannot enforce that."""

import re

import pytest

from tests import ROOT

BRIDGE = ROOT / "src/python/bridge"
LAYERS = re.findall(r"^//! \| `(\w+)` \|", (BRIDGE / "mod.rs").read_text(encoding="utf-8"), re.MULTILINE)
"""The folders from the top down, as the table in the bridge's documentation lists them."""


def folders_used_by(path):
    code = re.sub(r"//.*", "", path.read_text(encoding="utf-8"))
    depth = len(path.relative_to(BRIDGE).parts) - (path.name == "mod.rs")
    paths = re.findall(rf"(?:crate::bridge::|(?<!:)(?:super::){{{depth}}})(\w+|\{{[^;]*)", code)
    return {name for found in paths for name in re.findall(r"\w+", found)} & set(LAYERS)


def test_the_table_lists_every_folder():
    assert sorted(LAYERS) == sorted(path.stem for path in BRIDGE.iterdir() if path.name != "mod.rs")


def test_imports_are_found():
    assert {"calls", "convert"} <= folders_used_by(BRIDGE / "node/handle/proposals.rs")
    assert "convert" in folders_used_by(BRIDGE / "state_machine/mod.rs")


@pytest.mark.parametrize("layer", LAYERS)
def test_a_folder_uses_none_above_it(layer):
    above = set(LAYERS[: LAYERS.index(layer)])
    for path in (BRIDGE / layer).rglob("*.rs"):
        assert not folders_used_by(path) & above, path
