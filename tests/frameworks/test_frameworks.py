"""Django under gunicorn and uWSGI, Celery's beat, and gevent, on `aioraft.sync`: `make test-frameworks`."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import itertools
import json
import os
import pathlib
import signal
import subprocess
import sys
import time
import types
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Never

import pytest
from django.core.cache import CacheHandler
from django.core.exceptions import ImproperlyConfigured

import aioraft.sync
from aioraft.objects import Dict, List
from aioraft.sync._wrapping import WAIT_S
from aioraft.testing import TEST_CONFIG
from tests import python_path
from tests.support.processes import DEADLINE_S, FAULT, reserved_addresses

HERE = pathlib.Path(__file__).parent
EXAMPLES = HERE.parents[1] / "examples"
LONG_DEADLINE_S = 4 * DEADLINE_S
"""A long deadline, because several interpreters load a framework at the same time."""
BEAT = ("celery", "--app", "beating", "beat", "--scheduler", "celery_beat.ElectedScheduler", "--pidfile=")

pytestmark = pytest.mark.timeout(4 * LONG_DEADLINE_S)


@pytest.fixture
def node() -> Iterator[aioraft.sync.Node[Never]]:
    objects = {"django": Dict[bytes](max_bytes=4 << 20, maxsize=1000), "beats": List[int]()}
    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node(id=1, members=members, data_dir=None, objects=objects, config=TEST_CONFIG) as node,
    ):
        node.ready()
        yield node


@contextlib.contextmanager
def running(folder: pathlib.Path, node: Any, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run `python -m COMMAND` during the `with` block, then check that it exits cleanly."""
    environment = {"NODES": node.address, "PYTHONPATH": python_path(HERE, EXAMPLES)}
    log = folder / f"{len(list(folder.iterdir()))}.log"
    with log.open("wb") as log_file:
        process = subprocess.Popen(
            [sys.executable, "-m", *command], cwd=folder, env=os.environ | environment, stdout=log_file, stderr=log_file
        )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGTERM)
        status = process.wait(DEADLINE_S)
        text = log.read_text()
        sys.stdout.write(text)
    assert status in (0, -signal.SIGKILL)
    assert not FAULT.search(text)


