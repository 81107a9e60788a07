"""Nodes for tests that need no running peers."""

from __future__ import annotations

import dataclasses
from typing import Any

import aioraft
import aioraft.aiohttp
import aioraft.sync
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Adder, Kept

MEMBERS = {1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"}


def node(**changes: Any) -> aioraft.Node[int]:
    arguments: dict[str, Any] = {"id": 1, "members": MEMBERS, "data_dir": None, "state_machine": Adder()}
    return aioraft.Node(**(arguments | changes))


def alone(members: dict[int, str] | None = None) -> aioraft.Node[int]:
    """Return the node of a single-node cluster or, with `members`, a node whose peers do not run."""
    return aioraft.Node(
        id=1,
        members=members or {1: "127.0.0.1:7401"},
        data_dir=None,
        state_machine=Kept(),
        listen="127.0.0.1:0",
        config=TEST_CONFIG,
    )


PATIENT = dataclasses.replace(TEST_CONFIG, close_timeout=30)
ALONE: dict[str, Any] = {"id": 1, "members": {1: "127.0.0.1:0"}, "data_dir": None, "config": PATIENT}
