"""Django under gunicorn, and Celery's beat, on `aioraft.sync`: `make test-frameworks`."""

from __future__ import annotations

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
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Never

import pytest

import aioraft.sync
from aioraft.objects import Dict, List
from aioraft.testing import TEST_CONFIG
from processes import DEADLINE_S, FAULT, reserved_addresses

HERE = pathlib.Path(__file__).parent
EXAMPLES = HERE.parents[1] / "examples"
LONG_DEADLINE_S = 4 * DEADLINE_S
"""A long deadline, because several interpreters load a framework at the same time."""

pytestmark = pytest.mark.timeout(4 * LONG_DEADLINE_S)


@pytest.fixture
def node() -> Iterator[aioraft.sync.Node[Never]]:
    objects = {"django": Dict[bytes](), "beats": List[int]()}
    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node(id=1, members=members, data_dir=None, objects=objects, config=TEST_CONFIG) as node,
    ):
        node.ready()
        yield node


@contextlib.contextmanager
def running(folder: pathlib.Path, node: aioraft.sync.Node[Never], *command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run `python -m COMMAND` during the `with` block, then check that it exits cleanly."""
    environment = {"NODES": node.address, "PYTHONPATH": f"{HERE}:{EXAMPLES}"}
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
    assert cache.add("tries", 0, 60)
    assert cache.incr("tries") == 1
    wait_until(lambda: cache.get("tries") is None, "a number that was added to still expires")


def test_celery_beats_in_one_of_three_processes(tmp_path: pathlib.Path, node: aioraft.sync.Node[Never]) -> None:
    beats = node.object(List[int], "beats")

    def beat_pids() -> list[int]:
        """Return the ids of the processes that have run the beat, in order."""
        return [process for process, _ in itertools.groupby(beats.items())]

    beat = ("celery", "--app", "beating", "beat", "--scheduler", "celery_beat.ElectedScheduler", "--pidfile=")
    with contextlib.ExitStack() as stack:
        processes = {one.pid: one for one in (stack.enter_context(running(tmp_path, node, *beat)) for _ in range(3))}
        for turn, end in enumerate((signal.SIGKILL, signal.SIGTERM), start=1):
            wait_until(lambda turn=turn: len(beat_pids()) == turn, "another one beats")  # type: ignore[misc]
            before = beats.size()
            wait_until(lambda before=before: beats.size() > before + 5, "it goes on")  # type: ignore[misc]
            assert len(beat_pids()) == turn, "one at a time"
            leader = processes[beat_pids()[-1]]
            leader.send_signal(end)
            assert leader.wait(DEADLINE_S) in (0, -signal.SIGKILL)
        wait_until(lambda: len(beat_pids()) == 3, "the last one beats")
        assert sorted(beat_pids()) == sorted(processes)
