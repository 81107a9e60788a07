"""The mended commands of a `List` (rule R2) do the same on the nodes of both releases."""

import pytest

from tests.upgrade.releases import FORMER, THIS
from tests.upgrade.scripted import NODES

pytestmark = pytest.mark.asyncio

BUILD = "list under from_env"


@pytest.mark.parametrize(("founder", "other"), [(FORMER, THIS), (THIS, FORMER)])
async def test_a_pop_works_whichever_release_has_begun_the_mends(run, founder, other):
    await (run.start_mixed(BUILD) if founder == THIS else run.start(NODES, FORMER, BUILD))
    await run(1, "await steps.extend([Order(count=it) for it in range(9)]), await steps.pop(0)")
    for node in NODES:
        await run.start([node], other, BUILD)
        assert await run(node, "await outcome(steps.pop(0))") == node
        assert [await run(it, "(await steps.get(0)).count") for it in NODES] == [node + 1] * 3
