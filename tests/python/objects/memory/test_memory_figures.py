"""The figures by which commands are admitted: the limits of the system, and the estimated needs of commands."""

from __future__ import annotations

import datetime
import json
import pathlib
import sys
import tracemalloc
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

import aioraft
from aioraft._binding._memory import _process_usage, _system_limits, fit_to_memory
from aioraft._binding._memory._system_limits import Limit, cgroup_limits
from aioraft._core import weigh_json, weigh_msgpack
from aioraft.objects import Dict, List, Map, Objects, Queue, Set, Topic
from aioraft.objects._classes._memory_estimate import SMALL_BYTES, growth_of
from tests.support.heap import kept_bytes

pytestmark = pytest.mark.unit

MIB = 1 << 20
MACHINE_BYTES = 1 << 34


def write(folder: pathlib.Path, files: dict[str, object]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{content}\n")


def test_cgroup_v2_has_the_limits_of_its_ancestors_and_counts_no_page_cache(tmp_path: pathlib.Path) -> None:
    files = {
        "proc/cgroup": "0::/pod/app",
        "proc/mountinfo": f"1 0 0:1 / / rw - ext4 /dev/a rw\n2 1 0:2 / {tmp_path}/cg rw shared:4 - cgroup2 cgroup2 rw",
        "cg/pod/app/memory.max": "max",
        "cg/pod/memory.max": 1000,
        "cg/pod/memory.current": 990,
        "cg/pod/memory.stat": "anon 250\nfile 700\nshmem 50\nactive_file 250\ninactive_file 400\nslab_reclaimable 40",
    }
    write(tmp_path, files)
    assert list(cgroup_limits(f"{tmp_path}/proc", MACHINE_BYTES)) == [Limit(1000, 300)]


@pytest.mark.parametrize(("root", "folder"), [("/", "cg/docker/a"), ("/docker/a", "cg")])
def test_cgroup_v1_is_found_on_a_host_and_in_a_container(tmp_path: pathlib.Path, root: str, folder: str) -> None:
    files = {
        "proc/cgroup": "5:cpu,cpuacct:/other\n4:memory:/docker/a\n0::/",
        "proc/mountinfo": f"2 1 0:2 {root} {tmp_path}/cg rw - cgroup cgroup rw,memory",
        "cg/memory.limit_in_bytes": 9223372036854771712,  # no limit
        f"{folder}/memory.limit_in_bytes": 1000,
        f"{folder}/memory.usage_in_bytes": 900,
        f"{folder}/memory.stat": "active_file 1\ntotal_active_file 200\ntotal_inactive_file 300",
    }
    write(tmp_path, files)
    assert list(cgroup_limits(f"{tmp_path}/proc", MACHINE_BYTES)) == [Limit(1000, 400)]


@pytest.mark.parametrize(("most", "high"), [("max", 800), (1000, 800), (800, 1000), (800, "max")])
def test_cgroup_v2_has_the_lower_of_its_two_limits(tmp_path: pathlib.Path, most: object, high: object) -> None:
    write(tmp_path, {"proc/cgroup": "0::/", "proc/mountinfo": f"2 1 0:2 / {tmp_path}/cg rw - cgroup2 cgroup2 rw"})
    write(tmp_path / "cg", {"memory.max": most, "memory.high": high, "memory.current": 300})
    assert list(cgroup_limits(f"{tmp_path}/proc", MACHINE_BYTES)) == [Limit(800, 300)]


def test_cgroup_v1_has_the_limit_of_a_hidden_ancestor_and_counts_no_kernel_caches(tmp_path: pathlib.Path) -> None:
    files = {
        "proc/cgroup": "4:memory:/ecs/task/app",
        "proc/mountinfo": f"2 1 0:2 /ecs/task/app {tmp_path}/cg rw - cgroup cgroup rw,memory",
        "cg/memory.limit_in_bytes": 9223372036854771712,  # no limit
        "cg/memory.usage_in_bytes": 900,
        "cg/memory.kmem.usage_in_bytes": 500,
        "cg/memory.stat": "hierarchical_memory_limit 1000\ntotal_inactive_file 100",
    }
    write(tmp_path, files)
    assert list(cgroup_limits(f"{tmp_path}/proc", MACHINE_BYTES)) == [Limit(1000, 300)]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces these limits")
@pytest.mark.parametrize(("name", "figures"), [("RLIMIT_DATA", "VmData: VmStk:"), ("RLIMIT_AS", "VmSize:")])
def test_an_rlimit_is_compared_with_what_the_kernel_counts_for_it(
    monkeypatch: pytest.MonkeyPatch, name: str, figures: str
) -> None:
    import resource  # Windows lacks it

    limited = getattr(resource, name)
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (MIB, MIB) if kind == limited else (-1, -1))
    limit = _process_usage._tightest_limit()
    status = pathlib.Path("/proc/self/status").read_text().split()
    assert limit.limit_bytes == MIB
    kib = sum(int(status[status.index(figure) + 1]) for figure in figures.split())
    assert limit.used_bytes == pytest.approx(kib * 1024, abs=4 * MIB)


