"""`aioraft bench`: measures a cluster with the user's configuration, on the user's disk.

Each node is a child process, which runs `run_node`. The child gets its settings as JSON in its argument, and exchanges
lines of JSON with the parent. It ends when its standard input is closed, even if the parent is killed.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import dataclasses
import importlib
import itertools
import json
import math
import os
import pathlib
import signal
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Generator, Iterator
from typing import Any, NoReturn, TypeAlias, TypedDict, cast

import aioraft
from aioraft._binding._system import signals

from ._command import CommandError, ExitStatus, Subcommand
from ._output import columns, plural, sections, write_result
from ._parser import count, seconds

_BAR_WIDTH = 40


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--nodes", type=count, default=3, metavar="N", help="number of nodes, one process each (default 3)"
    )
    parser.add_argument("--in-flight", type=count, default=256, metavar="N", help="concurrent proposals (default 256)")
    parser.add_argument("--value-bytes", type=count, default=64, metavar="N", help="bytes per proposal (default 64)")
    parser.add_argument("--seconds", type=seconds, default=10.0, metavar="S", help="how long to measure (default 10)")
    parser.add_argument("--dir", default=".", metavar="DIR", help="a directory on the disk to measure (default: .)")
    parser.add_argument("--config", metavar="MODULE:NAME", help="the Config to use, such as app.settings:CONFIG")
    parser.add_argument("--json", action="store_true", help="print JSON, for scripts")


def _run(arguments: argparse.Namespace) -> ExitStatus:
    report = measure(arguments)
    write_result(arguments, report, *sections(_report_sections(report)), indent=2)
    return ExitStatus.OK


_BENCH = Subcommand(
    name="bench",
    summary="benchmark a cluster with your configuration on your disk",
    description="""\
Starts a temporary cluster on this machine, one process per node, in a new directory under --dir that is removed
afterwards. The leader's process keeps --in-flight proposals pending. A proposal completes once a majority has fsynced
it and it is applied. For comparison, the command first measures how long the disk takes for an append and an fdatasync.

No other node and no data directory is touched. Progress is written to standard error.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_BENCH,)


def _report_sections(report: BenchReport) -> Iterator[tuple[str, list[str]]]:
    load = f"{report['in_flight']} in flight, {report['value_bytes']} bytes each, for {report['seconds']:g} s"
    yield "load", [f"{plural(report['nodes'], 'node')}, {load}"]
    yield (
        "disk",
        [f"append + fdatasync takes {report['fdatasync_ms']['p50']:.2f} ms (median of an otherwise idle disk)"],
    )
    yield "rate", [f"{report['proposals_per_s']:,.0f} proposals a second"]
    yield "latency", [f"{name:<6}{value:10.2f} ms" for name, value in report["latency_ms"].items()]
    yield "", list(_histogram_lines(report["histogram"]))


def _histogram_lines(histogram: list[tuple[float, int]]) -> Iterator[str]:
    max_count = max(count for _, count in histogram)
    rows = [(f"up to {bound:.2f} ms", count, "#" * round(count / max_count * _BAR_WIDTH)) for bound, count in histogram]
    yield from columns(rows)


# The cluster

_MessageQueue: TypeAlias = asyncio.Queue[tuple[int, dict[str, Any] | str]]
"""A queue of (node id, message). A message that is a string is the last error output of a node that has ended."""

_START_TIMEOUT_S = 60.0
_GRACE_S = 60.0
_DISK_TEST_S = 1.0
_LAST_OUTPUT_CHARACTERS = 500


