"""Django's cache in the cluster, shared by all workers on all machines. `add` and `incr` are atomic.

CACHES = {"default": {"BACKEND": "django_cache.ClusterCache", "LOCATION": "node-1:7400,node-2:7400,node-3:7400"}}

The nodes need a dictionary for it, which evicts what was written longest ago:
`Node(..., objects={"django": Dict[bytes](max_bytes=256 << 20)})`.

All aliases in CACHES share that dictionary. Give each its own `KEY_PREFIX`: `clear()` removes only the keys of that
prefix, so clearing the pages keeps the sessions.

`"OPTIONS": {"timeout": 2}` bounds each call, in seconds. Once the cluster is known to be down, calls fail at once.
"""

import contextlib
import datetime
import functools
import pickle
import urllib.parse
from collections.abc import Iterable
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache, default_key_func
from django.core.exceptions import ImproperlyConfigured

import aioraft.sync
from aioraft.objects import Dict

LAST_DATE = datetime.datetime(3000, 1, 1, tzinfo=datetime.UTC).timestamp()  # a `datetime` cannot hold every timeout


@functools.cache
def connected(location: str, timeout: float | None = 10) -> aioraft.sync.Client:
    """Return the client that all threads share. Django creates a `ClusterCache` for each thread."""
    return aioraft.sync.connect(location.split(","), timeout=timeout)


def dumps(value: Any) -> bytes:
    """Whole numbers are stored as their digits, to which the cluster can add."""
    return b"%d" % value if type(value) is int and -(2**63) <= value < 2**63 else pickle.dumps(value)


def loads(data: bytes) -> Any:
    return pickle.loads(data) if data.startswith(pickle.PROTO) else int(data)


def has_passed(date: datetime.datetime | None) -> bool:
    return date is not None and date <= datetime.datetime.now(datetime.UTC)


class ClusterCache(BaseCache):  # type: ignore[misc]  # Django has no types
    """Values are pickled, as in Django's other caches: only trusted programs may write to this cluster."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._wait: float | None = params.get("OPTIONS", {}).get("timeout", 10)
        self._cluster = connected(location, self._wait)
        self._dict = self._cluster.object(Dict[bytes], "django")
        # Its only colon is at the end, so the namespace of "shop" does not include that of "shop:sessions".
        self._namespace = urllib.parse.quote(self.key_prefix) + ":"

    def make_key(self, key: str, version: int | None = None) -> str:
        """Begin every key with this alias's namespace, by which `clear` finds it. Django's usual keys already do."""
        name: str = super().make_key(key, version)
        if self.key_func is default_key_func and self._namespace == f"{self.key_prefix}:":
            return name
        return self._namespace + name

    @property
    def _items(self) -> aioraft.sync.Dict[bytes]:
        self._cluster.check_leader()  # in an outage, no thread of the server waits for the deadline
        return self._dict

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        found = self._items.get(self.make_and_validate_key(key, version), timeout=self._wait)
        return default if found is None else loads(found)

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if has_passed(ttl):
            self._items.delete(name, timeout=self._wait)
        else:
            self._items.put(name, dumps(value), ttl, timeout=self._wait)

    def has_key(self, key: str, version: int | None = None) -> bool:
        return self._items.ttl(self.make_and_validate_key(key, version), timeout=self._wait) is not None

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        by_name = {self.make_and_validate_key(key, version): key for key in keys}
        found = self._items.get_many([*by_name], timeout=self._wait)
        return {by_name[name]: loads(data) for name, data in found.items()}

    def set_many(self, data: dict[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[str]:
        if not has_passed(ttl := self._ttl(timeout)):
            with contextlib.suppress(aioraft.ProposalTooLargeError):  # then one by one
                items = {self.make_and_validate_key(key, version): dumps(data[key]) for key in data}
                self._items.update(items, ttl, timeout=self._wait)
                return []
        return list(super().set_many(data, timeout, version))

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if has_passed(ttl):
            return not self.has_key(key, version)
        return self._items.compare_and_set(name, None, dumps(value), ttl, timeout=self._wait)

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if has_passed(ttl):
            return self._items.delete(name, timeout=self._wait)
        return self._items.expire(name, ttl, timeout=self._wait)

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Add to a whole number. No worker's addition is lost, and the number keeps its expiry."""
        try:
            name = self.make_and_validate_key(key, version)
            return self._items.increment(name, delta, create=False, timeout=self._wait)
        except aioraft.ApplyError as error:
            is_missing = isinstance(error.__cause__, KeyError)
            raise ValueError(f"Key {key!r} not found" if is_missing else str(error.__cause__)) from error

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Django's own `aincr` reads and then writes, which loses additions. `adecr` calls this too."""
        total: int = await sync_to_async(self.incr)(key, delta, version)
        return total

    def delete(self, key: str, version: int | None = None) -> bool:
        return self._items.delete(self.make_and_validate_key(key, version), timeout=self._wait)

    def clear(self) -> None:
        """Remove the keys of this alias, in all versions. Django passes no alias, so `KEY_PREFIX` stands for it."""
        prefixes = [cache.key_prefix for cache in caches.all() if isinstance(cache, ClusterCache)]
        if prefixes.count(self.key_prefix) > 1:
            raise ImproperlyConfigured(
                f"several aliases in CACHES have the KEY_PREFIX {self.key_prefix!r}, so clear() would remove the keys "
                "of all of them: give each alias its own"
            )
        self._items.delete_prefix(self._namespace, timeout=self._wait)

    def _ttl(self, timeout: Any) -> datetime.datetime | None:
        """Return the date of expiry. A `ttl` in seconds would not pass while the cluster is down."""
        end: float | None = self.get_backend_timeout(timeout)
        return None if end is None else datetime.datetime.fromtimestamp(min(max(end, 0), LAST_DATE), datetime.UTC)
