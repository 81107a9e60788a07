"""Each object does what its model does, through every way, and across both kinds of restart."""

import pytest

import aioraft
from tests.python.contract.declared import KINDS, ORDERS
from tests.python.contract.every_way import every_way
from tests.python.contract.expectations import Yields
from tests.python.contract.sequences import ROUNDS, SEED, Sequence, Step
from tests.support.thorough import rounds


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED, SEED + rounds(1, nightly=10)))
@every_way(*KINDS, nightly=(), close_timeout=0)  # without time to close, a node takes no last snapshot
async def test_objects_follow_their_models(way, seed):
    sequences, chosen = [Sequence(name, seed, way.allows) for name in KINDS], {}

    async def play():
        await way.home.propose(b"1")
        for sequence in sequences:
            await way.check(sequence.round(), chosen)

    async def restart(*, replayed_rounds):
        await way.restart()
        assert await way.home.query(b"applied") == replayed_rounds
        for sequence in sequences:
            await way.check(sequence.views(), chosen)

    await play()
    await restart(replayed_rounds=1)  # from the log
    await play()
    await way.snapshot()
    await restart(replayed_rounds=0)  # from a snapshot
    await play()
    await restart(replayed_rounds=1)  # from both
    await play()
    assert await way.home.query(b"total") == ROUNDS

    other = await way.other()
    for step in (step for sequence in sequences for step in sequence.views()):
        await step.check(way.kinds[step.name].on(other, step.name), chosen)


@pytest.mark.slow
@every_way("stock", nightly=())
async def test_a_scan_has_all_its_pages_or_raises(way):
    items = {f"{number:03}": number for number in range(501)}
    await way.check(
        [Step("stock", "update", {"items": items}, None), Step("stock", "scan", {}, Yields([*items.items()]))], {}
    )

    scan = way.objects["stock"].scan()
    await anext(scan)
    await way.stop()
    with pytest.raises(aioraft.NodeClosedError):
        [item async for item in scan]


@every_way("orders")
async def test_arguments_of_a_wrong_type_change_nothing(way):
    for key, value in (1, ORDERS[0]), ("a", "no order"):
        with pytest.raises(TypeError):
            await way["orders"].put(key, value)
    assert await way["orders"].size() == 0
