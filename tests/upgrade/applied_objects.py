"""Applies a fixed log to objects, and prints their results and digests. Both releases run it unchanged.

Arguments: a file, and the number of the log's part. It continues from the snapshot in the file, and replaces that.
"""

# ruff: noqa: T201

import pathlib
import pickle
import random
import sys

import aioraft
from aioraft.objects import Dict, List, Objects, Queue

PART_ENTRIES = 4000
OBJECT = 4


def random_command(rng, index):
    key, ttl, place = f"key {rng.randrange(900)}", rng.choice((None, 1, 2, 30)), rng.randint(-index, index)
    return rng.choice(
        [
            Dict[int].put.encode("keys", key, index, ttl),
            Dict[int].pop.encode("keys", key),
            List[int].extend.encode("list", [index, index]),
            List[int].insert.encode("list", place // 3, index),
            List[int].insert.encode("list", 0, index),
            List[int].pop.encode("list", place // 3),
            List[int].remove.encode("list", abs(place)),
            Queue[int].put.encode("jobs", index, rng.randint(-2, 2), ttl or 0),
            Queue[int].take.encode("jobs", ttl or 5),
        ]
    )


def main(path, part):
    objects = {"keys": Dict[int](), "list": List[int](), "jobs": Queue[int](attempts=3)}
    machine = Objects(objects)
    rng = random.Random(part)
    if part:
        machine.restore(iter(pickle.loads(path.read_bytes())))
    for index in range(part * PART_ENTRIES + 1, (part + 1) * PART_ENTRIES + 1):
        print(machine.apply(aioraft.Entry(index, 1, random_command(rng, index), index // 50, kind=OBJECT)))
        for target in objects.values():
            tables = {name: getattr(target, name) for name in target._schema().tables}
            print(target._alarm, {name: table._digest() for name, table in tables.items() if table})
    print(list(objects["keys"]._items), list(objects["jobs"]._failed))
    path.write_bytes(pickle.dumps(list(machine.snapshot())))


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]), int(sys.argv[2]))
