"""The archive `effects-7`: long seeded logs, and what each of their entries did on a replica of f1f607db.

`python -m tests.formats.effects_archive` writes it, with that release on PYTHONPATH. Three nodes make each log in virtual time, while
their tasks write at random, and their machines restart with builds whose values have other shapes.
"""

import asyncio
import contextlib
import dataclasses
import datetime
import gzip
import itertools
import pathlib
import random
import time
from unittest import mock

import msgspec

import aioraft
from aioraft.objects import Counter, Dict, Objects, Topic
from aioraft.testing import World

ARCHIVE = pathlib.Path(__file__).with_name("effects-7.msgpack.gz")
SEEDS = 1, 2
DIGEST_EVERY = 50
KEYS = [*(f"key/{number}" for number in range(12)), "ключ", "long/" + "x" * 300, "long/" + "x" * 299 + "y"]
MANY_KEYS = [f"many/{number}" for number in range(400)]
"""So many that the history of a `Dict` forgets some."""

LINES = [
    dataclasses.make_dataclass("Line", [("count", int, 0)]),
    dataclasses.make_dataclass("Line", [("count", int, 0), ("note", str, "")]),
]
"""The class of the values in each build."""


class Bank(Dict[int]):
    """A class with a command of its own stays outside of the registry, so its replicas decode the values."""

    @aioraft.command
    def double(self, key: str) -> None:
        self._items[key] = 2 * self._items.get(key, 1)


def objects(build):
    return {
        "lines": Dict[LINES[build]](),
        "accounts": Dict[int](),
        "cache": Dict[int](maxsize=8),
        "bank": Bank(),
        "events": Topic[LINES[build]](keep=20, max_age=5),
        "hits": Counter(),
    }


def effects(entries, build, batch_size):
    """Apply the entries to a new replica. Yield the result of each, and now and then the digests of the whole state."""
    replica = Objects(objects(build))
    for start in range(0, len(entries), DIGEST_EVERY):
        part = entries[start : start + DIGEST_EVERY]
        for first in range(0, len(part), batch_size):
            yield from map(_describe, replica.apply_batch(part[first : first + batch_size]))
        digests, _ = replica._aioraft_digests_for_check()
        yield repr(sorted(digests.items()))


def read():
    """Return the entries and the effects of each log."""
    logs = msgspec.msgpack.decode(gzip.decompress(ARCHIVE.read_bytes()))
    return [([aioraft.Entry(*args, **kwargs) for args, kwargs in entries], expected) for entries, expected in logs]


def _describe(result):
    if isinstance(result, Exception):
        return repr(result)
    return msgspec.msgpack.encode(result, enc_hook=lambda encoded: msgspec.Raw(encoded.data))


def _random_call(draw, worker, line):
    lines, accounts, cache, bank, events, hits = (worker.objects[name] for name in objects(0))
    key, other, number = *draw.sample(KEYS, 2), draw.randrange(4)
    target, value = draw.choice([(lines, line(number)), (accounts, number), (cache, number), (bank, number)])
    numbers = draw.choice([accounts, cache, bank])
    date = datetime.datetime.fromtimestamp(time.time() + draw.uniform(-1, 3), datetime.UTC)
    ttl = draw.choice([None, None, None, None, 0.05, 2.0, "keep", date])

    async def transfer(t):
        for name, amount in (key, -1), (other, 1):
            await t.on(numbers).put(name, (await t.on(numbers).get(name) or 0) + amount)
            await asyncio.sleep(draw.choice([0, 0.3]))  # time for a conflict

    async def mixed(t):
        found = await draw.choice([t.on(target).size, t.on(target).keys, lambda: t.on(target).items("key/1")])()
        await asyncio.sleep(draw.uniform(0, 0.02))
        await t.on(target).put(key, value, ttl)
        await t.write(numbers.increment, other, create=bool(found))
        await t.write(hits.add, 1)
        await t.on(events).publish(line(number), key[:20])

    return draw.choice(
        [
            *[lambda: target.put(key, value)] * 4,
            *[lambda: target.put(key, value, ttl)] * 2,
            *[lambda: worker.transact(transfer)] * 4,
            *[lambda: events.publish(line(number), key[: draw.choice([5, 40, 300])])] * 2,
            lambda: worker.transact(mixed),
            lambda: accounts.put(draw.choice(MANY_KEYS), number),
            lambda: target.compare_and_set(key, draw.choice([None, value]), value, ttl),
            lambda: target.compare_and_delete(key, value),
            lambda: target.setdefault(key, value, ttl),
            lambda: target.update({key: value, other: value}, ttl),
            lambda: target.expire(key, ttl),
            lambda: target.pop(key),
            lambda: target.delete(key),
            lambda: numbers.increment(key, number, ttl, renew=number == 1),
            lambda: bank.double(key) if number else target.delete_prefix("key/1"),
            lambda: target.clear() if draw.random() < 0.1 else accounts.update(dict.fromkeys(MANY_KEYS[:300], 1)),
            lambda: aioraft.using(numbers, key=f"request-{draw.randrange(30)}").increment(key),
        ]
    )()


def _record(seed):
    """Return the entries of one log, and the result of each on the replica that applied it first."""
    draw, applied, apply_step = random.Random(seed), {}, Objects._apply_step

    def apply_and_note(replica, entries):
        results = apply_step(replica, entries)
        for entry, result in zip(entries, results, strict=False):
            applied.setdefault(entry.index, (entry, _describe(result)))
        return results

    async def keep_calling(worker, line):
        while True:
            with contextlib.suppress(aioraft.RaftError, ValueError):
                await _random_call(draw, worker, line)
            await asyncio.sleep(draw.choice([0, 0, 0.01, 0.05, 1.5]))

    def main_of(build):
        async def main():
            async with aioraft.Node.from_env(objects=objects(build)) as worker:
                await worker.ready(timeout=30)
                await asyncio.gather(*(keep_calling(worker, LINES[build]) for _ in range(3)))

        return main

    async def script():
        for build, machine in itertools.product((1, 0, 1), world.machines):  # a rollout, its rollback, and again
            await asyncio.sleep(8)
            await machine.stop()
            machine.start(main_of(build))
        await asyncio.sleep(8)

    with mock.patch.object(Objects, "_apply_step", apply_and_note):
        (world := World(seed, processes=3, main=main_of(0))).play(script)
    return zip(*(applied[index] for index in sorted(applied)), strict=True)


if __name__ == "__main__":
    logs = []
    for entries, results in map(_record, SEEDS):
        expected = [*effects(entries, 1, 1)]
        # A replica without a node must do what those in the cluster did.
        assert [it for at, it in enumerate(expected[:-1], 1) if at % (DIGEST_EVERY + 1)] == [*results]
        logs.append(([entry.__getnewargs_ex__() for entry in entries], expected))
    ARCHIVE.write_bytes(gzip.compress(msgspec.msgpack.encode(logs), mtime=0))
