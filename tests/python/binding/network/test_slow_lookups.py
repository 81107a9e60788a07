"""The checks of a starting node hear a member whose name takes longer to resolve than the member may take to answer."""

import asyncio
from unittest import mock

import pytest

from aioraft._binding._cluster import _copied_directory_guard, _split_brain_guard
from aioraft._binding._wire._admin import AdminError

pytestmark = [pytest.mark.asyncio, pytest.mark.unit]

ANSWER_TIMEOUT_S = 0.001
LOOKUP_S = 0.02


class SlowClient(mock.Mock):
    async def identify(self, *_):
        await asyncio.sleep(LOOKUP_S)
        return 7

    async def join(self, *_):
        await asyncio.sleep(LOOKUP_S)
        raise AdminError("this node has a cluster", "refused")


async def test_a_restored_node_finds_the_other_cluster():
    with mock.patch.multiple(
        _split_brain_guard, AdminClient=lambda *_, **__: SlowClient(), _TIMEOUT_S=ANSWER_TIMEOUT_S
    ):
        guard = _split_brain_guard.SplitBrainGuard("shop", None, "node-1:7400")
        assert await guard.has_cluster("node-2:7400")


async def test_a_copied_directory_finds_its_running_original():
    with mock.patch.multiple(
        _copied_directory_guard, AdminClient=lambda *_, **__: SlowClient(), _TIMEOUT_S=ANSWER_TIMEOUT_S
    ):
        assert await _copied_directory_guard._identity_at("node-1:7400", "shop", None) == 7
