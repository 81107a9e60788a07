"""Rule B1 in three processes of `aioraft serve`, which the kernel limits."""

from __future__ import annotations

import asyncio
import concurrent.futures
import itertools
import json
import pathlib
import resource
import signal
import sys
from collections.abc import Callable, Iterator

import pytest

import aioraft
from aioraft import _cli
from aioraft._cli._server._settings import example
from aioraft.objects import Dict
from tests.support.served import Served, serving

pytestmark = pytest.mark.processes

if sys.platform != "linux":
    pytest.skip("only Linux enforces these limits", allow_module_level=True)

MIB = 1 << 20
SETTINGS = (
    example()
    .replace("[config]\n", "[config]\npropose_timeout = 60\n")
    .replace("[objects]\n", '[objects]\nl = "List"\n')
)


def start(served: list[Served], limits_mib: list[int], kind: int = resource.RLIMIT_DATA) -> None:
    for one, limit_mib in zip(served, limits_mib, strict=True):
        one.start()
        assert one.process is not None
        resource.prlimit(one.process.pid, kind, (limit_mib * MIB, limit_mib * MIB))
    for one in served:
        one.wait_answer()


def extend(one: Served, item: str, count: int) -> int:
    status, _ = one.call("POST", "/objects/l/extend", '{"items":[' + ",".join([item] * count) + "]}")
    return status


def fill(add: Callable[[], int]) -> int:
    """Call `add` until its answer is 507; return how many calls succeeded."""
    statuses: Iterator[int] = iter(add, 507)
    found = list(itertools.islice(statuses, 10_000))
    assert set(found) == {200}
    return len(found)


def check_limit(served: list[Served], limits_mib: list[int], kind: int, item: str, count: int) -> None:
    """Fill the nodes with `count` items at a time. Then they must still snapshot, restart, and take new data."""
    asked, smallest = served[0], served[2]
    more = json.dumps({"items": [json.loads(item)] * count})

    def add() -> int:
        status, answer = asked.call("POST", "/objects/l/extend", more)
        # Not by a further call: a snapshot that ends frees memory, so that one might pass.
        assert status != 507 or "node 3" in answer["error"]
        return status

    size = count * fill(add)
    for takes_snapshot in (False, True):
        if takes_snapshot:
            assert _cli.main(["snapshot", "--node", smallest.address]) == 0
        assert smallest.end(signal.SIGKILL) == -signal.SIGKILL
        start([smallest], limits_mib[2:], kind)
        assert smallest.call("GET", "/objects/l/size") == (200, size)
    assert asked.call("POST", "/objects/l/pop")[0] == 200
    assert asked.call("POST", "/objects/l/clear")[0] == 200
    status, answer = asked.call("POST", "/objects/l/extend", more)
    assert status == 200, answer
    assert [one.call("GET", "/objects/l/size") for one in served] == [(200, count)] * 3


@pytest.mark.slow
def test_no_request_ends_a_node_that_has_a_memory_limit(tmp_path: pathlib.Path) -> None:
    limits_mib = [512, 512, 128]
    with serving(tmp_path, SETTINGS) as served:
        start(served, limits_mib)
        for asked in (served[0], served[2]):
            assert extend(asked, "0", 4_000_000) == 507
            assert extend(asked, "{}", 2_700_000) == 507
        check_limit(served, limits_mib, resource.RLIMIT_DATA, json.dumps("v" * 100_000), 5)


@pytest.mark.nightly
@pytest.mark.parametrize(("name", "limit_mib"), [("RLIMIT_DATA", 256), ("RLIMIT_AS", 1024)])
@pytest.mark.parametrize(
    ("item", "count"),
    [("0", 20_000), (json.dumps("v" * 300), 5000), (json.dumps("v" * MIB), 2)],
    ids=["tiny", "small", "large"],
)
def test_nodes_that_are_filled_to_their_limit_go_on(
    tmp_path: pathlib.Path, name: str, limit_mib: int, item: str, count: int
) -> None:
    limits_mib, kind = [4 * limit_mib, 4 * limit_mib, limit_mib], getattr(resource, name)
    with serving(tmp_path, SETTINGS) as served:
        start(served, limits_mib, kind)
        check_limit(served, limits_mib, kind, item, count)


@pytest.mark.nightly
@pytest.mark.asyncio
@pytest.mark.parametrize(("size_bytes", "calls"), [(4 * MIB, 40), (200_000, 400)])
async def test_a_burst_of_a_client_ends_no_node_that_is_at_its_limit(
    tmp_path: pathlib.Path, size_bytes: int, calls: int
) -> None:
    with serving(tmp_path, SETTINGS) as served:
        start(served, [512] * 3)
        async with aioraft.connect(served[0].address, config=aioraft.Config(propose_timeout=120)) as client:
            keys, value = Dict[str].on(client, "keys"), "v" * size_bytes
            await keys.put("key", value)
            await asyncio.to_thread(fill, lambda: extend(served[0], json.dumps("v" * 1000), 1000))
            results = await asyncio.gather(*(keys.put("key", value) for _ in range(calls)), return_exceptions=True)
            assert {type(result) for result in results} <= {type(None), aioraft.MemoryLimitError}
        assert [one.call("GET", "/keys/key") for one in served] == [(200, value)] * 3


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("item", "count"), [("0", 100_000), (json.dumps("v" * MIB), 7)], ids=["tiny", "large"])
def test_many_requests_at_once_end_no_node(tmp_path: pathlib.Path, item: str, count: int) -> None:
    patient = SETTINGS.replace("propose_timeout = 60", "propose_timeout = 300")  # a request waits for all before it
    with serving(tmp_path, patient) as served, concurrent.futures.ThreadPoolExecutor(120) as threads:
        start(served, [512] * 3)
        for one in served:
            one.answer_timeout_s = 360
        statuses = list(threads.map(lambda one: extend(one, item, count), served * 80))
        assert set(statuses) == {200, 507}
        assert [one.call("GET", "/objects/l/size") for one in served] == [(200, count * statuses.count(200))] * 3
        assert served[0].call("POST", "/objects/l/clear")[0] == 200
        body = json.dumps({"items": [json.loads(item)] * count})
        status, answer = served[0].call("POST", "/objects/l/extend", body)
        assert status == 200, answer