def test_macos_has_only_the_memory_of_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(_system_limits, "read_kernel_file", None)
    [limit] = _system_limits.limits()
    assert 0 < limit.used_bytes < limit.limit_bytes


def test_the_memory_of_this_process_counts_against_that_of_the_machine() -> None:
    data = b"x" * (64 * MIB)
    machine = _system_limits.limits()[0]
    assert len(data) < machine.used_bytes < machine.limit_bytes < 1 << 46


def test_freed_memory_that_the_process_keeps_is_room_until_it_is_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    gauge = _process_usage.Gauge()
    monkeypatch.setattr(_system_limits, "free_heap_bytes", lambda _: 0)

    def room(state: int, used: int) -> int:
        monkeypatch.setattr(_system_limits, "limits", lambda: [Limit(1000 * MIB, used * MIB)])
        return gauge.read(state * MIB).room_bytes // MIB

    assert room(state=700, used=800) == 0
    assert room(state=650, used=800) == 50
    assert room(state=0, used=800) == 100, "the holes may not fit the next values, so a tenth at most"
    assert room(state=0, used=880) == 20, "a peak"
    assert room(state=0, used=800) == 100
    assert room(state=0, used=100) == 700
    assert room(state=0, used=800) == 0, "now the application has taken it"


@pytest.mark.parametrize(("used_mib", "room_mib"), [(800, 300), (850, 150), (900, 0)])
def test_free_heap_is_room_while_a_tenth_of_the_limit_is_left(
    monkeypatch: pytest.MonkeyPatch, used_mib: int, room_mib: int
) -> None:
    monkeypatch.setattr(_system_limits, "limits", lambda: [Limit(1000 * MIB, used_mib * MIB, counts_addresses=True)])
    monkeypatch.setattr(_system_limits, "free_heap_bytes", lambda _: 700 * MIB)
    assert _process_usage.Gauge().read(0).room_bytes == room_mib * MIB


def test_the_heap_is_checked_at_once_after_a_large_deletion(monkeypatch: pytest.MonkeyPatch) -> None:
    gauge, free_bytes = _process_usage.Gauge(), [0, 600 * MIB]
    monkeypatch.setattr(_system_limits, "limits", lambda: [Limit(1000 * MIB, 800 * MIB, counts_addresses=True)])
    monkeypatch.setattr(_system_limits, "free_heap_bytes", lambda _: free_bytes.pop(0))
    assert [gauge.read(state * MIB).room_bytes // MIB for state in (600, 0)] == [0, 300]


def test_buffers_fit_a_small_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_system_limits, "limits", lambda: [Limit(256 * MIB, 0)])
    fitted = fit_to_memory(aioraft.Config(entry_cache_bytes=MIB))
    assert fitted == aioraft.Config(entry_cache_bytes=MIB, max_unapplied_bytes=8 * MIB, max_inflight_messages=4)


def memory_of(work: Callable[[], object]) -> int:
    """Return the most memory that Python had allocated during `work`."""
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


ITEMS: list[object] = [
    0,
    -6,
    2**40,
    0.5,
    None,
    "a",
    "ab",
    "a" * 99 + "\U0001f600",
    "\u0100" * 50,
    [],
    [[[]]],
    {},
    {"ab": {"c": 1}},
]


