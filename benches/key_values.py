"""The puts and gets that all systems are measured with: of bytes, and of a pydantic model."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
from collections.abc import Awaitable, Callable
from typing import Generic, NamedTuple, TypeVar

from load import Call, put_to_keys
from orders import ORDER, Order

READ_KEYS = [f"key-{key}" for key in range(500)]
"""Gets go to these, which are written before each measurement."""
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


async def _reading(store: Store[T], value: T) -> Call:
    await asyncio.gather(*(store.put(key, value) for key in READ_KEYS))
    assert await store.get(READ_KEYS[0]) is not None
    shuffled = itertools.cycle(random.sample(READ_KEYS, len(READ_KEYS)))
    return lambda _: store.get(next(shuffled))