def wait_until(condition: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + LONG_DEADLINE_S
    while not condition():
        assert time.monotonic() < end, what
        time.sleep(0.02)


def test_django_under_gunicorn_with_preload(tmp_path: pathlib.Path, node: aioraft.sync.Node[Never]) -> None:
    with reserved_addresses(1) as free:
        address = free[1]
        serve = ("gunicorn", "django_site:application", "--preload", "--workers", "4", "--threads", "2")
        with running(tmp_path, node, *serve, "--bind", address), ThreadPoolExecutor(8) as threads:

            def count(_: int) -> dict[str, int]:
                with urllib.request.urlopen(f"http://{address}/count", timeout=DEADLINE_S) as response:
                    found: dict[str, int] = json.load(response)
                    return found

            def is_up() -> bool:
                with contextlib.suppress(urllib.error.URLError):
                    return bool(count(0))
                return False

            wait_until(is_up, "it serves")
            found = list(threads.map(count, range(100)))
            assert sorted(one["added"] for one in found) == list(range(2, 102))
            assert len({one["worker"] for one in found}) > 1
            cached = node.object(Dict[bytes], "django").items()
            assert cached[":1:under a lock"] == cached[":1:added"]


def test_the_cache_evicts_and_takes_many_keys(node: aioraft.sync.Node[Never], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)
    cache = importlib.import_module("django_cache").ClusterCache(node.address, {})
    assert cache.set_many({"a": 1, "b": None}) == []
    assert cache.get_many("abc") == {"a": 1, "b": None}
    cache.set_many(dict.fromkeys("cdefghijk", bytes(500_000)))
    assert [key for key in "abcdk" if cache.has_key(key)] == ["d", "k"]


def configured_caches(address: str, monkeypatch: pytest.MonkeyPatch, **aliases: dict[str, Any]) -> Any:
    """Return Django's `caches` for these aliases. Real settings can be configured only once in a process."""
    monkeypatch.syspath_prepend(EXAMPLES)
    common = {"BACKEND": "django_cache.ClusterCache", "LOCATION": address}
    caches = CacheHandler({alias: common | options for alias, options in aliases.items()})
    monkeypatch.setattr("django_cache.caches", caches)
    return caches


@pytest.mark.parametrize(
    ("pages", "sessions"),
    [
        ({}, {"KEY_PREFIX": "sessions"}),
        ({"KEY_PREFIX": "pages"}, {}),
        ({"KEY_PREFIX": "shop"}, {"KEY_PREFIX": "shop:sessions"}),
        ({"KEY_PREFIX": "pages", "KEY_FUNCTION": lambda key, prefix, version: f"{key}/{version}/{prefix}"}, {}),
    ],
)
def test_clear_leaves_the_keys_of_other_aliases(
    node: aioraft.sync.Node[Never], monkeypatch: pytest.MonkeyPatch, pages: dict[str, Any], sessions: dict[str, Any]
) -> None:
    caches = configured_caches(node.address, monkeypatch, default=pages, sessions=sessions)
    caches["sessions"].set("ada", "logged in")
    caches["default"].set("home", "a page")
    caches["default"].set("home", "a newer page", version=2)
    caches["default"].clear()
    assert caches["sessions"].get("ada") == "logged in"
    assert node.object(Dict[bytes], "django").size() == 1


def test_clear_is_refused_if_another_alias_has_the_same_prefix(
    node: aioraft.sync.Node[Never], monkeypatch: pytest.MonkeyPatch
) -> None:
    caches = configured_caches(node.address, monkeypatch, default={}, sessions={})
    caches["sessions"].set("ada", "logged in")
    with pytest.raises(ImproperlyConfigured, match="KEY_PREFIX"):
        caches["default"].clear()
    assert caches["sessions"].get("ada") == "logged in"


def test_the_cache_has_a_timeout_and_fails_at_once_in_an_outage(
    node: aioraft.sync.Node[Never], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)
    cache = importlib.import_module("django_cache").ClusterCache(node.address, {"OPTIONS": {"timeout": 0.5}})
    cache.set("key", 1)
    node.close()

    def fails_without_a_call() -> bool:
        with pytest.raises(TimeoutError) as failure:
            cache.get("key")
        return "the call was not made" in str(failure.value)

    assert not fails_without_a_call()
    wait_until(fails_without_a_call, "the cluster counts as down")


def test_what_django_expects_of_a_cache(node: aioraft.sync.Node[Never], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)
    cache = importlib.import_module("django_cache").ClusterCache(node.address, {"TIMEOUT": 1})
    assert cache.get_or_set("none", "value", 0) == "value"
    assert cache.add("over", 1, 0)
    assert cache.get("over") is None
    cache.set("spam", 1)
    assert cache.touch("spam", 60)
    assert cache.touch("spam", 0)
    assert not cache.touch("spam", -1)
    for value in (True, -5, 2**70, "7"):
        cache.set("value", value, 60)
        assert repr(cache.get("value")) == repr(value)
    for key in ("value", "missing"):
        with pytest.raises(ValueError, match=key):
            cache.incr(key)


def test_the_cache_expires_while_the_cluster_is_down(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)

    def new_node() -> aioraft.sync.Node[Never]:
        objects = {"django": Dict[bytes]()}
        return aioraft.sync.Node(id=1, members=members, data_dir=tmp_path, objects=objects, config=TEST_CONFIG)

    with reserved_addresses(1) as members:
        with new_node() as node:
            cache = importlib.import_module("django_cache").ClusterCache(node.address, {"TIMEOUT": 2})
            cache.set("endless", 1, 1e300)
            cache.set("touch", 1, None)
            cache.touch("touch")
            cache.set("set", 1)
            cache.set_many({"set_many": 1})
            cache.add("add", 1)
            end = time.time() + 2
        time.sleep(max(0, end - time.time()))
        with new_node() as node:
            node.ready()
            assert node.object(Dict[bytes], "django").keys() == [":1:endless"]


def test_counters_lose_no_addition_and_keep_their_expiry(node: aioraft.sync.Node[Never]) -> None:
    cache = importlib.import_module("django_cache").ClusterCache(node.address, {"TIMEOUT": None})

    async def count() -> list[int]:
        return list(await asyncio.gather(*(cache.aincr("hits") for _ in range(20))))

    cache.set("hits", 0)
    assert sorted(asyncio.run(count())) == list(range(1, 21))
    assert asyncio.run(cache.adecr("hits", 5)) == 15
    assert cache.add("tries", 0, 2)
    assert cache.incr("tries") == 1
    wait_until(lambda: cache.get("tries") is None, "a number that was added to still expires")


def test_django_under_uwsgi_which_forks_without_handlers(node: aioraft.sync.Node[Never]) -> None:
    with reserved_addresses(1) as free:
        options = ("--master", "--processes", "2", "--enable-threads", "--die-on-term", "--home", sys.prefix)
        program = pathlib.Path(sys.executable).with_name("uwsgi")
        command = [str(program), "--http-socket", free[1], "--module", "django_site", *options]
        variables = os.environ | {"NODES": node.address, "PYTHONPATH": python_path(HERE, EXAMPLES)}
        with subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL) as server:
            added: list[int] = []

            def count() -> bool:
                with (
                    contextlib.suppress(urllib.error.URLError),
                    urllib.request.urlopen(f"http://{free[1]}/count", timeout=DEADLINE_S) as response,
                ):
                    added.append(json.load(response)["added"])
                return len(added) == 10

            try:
                wait_until(count, "it serves")
            finally:
                server.terminate()
    assert added == list(range(1, 11))