def measure(arguments: argparse.Namespace) -> BenchReport:
    """Start a cluster, put it under load, and stop it. Raises CommandError."""
    load_config(arguments.config)  # here, so that a mistake is reported once and not by every node
    # Ctrl-C raises KeyboardInterrupt, so that the folder and the processes are removed before this process ends.
    previous_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with tempfile.TemporaryDirectory(dir=arguments.dir, prefix=".aioraft-bench-") as folder:
            fdatasync_ms = _fdatasync_ms(pathlib.Path(folder) / "disk", arguments.value_bytes)
            result = asyncio.run(_measure(arguments, pathlib.Path(folder)))
    except OSError as error:
        reason = f"{arguments.dir} cannot be used: {error.strerror or error}"
        raise CommandError(f"{reason}; set --dir to a writable directory", ExitStatus.UNREADABLE) from error
    except KeyboardInterrupt:
        signals.end_as_interrupted()
        raise
    finally:
        signal.signal(signal.SIGINT, previous_handler)
    return {
        "nodes": arguments.nodes,
        "in_flight": arguments.in_flight,
        "value_bytes": arguments.value_bytes,
        "seconds": arguments.seconds,
        "proposals_per_s": result["proposals"] / arguments.seconds,
        "proposals": result["proposals"],
        "latency_ms": result["latency_ms"],
        "histogram": [(bound, count) for bound, count in result["histogram"]],
        "fdatasync_ms": fdatasync_ms,
    }


def _sync(file: int) -> None:
    """Make the data of an open file durable, as the log does."""
    if sys.platform == "darwin":
        import fcntl

        fcntl.fcntl(file, fcntl.F_FULLFSYNC)
    else:
        getattr(os, "fdatasync", os.fsync)(file)  # not every build of Python has it


def _fdatasync_ms(path: pathlib.Path, value_bytes: int) -> dict[str, float]:
    latencies = Latencies()
    value = os.urandom(value_bytes)
    file = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    try:
        end = time.perf_counter() + _DISK_TEST_S
        while (start := time.perf_counter()) < end:
            os.write(file, value)
            _sync(file)
            latencies.add(time.perf_counter() - start)
    finally:
        os.close(file)
    return latencies.percentiles_ms(50, 99)


async def _measure(arguments: argparse.Namespace, folder: pathlib.Path) -> dict[str, Any]:
    messages: _MessageQueue = asyncio.Queue()
    async with contextlib.AsyncExitStack() as stack:
        members = stack.enter_context(_reserved_addresses(arguments.nodes))
        nodes = {number: _NodeProcess(number, members, folder, arguments.config, messages) for number in members}
        for node in nodes.values():
            await stack.enter_async_context(node)
        async with _deadline(_START_TIMEOUT_S, "the nodes did not agree on a leader"):
            leader = nodes[await _wait_for_leader(len(nodes), messages)]
        leader.send(in_flight=arguments.in_flight, value_bytes=arguments.value_bytes, seconds=arguments.seconds)
        async with _deadline(arguments.seconds + _GRACE_S, "the benchmark did not finish"):
            result = await _wait_for_result(messages)
    if not result["proposals"]:
        raise CommandError("no proposal completed during the measurement: raise --seconds", ExitStatus.TIMED_OUT)
    return result


async def _wait_for_leader(node_count: int, messages: _MessageQueue) -> int:
    """Wait until `node_count` nodes report the same leader, and return its id."""
    leader_by_node: dict[int, int | None] = {}
    while len(leader_by_node) < node_count or len(set(leader_by_node.values())) > 1 or None in leader_by_node.values():
        node_id, message = await messages.get()
        leader_by_node[node_id] = _check_message(node_id, message)["leader"]
    return next(leader for leader in leader_by_node.values() if leader is not None)


async def _wait_for_result(messages: _MessageQueue) -> dict[str, Any]:
    """Wait for the result of the load. Meanwhile, report its progress on standard error."""
    answered_before = 0
    while True:
        node_id, line = await messages.get()
        message = _check_message(node_id, line)
        if "answered" in message:
            sys.stderr.write(f"{message['answered'] - answered_before:,} proposals completed in the last second\n")
            answered_before = message["answered"]
        elif "proposals" in message:
            return message


def _check_message(node_id: int, message: dict[str, Any] | str) -> dict[str, Any]:
    if isinstance(message, str):
        raise CommandError(f"node {node_id} exited: {message}", ExitStatus.REFUSED)
    return message


@contextlib.asynccontextmanager
async def _deadline(seconds: float, what: str) -> AsyncGenerator[None]:
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise CommandError(
            f"{what} within {seconds:g} s: check whether this machine or its disk is overloaded", ExitStatus.TIMED_OUT
        ) from None


