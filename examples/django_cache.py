"""Django's cache in the cluster, shared by all workers on all machines. `add` is atomic across all workers.

CACHES = {"default": {"BACKEND": "django_cache.ClusterCache", "LOCATION": "node-1:7400,node-2:7400,node-3:7400"}}

The nodes need a dictionary for it: `Node(..., objects={"django": Dict[bytes]()})`.
"""

import functools
import pickle
from typing import Any

from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

import aioraft.sync
from aioraft.objects import Dict


@functools.cache
def connected(location: str) -> aioraft.sync.Client:
    """Return the client that all threads share. Django creates a `ClusterCache` for each thread."""
    return aioraft.sync.connect(location.split(","))


class ClusterCache(BaseCache):  # type: ignore[misc]  # Django has no types
    """Values are pickled, as in Django's other caches: only trusted programs may write to this cluster."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._items = connected(location).object(Dict[bytes], "django")

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        found = self._items.get(self.make_and_validate_key(key, version))
        return default if found is None else pickle.loads(found)

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            self._items.delete(name)
        else:
            self._items.put(name, pickle.dumps(value), ttl)

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            return self._items.get(name) is None
        return self._items.compare_and_set(name, None, pickle.dumps(value), ttl)

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if ttl is not None and ttl <= 0:
            return self._items.delete(name)
        while (found := self._items.get(name)) is not None:
            if self._items.compare_and_set(name, found, found, ttl):
                return True
        return False

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Add to a number. No worker's addition is lost. As with `set`, the number then has the default timeout."""
        name = self.make_and_validate_key(key, version)
        while (found := self._items.get(name)) is not None:
            total: int = pickle.loads(found) + delta
            if self._items.compare_and_set(name, found, pickle.dumps(total), self._ttl(DEFAULT_TIMEOUT) or None):
                return total
        raise ValueError(f"Key {key!r} not found")

    def delete(self, key: str, version: int | None = None) -> bool:
        return self._items.delete(self.make_and_validate_key(key, version))

    def clear(self) -> None:
        self._items.clear()

    def _ttl(self, timeout: Any) -> float | None:
        ttl: float | None = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return ttl
