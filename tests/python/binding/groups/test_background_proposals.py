"""`BackgroundProposals`: a node's own proposals wake its groups a few at a time."""

import asyncio

import pytest

from aioraft._binding._runtime import _background_proposal_limit
from aioraft._binding._runtime._background_proposal_limit import AT_ONCE, BackgroundProposals

pytestmark = [pytest.mark.asyncio, pytest.mark.unit]

Begun = asyncio.Queue[tuple[object, asyncio.Future[None]]]


def add(chores: BackgroundProposals, begun: Begun, name: object) -> None:
    def chore() -> asyncio.Future[None]:
        proposed = asyncio.get_running_loop().create_future()
        begun.put_nowait((name, proposed))
        return proposed

    chores.add(chore)


async def test_a_chore_waits_for_the_end_of_another_and_the_newest_goes_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_background_proposal_limit, "_TURN_MAX_S", 3600)
    chores, begun = BackgroundProposals(), Begun()
    for name in [*range(AT_ONCE), "old", "new"]:
        add(chores, begun, name)
    chores.add(lambda: None)
    pending = [begun.get_nowait()[1] for _ in range(AT_ONCE)]
    for name in ("new", "old"):
        assert begun.empty()
        pending.pop().set_result(None)
        assert (await begun.get())[0] == name


async def test_groups_without_a_majority_do_not_hold_back_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_background_proposal_limit, "_TURN_MAX_S", 0.001)
    chores, begun, names = BackgroundProposals(), Begun(), range(3 * AT_ONCE)
    for name in names:
        add(chores, begun, name)
    assert {(await begun.get())[0] for _ in names} == set(names)