class _NodeProcess:
    """The process of a node, and a task that puts the lines of its output into the queue `messages`."""

    def __init__(
        self, node_id: int, members: dict[int, str], folder: pathlib.Path, config: str | None, messages: _MessageQueue
    ) -> None:
        self._node_id = node_id
        self._log = folder / f"{node_id}.log"
        self._settings = {"id": node_id, "members": members, "data_dir": str(folder / str(node_id)), "config": config}
        self._messages = messages
        self._process: asyncio.subprocess.Process
        self._reader_task: asyncio.Task[None]

    async def __aenter__(self) -> _NodeProcess:
        with self._log.open("wb") as log:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-c",
                "from aioraft._cli._bench import run_node; run_node()",
                json.dumps(self._settings),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                start_new_session=True,  # Ctrl-C is for the parent, which then ends the nodes
            )
        self._reader_task = asyncio.create_task(self._read_output())
        return self

    async def __aexit__(self, *_: object) -> None:
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        await self._reader_task

    def send(self, **message: Any) -> None:
        stdin = cast("asyncio.StreamWriter", self._process.stdin)
        stdin.write(json.dumps(message).encode() + b"\n")

    async def _read_output(self) -> None:
        async for line in cast("asyncio.StreamReader", self._process.stdout):
            self._messages.put_nowait((self._node_id, json.loads(line)))
        last_output = self._log.read_text(errors="replace").strip()[-_LAST_OUTPUT_CHARACTERS:]
        self._messages.put_nowait((self._node_id, last_output or "it reported no reason"))


@contextlib.contextmanager
def _reserved_addresses(count: int) -> Generator[dict[int, str]]:
    """Yield an address for each node, with a port that stays reserved until the `with` ends."""
    from aioraft.testing._cluster import reserved_port  # most commands do not need it

    with contextlib.ExitStack() as stack:
        members: dict[int, str] = {}
        for number in range(1, count + 1):
            port = stack.enter_context(reserved_port())
            members[number] = f"127.0.0.1:{port.getsockname()[1]}"
        yield members


# What it prints


class BenchReport(TypedDict):
    nodes: int
    in_flight: int
    value_bytes: int
    seconds: float
    proposals_per_s: float
    proposals: int
    """How many proposals were answered within `seconds`, after a warm-up."""
    latency_ms: dict[str, float]
    """`p50`, `p90`, `p99`, `p99.9` and `max`, to about one per cent."""
    histogram: list[tuple[float, int]]
    """For each upper bound in milliseconds, how many proposals took longer than the bound before, and no longer than
    this one."""
    fdatasync_ms: dict[str, float]
    """How long it took to append `value_bytes` and call fdatasync, before the cluster was started: `p50` and `p99`."""


# One node

_WARM_UP_S = 0.5
_PROGRESS_INTERVAL_S = 1.0
_VALUES_MAX, _VALUES_BYTES_MAX = 256, 8 << 20


class _NoOpStateMachine(aioraft.StateMachine[None]):
    def apply(self, entry: aioraft.Entry) -> None:
        del entry


def run_node() -> NoReturn:
    try:
        asyncio.run(_serve_node(json.loads(sys.argv[1])))
    except aioraft.RaftError as error:
        sys.exit(str(error))
    sys.exit(0)


async def _serve_node(settings: dict[str, Any]) -> None:
    members = {int(number): address for number, address in settings["members"].items()}
    node = aioraft.Node(
        id=settings["id"],
        members=members,
        data_dir=settings["data_dir"],
        state_machine=_NoOpStateMachine(),
        config=load_config(settings["config"]),
    )
    async with node:
        report_task = asyncio.create_task(_report_leader(node))
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):  # on Windows, a loop cannot watch it
            await _run_load(node, **json.loads(line))
        report_task.cancel()


async def _report_leader(node: aioraft.Node[None]) -> None:
    async for leadership in node.leadership():
        _send_to_parent(leader=leadership.leader)


