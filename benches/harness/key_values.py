"""The puts and gets that all systems are measured with: of bytes, and of a pydantic model."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
from collections.abc import Awaitable, Callable, Iterator
from typing import Generic, NamedTuple, TypeVar

from benches.harness.load import Call, put_to_keys
from benches.harness.orders import ORDER, Order

READ_KEYS = [f"key-{key}" for key in range(500)]
"""Gets go to these, which are written before each measurement."""
KEYS_IN_A_CALL, TTL_S = 500, 3600
SUBJECTS, MESSAGES_KEPT = 100, 200
T = TypeVar("T")


class Store(NamedTuple, Generic[T]):
    put: Callable[[str, T], Awaitable[object]]
    get: Callable[[str], Awaitable[T | None]]


def as_json(store: Store[bytes]) -> Store[Order]:
    """Return how an application keeps models in a system that has only bytes."""

    async def get(key: str) -> Order | None:
        found = await store.get(f"order-{key}")
        return None if found is None else Order.model_validate_json(found)

    return Store(lambda key, order: store.put(f"order-{key}", order.model_dump_json().encode()), get)


async def store_calls(plain: Store[bytes], orders: Store[Order], keys: int) -> dict[str, list[Call]]:
    """Return the calls by their names in `Load.what`. Puts go to `keys` keys."""
    return {
        "put": [put_to_keys(plain.put, keys)],
        "get": [await _reading(plain, os.urandom(64))],
        "put_model": [put_to_keys(lambda key, _: orders.put(key, ORDER), keys)],
        "get_model": [await _reading(orders, ORDER)],
    }


def new_keys() -> Iterator[str]:
    """Return different keys of 15 bytes, in no order."""
    return (f"user/{number * 2654435761 % 2**32:010}" for number in itertools.count())


def many_items(keys: Iterator[str]) -> dict[str, bytes]:
    return {key: random.randbytes(64) for key in itertools.islice(keys, KEYS_IN_A_CALL)}


async def _reading(store: Store[T], value: T) -> Call:
    await asyncio.gather(*(store.put(key, value) for key in READ_KEYS))
    assert await store.get(READ_KEYS[0]) is not None
    shuffled = itertools.cycle(random.sample(READ_KEYS, len(READ_KEYS)))
    return lambda _: store.get(next(shuffled))
