"""Map and Dict. No key expires within a sequence: `test_waiting_calls.py` has that."""

import datetime
import math
import time

from aioraft.objects import Update
from tests.python.contract.expectations import About, Chosen, Yields

from .simple import in_64_bits

DATE = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)


class MapModel:
    _keys = ((2, "a"), (1, "b"), (1, "a"), (30, "c"))

    def __init__(self, values):
        self._values, self._items = values, {}
        self._weights, self._views = {"put": 4, "compare_and_set": 4, "compare_and_delete": 4}, {"items": {}}

    def _choices(self):
        several = [[], [*self._keys[:2]], [*self._keys[::-1]], [*self._keys]]
        return {
            "key": [*self._keys, *self._items],
            "keys": several,
            "value": self._values,
            "items": [dict(zip(keys, self._values, strict=False)) for keys in several],
            "expected": [self._values[0], *self._items.values()],
            "compare_and_set.expected": [None, self._values[0], *self._items.values()],
        }

    def put(self, key, value):
        self._items[key] = value

    def update(self, items):
        self._items.update(items)

    def setdefault(self, key, value):
        return self._items.setdefault(key, value)

    def compare_and_set(self, key, expected, value):
        if self.get(key) != expected:
            return False
        self.put(key, value)
        return True

    def compare_and_delete(self, key, expected):
        if self.get(key) != expected:
            return False
        return self.delete(key)

    def delete(self, key):
        return self.pop(key) is not None

    def pop(self, key):
        return self._items.pop(key, None)

    def clear(self):
        self._items.clear()

    def get(self, key):
        return self._items.get(key)

    def get_many(self, keys):
        return {key: self._items[key] for key in keys if key in self._items}

    def items(self):
        return dict(self._items)

    def scan(self):
        return Yields(sorted(self._items.items()))  # the encodings of `_keys` sort as these do

    def size(self):
        return len(self._items)

    def rewrite(self):
        return 0


class DictModel(MapModel):
    _keys = ("eu/b", "eu/a", "us/é", "eu", "")

    def __init__(self, values):
        super().__init__(values)
        self._ttls = {}
        self._weights |= {"ttl": 6, "increment": 8 if isinstance(values[0], int) else 1}

    def _choices(self):
        return super()._choices() | {
            **dict.fromkeys(["after", "end"], (*self._keys, "f")),
            **dict.fromkeys(["reverse", "renew", "create"], (True, False)),
            "prefix": ["", "eu", "eu/", "us/", "x"],
            "ttl": [None, 1000, 5000.5, "keep", DATE],
            "limit": [0, 1, 2],
            "n": [2, -3, 2**63 - 1],
        }

    def put(self, key, value, ttl=None):
        if key not in self._items:
            self._ttls[key] = None
        self._items[key] = value
        self.expire(key, ttl)

    def update(self, items, ttl=None):
        for key, value in items.items():
            self.put(key, value, ttl)

    def replace(self, prefix, items, ttl=None):
        if not all(key.startswith(prefix) for key in items):
            raise ValueError
        for key in self.keys(prefix) - items.keys():
            self.delete(key)
        self.update(items, ttl)

    def setdefault(self, key, value, ttl=None):
        self.compare_and_set(key, None, value, ttl)
        return self.get(key)

    def compare_and_set(self, key, expected, value, ttl=None):
        if self.get(key) != expected:
            return False
        self.put(key, value, ttl)
        return True

    def increment(self, key, n=1, ttl=None, *, renew=False, create=True):
        is_new = key not in self._items
        if is_new and not create:
            raise KeyError
        if not isinstance(self._values[0], int):
            raise ValueError
        self.put(key, in_64_bits(self._items.get(key, 0) + n), ttl if is_new or renew else "keep")
        return self.get(key)

    def expire(self, key, ttl):
        if key not in self._items:
            return False
        if ttl != "keep":
            self._ttls[key] = ttl
        return True

    def delete_prefix(self, prefix):
        return sum(map(self.delete, self.keys(prefix)))

    def ttl(self, key):
        if key not in self._items:
            return None
        if self._ttls[key] is None:
            return math.inf
        if self._ttls[key] == DATE:
            return About(DATE.timestamp() - time.time())
        return About(self._ttls[key])

    def keys(self, prefix="", after=None, limit=None, end=None, reverse=False):
        low, high = (end, after) if reverse else (after, end)
        keys = [key for key in self.items(prefix) if (low is None or low < key) and (high is None or key < high)]
        return sorted(keys, reverse=reverse)[:limit]

    def items(self, prefix="", after=None, limit=None, end=None, reverse=False):
        if (after, limit, end, reverse) == (None, None, None, False):
            return {key: value for key, value in self._items.items() if key.startswith(prefix)}
        return self.get_many(self.keys(prefix, after, limit, end, reverse))

    def scan(self, prefix="", *, after=None, end=None, reverse=False):
        return Yields([(key, self.get(key)) for key in self.keys(prefix, after, None, end, reverse)])

    def count(self, prefix=""):
        return len(self.keys(prefix))

    def watch(self, prefix=""):
        return Yields([Update(Chosen(int), self.items(prefix), frozenset(), is_whole=True)], ends=False)