async def _run_load(node: aioraft.Node[None], *, in_flight: int, value_bytes: int, seconds: float) -> None:
    distinct_values = max(1, min(_VALUES_MAX, _VALUES_BYTES_MAX // value_bytes))
    values = itertools.cycle([os.urandom(value_bytes) for _ in range(distinct_values)])
    latencies = Latencies()
    begin = time.perf_counter() + _WARM_UP_S
    end = begin + seconds

    async def client() -> None:
        while (start := time.perf_counter()) < end:
            await node.propose(next(values))
            now = time.perf_counter()
            if begin <= now < end:
                latencies.add(now - start)

    async def progress() -> None:
        while True:
            await asyncio.sleep(_PROGRESS_INTERVAL_S)
            _send_to_parent(answered=len(latencies))

    report_task = asyncio.create_task(progress())
    try:
        await asyncio.gather(*(client() for _ in range(in_flight)))
    finally:
        report_task.cancel()
    percentiles = latencies.percentiles_ms(50, 90, 99, 99.9) if len(latencies) else {}
    _send_to_parent(proposals=len(latencies), latency_ms=percentiles, histogram=latencies.histogram_ms())


def _send_to_parent(**message: Any) -> None:
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


def load_config(name: str | None) -> aioraft.Config:
    """Import the Config `MODULE:NAME`, also from the current directory. Without a name, return the default Config.

    The result has no `tls`, because the user's certificates name other hosts than 127.0.0.1.
    """
    if name is None:
        return aioraft.Config()
    module, _, attribute = name.partition(":")
    sys.path.insert(0, os.getcwd())
    try:
        # Standard output is for the report or, in the process of a node, for messages to the parent.
        with contextlib.redirect_stdout(sys.stderr):
            config = getattr(importlib.import_module(module), attribute)
    except Exception as error:  # the user's module may raise anything
        raise CommandError(
            f"--config {name} cannot be imported ({type(error).__name__}: {error}): expected MODULE:NAME, such as "
            "app.settings:CONFIG, with a module that is importable from the current directory",
            ExitStatus.USAGE,
        ) from error
    if not isinstance(config, aioraft.Config):
        raise CommandError(f"--config {name} is not an aioraft.Config but a {type(config).__name__}", ExitStatus.USAGE)
    return dataclasses.replace(config, tls=None)


# Latencies

_BUCKETS_PER_OCTAVE = 64  # so a bucket is about one per cent wide


class Latencies:
    """A histogram of latencies, in buckets that grow with the latency."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._max_s = 0.0

    def add(self, seconds: float) -> None:
        bucket = math.floor(math.log2(max(seconds, 1e-9)) * _BUCKETS_PER_OCTAVE)
        self._counts[bucket] = self._counts.get(bucket, 0) + 1
        self._max_s = max(self._max_s, seconds)

    def __len__(self) -> int:
        return sum(self._counts.values())

    def percentiles_ms(self, *percents: float) -> dict[str, float]:
        """Return percentiles in milliseconds, under names such as `p99`, and `max`."""
        percentiles = {f"p{percent:g}": self._percentile_s(percent) * 1000 for percent in percents}
        return percentiles | {"max": self._max_s * 1000}

    def _percentile_s(self, percent: float) -> float:
        remaining = len(self) * percent / 100
        for bucket, bucket_count in sorted(self._counts.items()):
            remaining -= bucket_count
            if remaining <= 0:
                return min(2 ** ((bucket + 1) / _BUCKETS_PER_OCTAVE), self._max_s)
        return self._max_s

    def histogram_ms(self) -> list[tuple[float, int]]:
        """Return upper bounds, each twice the one before, and the number of latencies in each range."""
        octaves: dict[int, int] = {}
        for bucket, bucket_count in self._counts.items():
            octave = bucket // _BUCKETS_PER_OCTAVE
            octaves[octave] = octaves.get(octave, 0) + bucket_count
        span = range(min(octaves, default=0), max(octaves, default=-1) + 1)
        return [(2 ** (octave + 1) * 1000.0, octaves.get(octave, 0)) for octave in span]
