"""Seeded chains of releases. Each reads what all former ones have stored, and the last also their export and backup."""

import asyncio
import copy
import dataclasses
import functools
import itertools
import random

import msgspec
import pydantic
import pytest

import aioraft
from aioraft.objects import Dict, Queue
from aioraft.testing import TEST_CONFIG
from tests.support.processes import reserved_addresses
from tests.support.records import migrated, record
from tests.support.typed import Typed

EDITS = ("add", "declare", "rename", "remove", "reuse", "migrate")
FIELDS_OF_ALL = ("a", "b")
STYLES = (
    record,
    pydantic.create_model,
    lambda name, **fields: msgspec.defstruct(name, [(key, *it) for key, it in fields.items()]),
)


@dataclasses.dataclass
class Source:
    """One class. Each field has a number, which is also what it reads as in older values. `total` is migrated."""

    name: str
    fields: dict[str, int]
    added: set[int] = dataclasses.field(default_factory=set)
    renames: dict[str, str] = dataclasses.field(default_factory=dict)
    removed: list[str] = dataclasses.field(default_factory=list)
    migrations: int = 0

    def edit(self, edit, number, rng):
        name = rng.choice([it for it in self.fields if it not in self.removed] or [None])
        if edit == "migrate":
            self.migrations += 1
        elif edit == "rename" and name:
            self.renames[name] = f"f{number}"
            self.fields[f"f{number}"] = self.fields.pop(name)
        elif edit == "remove" and name:
            del self.fields[name]
            while name:  # with its former names
                self.removed.append(name)
                self.renames.pop(name := next((old for old, new in self.renames.items() if new == name), None), None)
        else:
            free = [it for it in self.removed if it not in self.fields and edit == "reuse"]
            self.fields[rng.choice(free or [f"f{number}"])] = number
            self.added |= set() if edit == "add" else {number}

    def compile(self, style, **parts):
        fields = {name: (int, -1 if it in self.added else it) for name, it in self.fields.items()}
        kind = style(self.name, total=(int, 0), **fields, **{name: (it | None, None) for name, it in parts.items()})
        aioraft.removed(kind, *self.removed)
        aioraft.rename(kind, **self.renames)
        aioraft.added(kind, **{name: it for name, it in self.fields.items() if it in self.added})
        return migrated(kind, *[lambda old: {**old, "total": 2 * old["total"]}] * self.migrations)


class Release:
    def __init__(self, sources, style):
        self.sources = line, customer, order = copy.deepcopy(sources)
        self.kinds = [line.compile(style), customer.compile(style)]
        self.kinds.append(order.compile(style, lines=list[self.kinds[0]], customer=self.kinds[1]))

    def order(self, written):
        """`written` has a value for the number of each field that a release has written."""
        line, customer, order = (
            functools.partial(kind, total=2**it.migrations, **{key: written.get(n, n) for key, n in it.fields.items()})
            for kind, it in zip(self.kinds, self.sources, strict=True)
        )
        return order(lines=[line(), line()], customer=customer())

    def write(self, rng, first=0):
        return {n: rng.choice([n, -1, 1000 + n]) for it in self.sources[first:] for n in it.fields.values()}

    def start(self, data_dir, members):
        objects = {"orders": Dict[self.kinds[2]](), "jobs": Queue[int]()}
        return aioraft.Node.from_env(
            id=1, members=members, data_dir=data_dir, objects=objects, config=TEST_CONFIG, cluster="aioraft.testing"
        )

    async def result(self, node, key, written):
        async def buy(t) -> self.kinds[2]:
            await t.write(node.objects["orders"].delete, "none")
            return self.order(written)

        return await node.transact(buy, key=key, name="buy", fingerprint=key)

    async def work(self, node, written):
        async def handle(_):
            return self.order(written)

        worker = asyncio.create_task((jobs := node.objects["jobs"]).consume(handle))
        await jobs.result(job := await jobs.submit(1))
        worker.cancel()
        await asyncio.wait([worker])
        return job

    async def check(self, node, orders, results):
        assert await node.objects["orders"].items() == {key: self.order(it) for key, it in orders.items()}
        for job, written in results.items():
            assert await node.objects["jobs"].result(job, self.kinds[2]) == self.order(written)
            assert await self.result(node, str(job), None) == self.order(written)


def releases_of(rng, style):
    """Yield each release, and whether it is a rollback."""
    numbers = itertools.count(1)
    sources = [Source(it, {name: next(numbers) for name in FIELDS_OF_ALL}) for it in ("Line", "Customer", "Order")]
    yield (former := Release(sources, style)), False
    for edit in rng.sample(EDITS, len(EDITS)) + rng.choices(EDITS, k=2):
        for source in rng.sample(sources, 2):
            source.edit(edit, next(numbers), rng)
        yield (release := Release(sources, style)), False
        if edit not in ("remove", "migrate") and rng.random() < 0.3:
            yield from ((former, True), (release, False))
        former = release


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("seed", [1, *(pytest.param(it, marks=pytest.mark.nightly) for it in range(2, 61))])
async def test_a_chain_of_edits_loses_nothing(seed, tmp_path, capsys):
    rng, typed, orders, results = random.Random(seed), Typed(capsys), {}, {}
    chain = [*releases_of(rng, STYLES[seed % len(STYLES)])]
    saved_at, backup, export = rng.randrange(len(chain)), str(tmp_path / "backup"), tmp_path / "export"
    with reserved_addresses(1) as members:
        for step, (release, is_rollback) in enumerate(chain):
            async with release.start(tmp_path / "live", members) as node:
                await release.check(node, orders, results)
                for key in str(step), str(rng.randrange(step + 1)):  # a rollback cannot edit the lines
                    written = orders.get(key, {}) | release.write(rng, first=is_rollback)
                    try:
                        await node.objects["orders"].put(key, release.order(written))
                    except aioraft.UnknownFieldError as error:
                        # A migration could have copied such a field from another class, so a build that lacks it
                        # must leave older values as they are.
                        if not is_rollback or error.field.partition(".")[2] not in FIELDS_OF_ALL:
                            raise
                    else:
                        orders[key] = written
                results[job := await release.work(node, orders[key])] = {
                    it: value for it, value in orders[key].items() if it in release.write(rng)
                }
                await release.result(node, str(job), results[job])
                if step == saved_at:
                    saved = {**orders}, {**results}
                    await typed("backup", backup, "--node", members[1])
                    export.write_text(await typed("export", "orders", "--node", members[1]))
        await typed("restore", backup, str(tmp_path / "restored"), "--id", "1")
        async with release.start(tmp_path / "restored", members) as node:
            await release.check(node, *saved)
        async with release.start(tmp_path / "imported", members) as node:
            await typed("import", str(export), "--node", members[1])
            await release.check(node, saved[0], {})