@pytest.mark.parametrize("item", ITEMS, ids=lambda item: ascii(item)[:12])
def test_the_weight_is_at_least_the_memory_of_the_decoded_value(item: object) -> None:
    value = [item] * 2000
    packed = msgspec.msgpack.encode(value)
    weight, items, _ = weigh_msgpack(packed)
    assert items == len(value)
    assert weight / 3 <= memory_of(lambda: msgspec.msgpack.decode(packed)) <= weight
    for text in (json.dumps(value).encode(), msgspec.json.encode(value)):
        assert memory_of(lambda: msgspec.json.decode(text)) <= weigh_json(text)  # noqa: B023


def test_weighing_skips_the_content_of_strings_and_finds_the_heaviest_item() -> None:
    assert weigh_json(json.dumps(['\\"[{' * 1000]).encode()) < 7000
    now = datetime.datetime.now(datetime.UTC)
    _, items, heaviest = weigh_msgpack(msgspec.msgpack.encode({1: b"\x80" * 300, 2: now, 3: "b" * 70_000, 4: 1.0}))
    assert items == 4
    assert 70_000 < heaviest < 70_100


@given(st.binary(max_size=40))
def test_any_bytes_can_be_weighed(data: bytes) -> None:
    assert weigh_msgpack(data)[0] >= 0 <= weigh_json(data)


def test_small_arguments_need_no_weighing() -> None:
    assert weigh_msgpack(b"\x81\x80" * (SMALL_BYTES // 2))[0] <= _process_usage.UNCHECKED_BYTES


KEYS = [f"key {number}" for number in range(3000)]
CALLS: dict[str, tuple[type[aioraft.Replicated], str, tuple[Any, ...]]] = {
    "zeros": (List[int], "extend", ([0] * 3000,)),
    "numbers": (Set[int], "update", (list(range(3000)),)),
    "keys": (Dict[int], "update", (dict.fromkeys(KEYS, 0),)),
    "keys that expire": (Dict[int], "update", (dict.fromkeys(KEYS, 0), 60.0)),
    "pairs": (Map[str, int], "update", (dict.fromkeys(KEYS, 0),)),
    "one heavy value": (Queue[Any], "put", ([{}] * 3000,)),
}


@pytest.mark.parametrize("name", CALLS)
def test_a_command_takes_no_more_memory_than_estimated(name: str) -> None:
    kind, command, arguments = CALLS[name]
    machine = Objects({"it": (target := kind())})
    method = machine._methods.newest_first(target, command)[0]
    need = method.growth.need(target, method.signature.encode(arguments, {}))
    entry = aioraft.Entry(1, 1, method.encode(arguments, {}), kind=4)
    estimate_bytes = need.growth_bytes + need.transient_bytes
    rows_bytes = kept_bytes(lambda: machine.apply(entry))
    machine = Objects({"it": kind()})
    # The row of a list takes a seventh of what is estimated for any row.
    assert estimate_bytes / 8 < rows_bytes + memory_of(lambda: machine.apply(entry)) < estimate_bytes


ADD_NOTHING = {
    *("delete", "compare_and_delete", "delete_prefix", "pop", "discard", "remove", "clear"),
    *("renew", "give_back", "set_limits", "cancel", "retry", "_finish_leases", "_refuse_leases"),
    "_add_result_shape",  # one row for each class of results
}


@pytest.mark.parametrize("kind", [Dict, List, Map, Queue, Set, Topic])
def test_every_other_ready_made_command_is_marked(kind: type[aioraft.Replicated]) -> None:
    for command, versions in kind()._schema().commands.items():
        for signature in versions.values():
            is_marked = growth_of(signature.function) != growth_of(print)
            assert is_marked == (command not in ADD_NOTHING), command


def test_a_snapshot_of_large_values_copies_few_at_a_time() -> None:
    machine, value = Objects({"it": Dict[bytes]()}), bytes(MIB // 2)
    for number in range(20):
        machine.apply(aioraft.Entry(1 + number, 1, Dict[bytes].put.encode("it", str(number), value), kind=4))
    chunks: Any = list(machine.snapshot())
    assert max(map(len, chunks)) < 2 * MIB
    Objects({"it": (restored := Dict[bytes]())}).restore(iter(chunks))
    assert list(restored._items.items()) == [(str(number), value) for number in range(20)]
