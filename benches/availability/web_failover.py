"""Measures what the callers of a web service see when its leader is killed: failed requests, and the longest one.

    python -m benches.availability.web_failover --kills 20

Three processes run on one machine. Each serves HTTP, and runs a node of aioraft with default settings (`web_node.py`).
Writes and linearizable reads arrive at a steady rate, whether or not earlier ones are answered.
Kills alternate between two ways to route the requests:

- `survivors`: the requests go to the two processes that are not killed;
- `balanced`: they go to all three, and to the next one if a connection is refused or breaks, as load balancers do.
  The writes have an `Idempotency-Key`.

At the end, each write that was answered must have taken effect once.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import itertools
import json
import pathlib
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from contextlib import AsyncExitStack

import aiohttp

from benches.harness.child import Child, agreed_leader, program, reserved_addresses
from benches.harness.load import longest_stall_ms, percentile_ms
from benches.harness.report import RESULTS, machine_info, table, write_json

WAYS = ("survivors", "balanced")
BEFORE_S, AFTER_S = 1.0, 2.0
ANSWER_TIMEOUT_S = 60.0


@dataclasses.dataclass(frozen=True)
class Request:
    """A request, as its caller saw it."""

    name: str
    is_write: bool
    sent_s: float
    """Seconds from the kill to the request; negative before the kill."""
    took_s: float
    sent_to: Sequence[int]
    """The processes that were tried."""
    failed: str | None
    """The HTTP status or the error; None if the status was 200."""


@dataclasses.dataclass(frozen=True)
class Kill:
    """One kill of a leader, and the requests before and after it."""

    way: str
    requests: Sequence[Request]
    stood_ms: float
    """The longest stall of an event loop, in a surviving process or in this one."""
    worked_ms: float
    """The longest CPU time that one of these event loops used without a pause."""

    @property
    def failed(self) -> list[Request]:
        return [request for request in self.requests if request.failed]

    @property
    def longest(self) -> Request:
        """The slowest request of those that were not answered before the kill."""
        return max(self.requests, key=lambda request: request.took_s if request.sent_s + request.took_s > 0 else 0)


class Service:
    """Three processes that serve HTTP, and their callers."""

    def __init__(self, stack: AsyncExitStack, folder: pathlib.Path) -> None:
        self._folder = folder
        self._members = stack.enter_context(reserved_addresses(3))
        addresses = stack.enter_context(reserved_addresses(3))
        self._urls = {number: f"http://{address}" for number, address in addresses.items()}
        self._processes: dict[int, Child] = {}
        self._written: list[str] = []
        """The names of the writes that were answered."""
        self._names = map("request-{}".format, itertools.count())
        stack.push_async_callback(self._kill_all)

    async def _start(self, number: int) -> None:
        arguments = (str(number), json.dumps(self._members), json.dumps(self._urls), str(self._folder / str(number)))
        log = self._folder / f"{number}.log"
        process = self._processes[number] = Child(*program("web_node"), *arguments, log=log)
        await process.__aenter__()
        await process.expect("ready")

    async def kill_leader(self, way: str, per_second: float) -> Kill:
        """Start the processes that do not run, and kill the leader while requests arrive."""
        await asyncio.gather(*(self._start(number) for number in self._members if number not in self._processes))
        leader = await agreed_leader(self._processes.values())
        survivors = [number for number in self._processes if number != leader]
        killed_at = time.monotonic() + BEFORE_S
        until = killed_at + AFTER_S
        for number in survivors:
            self._processes[number].send(until=until)
        own_stall = asyncio.create_task(longest_stall_ms(until))
        targets = survivors if way == "survivors" else list(self._members)
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(ANSWER_TIMEOUT_S)) as session:
            calling = asyncio.create_task(self._send_requests(session, targets, per_second, killed_at, until))
            await asyncio.sleep(killed_at - time.monotonic())
            await self._processes.pop(leader).kill()
            requests = await calling
        stalls_ms = [await own_stall, *[await self._processes[number].expect("turn") for number in survivors]]
        stood_ms, worked_ms = map(max, zip(*stalls_ms, strict=True))
        self._written += [request.name for request in requests if request.is_write and not request.failed]
        return Kill(way, requests, stood_ms, worked_ms)

    async def check_effects(self) -> None:
        """Raise SystemExit unless each answered write has taken effect exactly once."""
        url = self._urls[next(iter(self._processes))]
        async with aiohttp.ClientSession() as session, session.get(f"{url}/effects") as answer:
            effects = await answer.json()
        wrong = {name: effects.get(name, 0) for name in self._written if effects.get(name) != 1}
        if wrong:
            raise SystemExit(f"answered writes that have not taken effect once: {wrong}")

    async def _send_requests(
        self, session: aiohttp.ClientSession, targets: Sequence[int], per_second: float, killed_at: float, until: float
    ) -> list[Request]:
        """Send requests until `until`, and return them when all are answered."""
        sending: list[asyncio.Task[Request]] = []
        start = time.monotonic()
        for number in itertools.count():
            due = start + number / per_second
            if due >= until:
                return await asyncio.gather(*sending)
            await asyncio.sleep(due - time.monotonic())
            first = number // 2 % len(targets)
            order = [*targets[first:], *targets[:first]]
            sending.append(asyncio.create_task(self._request(session, order, number % 2 == 0, killed_at)))
        raise AssertionError("unreachable")

    async def _request(
        self, session: aiohttp.ClientSession, order: Sequence[int], is_write: bool, killed_at: float
    ) -> Request:
        name, sent_at, sent_to, failed = next(self._names), time.monotonic(), [], None
        headers = {"Idempotency-Key": name} if len(order) == len(self._members) else {}
        for number in order:
            sent_to.append(number)
            try:
                if is_write:
                    async with session.post(f"{self._urls[number]}/{name}", headers=headers) as answer:
                        text = await answer.text()
                else:
                    async with session.get(self._urls[number]) as answer:
                        text = await answer.text()
                failed = None if answer.status == 200 else f"{answer.status}: {text}"
                break
            except (aiohttp.ClientError, TimeoutError) as error:
                failed = repr(error)
                if isinstance(error, TimeoutError):
                    break
        return Request(name, is_write, sent_at - killed_at, time.monotonic() - sent_at, sent_to, failed)

    async def _kill_all(self) -> None:
        for process in self._processes.values():
            await process.kill()


async def kill_leaders(folder: pathlib.Path, ways: Iterable[str], per_second: float = 200) -> list[Kill]:
    """Kill a leader in each of `ways`, one after the other."""
    async with AsyncExitStack() as stack:
        service = Service(stack, folder)
        kills = []
        for way in ways:
            kills.append(await service.kill_leader(way, per_second))
            print(describe(kills[-1]), file=sys.stderr)
        await service.check_effects()
    return kills


def describe(kill: Kill) -> str:
    longest = kill.longest
    return (
        f"{kill.way}: {len(kill.failed)} of {len(kill.requests)} requests failed; the longest took "
        f"{longest.took_s * 1000:.0f} ms, sent {longest.sent_s * 1000:.0f} ms after the kill to {longest.sent_to}; "
        f"an event loop stood still for {kill.stood_ms:.0f} ms, and worked for {kill.worked_ms:.0f} ms at once"
    )


async def main(options: argparse.Namespace) -> None:
    machine = machine_info()
    with tempfile.TemporaryDirectory(dir=options.dir, prefix=".bench-") as folder:
        ways = list(itertools.islice(itertools.cycle(WAYS), options.kills * len(WAYS)))
        kills = await kill_leaders(pathlib.Path(folder), ways, options.per_second)
    rows = []
    for way in WAYS:
        matching = [kill for kill in kills if kill.way == way]
        longest_s = [kill.longest.took_s for kill in matching]
        failed, sent = sum(len(kill.failed) for kill in matching), sum(len(kill.requests) for kill in matching)
        rows.append((way, len(matching), sent, failed, percentile_ms(longest_s, 0.5), max(longest_s) * 1000))
    titles = ("requests to", "kills", "requests", "failed", "longest of a kill, median ms", "longest ms")
    print(table(titles, rows))
    print(f"written: {write_json('web-failover', {'machine': machine, 'kills': kills}, options.out)}", file=sys.stderr)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--kills", type=int, default=20, help="of each kind")
    parser.add_argument("--per-second", type=float, default=200, help="requests, half of them writes")
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    asyncio.run(main(parser.parse_args()))