@pytest.mark.parametrize("steps", ["patch(); client = connect()", "client = connect(); patch(); client.read_barrier()"])
def test_the_patches_of_gevent_are_refused(steps: str) -> None:
    program = f"""
import aioraft.sync
from gevent.monkey import patch_all as patch
connect = lambda: aioraft.sync.connect("127.0.0.1:1")
try:
    {steps}
except aioraft.ConfigError as error:
    print(error)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=DEADLINE_S)
    assert "gevent" in done.stdout, done.stderr


def test_an_interval_of_celery_keeps_counting_across_deployments(
    tmp_path: pathlib.Path, node: aioraft.sync.Node[Never], monkeypatch: pytest.MonkeyPatch
) -> None:
    interval_s, beats, seen_at = 15, node.object(List[int], "beats"), list[float]()
    monkeypatch.setenv("INTERVAL_S", str(interval_s))

    def note_beats() -> bool:
        seen_at.extend([time.monotonic()] * (beats.size() - len(seen_at)))
        return time.monotonic() > elected_at + 1

    began = time.monotonic()
    while len(seen_at) < 2:
        assert time.monotonic() < began + LONG_DEADLINE_S, "the task is sent twice"
        with running(tmp_path, node, *BEAT):
            wait_until(lambda: any(it.kind == "election" for it in node.locks()), "it is elected")
            elected_at = time.monotonic()
            wait_until(note_beats, "it runs for a second")
    assert seen_at[1] - began >= interval_s


def test_celery_waits_for_a_cluster_that_is_away(tmp_path: pathlib.Path) -> None:
    with reserved_addresses(1) as members:
        objects = {"beats": List[int]()}
        node = aioraft.sync.Node(id=1, members=members, data_dir=None, objects=objects, config=TEST_CONFIG)
        with running(tmp_path, types.SimpleNamespace(address=members[1]), *BEAT) as beat:
            wait_until(lambda: "still trying" in (tmp_path / "0.log").read_text(), "it tries to connect")
            with pytest.raises(subprocess.TimeoutExpired):
                beat.wait(WAIT_S + 2)
            with node:
                wait_until(lambda: node.object(List[int], "beats").size() > 0, "it beats")
                beat.terminate()
                beat.wait(DEADLINE_S)


@pytest.mark.parametrize("schedule", ["interval", "calendar"])
def test_celery_beats_in_one_of_three_processes(
    tmp_path: pathlib.Path, node: aioraft.sync.Node[Never], monkeypatch: pytest.MonkeyPatch, schedule: str
) -> None:
    monkeypatch.setenv("SCHEDULE", schedule)
    beats = node.object(List[int], "beats")

    def beat_pids() -> list[int]:
        """Return the ids of the processes that have run the beat, in order."""
        return [process for process, _ in itertools.groupby(beats.items())]

    with contextlib.ExitStack() as stack:
        processes = {one.pid: one for one in (stack.enter_context(running(tmp_path, node, *BEAT)) for _ in range(3))}
        for turn, end in enumerate((signal.SIGKILL, signal.SIGTERM), start=1):
            wait_until(lambda turn=turn: len(beat_pids()) == turn, "another one beats")
            before = beats.size()
            wait_until(lambda before=before: beats.size() > before + 5, "it goes on")
            assert len(beat_pids()) == turn, "one at a time"
            leader = processes[beat_pids()[-1]]
            leader.send_signal(end)
            assert leader.wait(DEADLINE_S) in (0, -signal.SIGKILL)
        wait_until(lambda: len(beat_pids()) == 3, "the last one beats")
        assert sorted(beat_pids()) == sorted(processes)
