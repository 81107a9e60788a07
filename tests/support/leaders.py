"""`STEADY`: a configuration with which the leader does not change, even on a busy machine."""

from __future__ import annotations

import dataclasses
from typing import Any, Final

import aioraft
from aioraft.testing import TEST_CONFIG

STEADY: Final = dataclasses.replace(TEST_CONFIG, election_timeout=20.0)
"""For tests that need one leader throughout. With `TEST_CONFIG`, a short stall of the leader causes an election.

A new cluster still elects its first leader at once, and a leader that closes or crashes is replaced at once. An
election takes 20 seconds or more if the leader is only cut off, or if the whole cluster restarts.
"""


def followers(cluster: Any, leader: aioraft.Node[Any]) -> list[aioraft.Node[Any]]:
    return [node for node in cluster.nodes if node.id != leader.id]
