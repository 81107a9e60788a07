"""Each object does what its model does, through every way, and across both kinds of restart."""

import pytest

from declared import KINDS
from every_way import every_way
from sequences import ROUNDS, SEED, Sequence
from thorough import rounds


@pytest.mark.parametrize("seed", range(SEED, SEED + rounds(1, nightly=10)))
@every_way(*KINDS, close_timeout=0)  # so that closing takes no snapshot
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
