"""Releases of an application whose orders are counters, and the account that shows whether one is lost.

A counter is known by its first name. Orders gain fields and their customers lose some, so no two edits look like a
rename that was not declared, even if the cluster misses the release between them. The lines in an order's list lose
a note and gain a mark, which is declared. They also gain options, which is not: each line says how many it was given.
"""

import collections
import dataclasses
import itertools
from typing import Annotated

import aioraft
from aioraft.objects import Counter, Dict
from tests.support.records import migrated, record

CENTS = migrated(Annotated[int, "cents of an order"], lambda euros: 100 * euros)
KEYS = "abcd"
EDITS = ("add", "remove", "rename", "object", "declare")


class Release:
    def __init__(self, edits=()):
        self.edits = tuple(edits)
        self.has_cents = "migrate" in edits
        self.names = {it: it for it in ("price", "items", *(f"added_{n}" for n in range(edits.count("add"))))}
        former = ["items", *(f"items_{n}" for n in range(edits.count("rename")))]
        self.names["items"] = former[-1]
        self.of_customer = [f"visits_{n}" for n in range(0 if "restore" in edits else edits.count("remove"), 6)]
        customer = record("Customer", **dict.fromkeys(self.of_customer, (int, 0)))
        fields = dict.fromkeys(self.names.values(), (int, 0)) | {"price": (CENTS if self.has_cents else int, 0)}
        declared = edits.count("declare")
        marks = {f"mark_{n}": 7 for n in range(declared)}
        notes = {f"note_{n}": (str, "") for n in range(declared, 3)}
        self.options = [f"option_{n}" for n in range(sum(map(edits.count, ("add", "remove", "rename"))))]
        options = dict.fromkeys(self.options, 1) | {"options": len(self.options)}
        line = record("Line", **notes, **dict.fromkeys(marks | options, (int, 0)))
        aioraft.removed(line, *(f"note_{n}" for n in range(declared)))
        aioraft.added(line, **marks)
        self.line, self.marks = line(**dict.fromkeys(notes, "gift"), **marks, **options), marks
        self.order = record("Order", **fields, customer=(customer, customer()), lines=(list[line], list))
        aioraft.rename(self.order, **dict(itertools.pairwise(former)))

    def objects(self):
        return {"orders": Dict[self.order](), **({"likes": Counter()} if self.edits.count("object") % 2 else {})}

    @property
    def counters(self):
        return [*self.names, *self.of_customer, "lines"]

    def counts(self, order):
        found = {it: getattr(order, name) for it, name in self.names.items()} | dataclasses.asdict(order.customer)
        assert all(vars(it).items() >= self.marks.items() for it in order.lines), "a line has lost its mark"
        for line in order.lines:
            assert all(getattr(line, it) for it in self.options[: line.options]), "a line has lost an option"
        return found | {"lines": len(order.lines), "price": order.price / (100 if self.has_cents else 1)}

    def counted(self, order, counter):
        order = order or self.order()
        if counter == "lines":
            return dataclasses.replace(order, lines=[*order.lines, self.line])
        if counter in self.of_customer:
            customer = dataclasses.replace(order.customer, **{counter: getattr(order.customer, counter) + 1})
            return dataclasses.replace(order, customer=customer)
        name, step = self.names[counter], 100 if counter == "price" and self.has_cents else 1
        return dataclasses.replace(order, **{name: getattr(order, name) + step})

    async def count(self, node, key, counter, *, by_transaction):
        orders = node.objects["orders"]

        async def change(t):
            await t.on(orders).put(key, self.counted(await t.on(orders).get(key), counter))

        if by_transaction:
            return await node.transact(change)
        while not await orders.compare_and_set(key, order := await orders.get(key), self.counted(order, counter)):
            pass


class Account:
    def __init__(self):
        self.begun, self.acknowledged = collections.Counter(), collections.Counter()

    def check(self, counts):
        for key, counter in self.begun:
            least, found = self.acknowledged[key, counter], counts.get(key, {}).get(counter, 0)
            assert least <= found <= self.begun[key, counter], f"{counter} of {key} is {found}, after {least} calls"
