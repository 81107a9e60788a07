"""A web service whose leader is killed answers every request."""

from __future__ import annotations

import pathlib

import pytest

from benches.availability.web_failover import kill_leaders

pytestmark = pytest.mark.processes


@pytest.mark.slow
@pytest.mark.asyncio
async def test_no_request_fails_when_the_leader_of_a_web_service_is_killed(tmp_path: pathlib.Path) -> None:
    [kill] = await kill_leaders(tmp_path, ["balanced"])
    assert kill.failed == []
