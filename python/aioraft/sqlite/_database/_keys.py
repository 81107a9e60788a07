"""What makes a write with an idempotency key a retry of an earlier one: its statements, and their parameters.

The command itself would not do. Its bytes also depend on the layout of the SQL, and on the members' releases.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Final

import msgspec

from ..._binding._wire._keys import KeyedRequest
from ..._core import hash_request
from .._sql_normalization import normalised
from ._format import Step

_CACHED_CHARS_MAX: Final = 4096

_encode: Final = msgspec.msgpack.Encoder(order="sorted").encode
_normalised_cached: Final = functools.lru_cache(maxsize=1024)(normalised)


def keyed_request(steps: Sequence[Step], key: str, fingerprint: str | bytes | None) -> KeyedRequest:
    """Return the digests of a write. A `fingerprint` replaces its parameters, and not its statements."""
    operation = 0
    data: list[object] = []
    for step in steps:
        sql = _normalised_cached(step.sql) if len(step.sql) <= _CACHED_CHARS_MAX else normalised(step.sql)
        operation = hash_request(sql.encode(), operation)
        data += (step.bindings, step.expect)
    return KeyedRequest.of(key, _encode(data), fingerprint, operation)
