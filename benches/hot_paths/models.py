"""Measures how long pydantic models take to encode and decode, relative to pydantic's own JSON.

python -m benches.hot_paths.models [--publish]
"""

import statistics
import sys
import time
import timeit
from collections.abc import Callable
from functools import partial
from typing import Literal

import pydantic

from aioraft._binding._codec._values import argument_writer, decoder, writer
from benches.harness.orders import order
from benches.harness.report import DETAILS, publish, table


class User(pydantic.BaseModel):
    name: str
    age: int
    roles: list[str]


class Mail(pydantic.BaseModel):
    kind: Literal["mail"]
    to: str


class Batch(pydantic.BaseModel):
    jobs: list[Mail | User]


def compare(ours: Callable[[], object], theirs: Callable[[], object]) -> str:
    """The two take turns, so that other work on the machine slows both."""
    rounds = [[timeit.timeit(it, number=20, timer=time.process_time) for it in (ours, theirs)] for _ in range(200)]
    ratio = statistics.median(ours_s / theirs_s for ours_s, theirs_s in rounds)
    return f"{min(rounds)[0] / 20 * 1e6:.1f} µs, {ratio:.2f}"


def main() -> None:
    user = User(name="ann", age=30, roles=["admin"])
    values: dict[str, pydantic.BaseModel] = {
        "three fields": user,
        "an order with 5 lines": order(5),
        "the same, with an offset in its time": order(5, "2027-01-01T00:00:00+09:00"),
        "an order with 100 lines": order(100),
        "10 members of a union": Batch(jobs=[user, Mail(kind="mail", to="bob")] * 5),
    }
    rows = []
    for name, value in values.items():
        cls, dump = type(value), value.model_dump_json
        writes = [compare(partial(make(cls), value), dump) for make in (writer, argument_writer)]
        read = compare(partial(decoder(cls), writer(cls)(value)), partial(cls.model_validate_json, dump()))
        rows.append([name, *writes, read])
    print(text := table(["model", "write", "check and write an argument", "read"], rows))
    if "--publish" in sys.argv:
        publish("models", text, DETAILS)


if __name__ == "__main__":
    main()
