"""`IdempotencyRecords`: the idempotency keys of transactions and of objects' commands, with their results.

The engine's keys, which `propose` uses, would not do: they have no results, and an attempt that conflicts would use its
key up.

A busy service has millions of keys, so a key is no row of a table, but a record of 56 bytes in a *shard*: one `bytes`
for all digests that begin alike, sorted by expiry. Request digests differ in length, so those of a shard are in a
second `bytes`, in the same order.

A `Receipt` is the part of a record that holds the outcome of the key's first call.
"""

from __future__ import annotations

import bisect
import functools
import struct
from collections.abc import Iterator
from typing import Any, Final

from ...._binding._codec._values import decoder_of, encoder
from ...._binding._errors import NotCommittedError
from ...._binding._memory import Size
from ...._core import Rows
from ..._evolution._convert._stored_results import SCHEMA_ID_BYTES, PackedSchema, parcel_of_declared
from ..._transactions._idempotency_fingerprints import (
    ANY_CALL,
    CALL_DIGEST_BYTES,
    REQUEST_DIGEST_BYTES_MAX,
    reused_key_receipt,
)
from ..._wire._transactions import RECEIPTS, Receipt, RequestKey

RESULT_SCHEMAS: Final = "\0shapes"
"""Names the schemas of results in a snapshot. Earlier releases take it for an unknown object, and ignore that part."""

REQUEST_DIGESTS: Final = "\0requests"
"""Names the request digests in a snapshot."""

_LENGTH_BYTES: Final = 2
"""Each request digest follows its length, which is zero if a record has none."""

_KEYS_MAX: Final = 1 << 20
"""The limit of format 5. All replicas must use it until it is lifted."""

_DIGEST_BYTES: Final = 20
_TIME_BYTES: Final = 9
_RECORD: Final = struct.Struct(f"{_DIGEST_BYTES}s{_TIME_BYTES}s8s19p")
"""The key's digest, the expiry, the call digest, and the receipt unless it is long. An encoded time sorts as its bytes
do.

The padding of the receipt ends with the id of its result's schema, where earlier releases do not look."""

_SHORT_BYTES_MAX: Final = 18
_SHORT_WITH_SCHEMA_BYTES_MAX: Final = _SHORT_BYTES_MAX - SCHEMA_ID_BYTES
_WIDE_HEADER: Final = b"\xdd\0\0\0\3"
"""Makes a receipt long that leaves no space for that id: `restore_rows` knows the long ones by their size."""
_SHARD_BYTES: Final = 200
"""What a shard takes besides its records."""

_CHUNK_BYTES: Final = 64 << 10


class IdempotencyRecords:
    """The idempotency keys of one log, each with the outcome of its first call.

    Times are replicated time. An expired key counts as unused, whenever a replica removes it.
    """

    def __init__(self) -> None:
        self.count = 0
        self.is_limited = True
        self.schemas: dict[bytes, PackedSchema] = {}
        """The schemas of the kept results, by their ids. With them, a later build can convert a result to its types."""
        self._shards: dict[int, bytes] = {}
        self._requests: dict[int, bytes] = {}
        """The request digests of each shard. A shard is missing here as long as none of its records has one."""
        self._request_bytes = 0
        self._first_ends = Rows()
        """For each shard, the expiry of its first record."""
        self._first_ends.index_times()
        self._long = Rows()
        """The receipts that do not fit into their records, by their keys' digests. Those records have an empty one."""
        self._has_restored_shards = False

    def size(self) -> Size:
        rows, long_bytes = self._long.size()
        shard_bytes = self.count * _RECORD.size + self._request_bytes + len(self._shards) * _SHARD_BYTES
        return Size(rows, long_bytes + shard_bytes, self.count)

    @property
    def nears_limit(self) -> bool:
        return self.is_limited and self.count >= _KEYS_MAX * 15 // 16

    def first_end(self) -> float | None:
        """Return when the first key expires, or None if there are no keys."""
        return self._first_ends.first_time()

    def find(
        self, digest: object, now: float, call_digest: bytes = ANY_CALL, *, as_parcel: bool = False
    ) -> Receipt | None:
        """Return the receipt of the key's first call; or one with a `KeyReusedError`, if that was another call.

        Here and in `add`, a request digest may follow the `call_digest`.
        """
        number, shard, at = self._locate(digest)
        if at < 0:
            return None
        _, end, stored_call_digest, data = _RECORD.unpack_from(shard, at)
        if end <= encoder()(now):
            return None
        receipt: Receipt = decoder_of(Receipt)(data or self._long.get(digest) or b"")
        schema = self.schemas.get(shard[at : at + _RECORD.size][-SCHEMA_ID_BYTES:])
        if as_parcel and schema and receipt.result and len(data) <= _SHORT_WITH_SCHEMA_BYTES_MAX:
            receipt = receipt._replace(result=parcel_of_declared(receipt.result, schema))
        if len(call_digest) > CALL_DIGEST_BYTES and (requests := self._requests.get(number)):
            start = _start_of_request(requests, at)
            stored_call_digest += requests[start + _LENGTH_BYTES : _end_of_request(requests, start)]
        return reused_key_receipt(receipt.applied_at, stored_call_digest, call_digest) or receipt

    def ensure_capacity(self, now: float) -> None:
        """Remove some expired keys, and raise `NotCommittedError` if there is no capacity for another.

        Call it before `add`.
        """
        self.expire(now, 4)
        if self.is_full():
            raise NotCommittedError(
                f"the objects remember {_KEYS_MAX} keys already, which is the limit while a member runs a former "
                "release of aioraft: upgrade it, call without a key, or lower Config.key_lifetime"
            )

    def is_full(self, further_keys: int = 0) -> bool:
        return self.is_limited and self.count + further_keys >= _KEYS_MAX

    def add(
        self, key: RequestKey, call_digest: bytes, now: float, receipt: Receipt, schema: PackedSchema = b""
    ) -> None:
        data = encoder()(receipt)
        if schema_id := schema[:SCHEMA_ID_BYTES]:
            self.schemas.setdefault(schema_id, schema)
            data = _WIDE_HEADER + data[1:] if len(data) > _SHORT_WITH_SCHEMA_BYTES_MAX else data
        self._put(key.digest, encoder()(now + key.lifetime_s), call_digest, data, schema_id)

    def expire(self, now: float, most: int = 500) -> None:
        """Remove the expired keys of `most` shards."""
        for _ in range(most):
            if (number := self._first_ends.first_due(now)) is None:
                return
            shard = self._shards[number]
            expired_bytes = _position_after(shard, encoder()(now))
            for digest, _, _, data in _RECORD.iter_unpack(shard[:expired_bytes]) if len(self._long) else ():
                if not data:
                    self._long.remove(digest.decode())
            self._replace(number, shard[expired_bytes:])
            if requests := self._requests.get(number):
                self.set_requests(number, requests[_start_of_request(requests, expired_bytes) :])

    def _locate(self, digest: object) -> tuple[int, bytes, int]:
        """Return the number of a key's shard, the shard, and the position of its record or -1."""
        wanted = _digest_field(digest)
        number = int.from_bytes(wanted[:2])
        shard = self._shards.get(number, b"")
        at = shard.find(wanted)
        while at > 0 and at % _RECORD.size:
            at = shard.find(wanted, at + 1)
        return number, shard, at

    def _put(self, digest: str, end: bytes, call_digest: bytes, data: bytes, schema_id: bytes = b"") -> None:
        """Add or replace a key's record. `end` is its encoded expiry, and `data` its encoded receipt."""
        number, shard, at = self._locate(digest)
        if at >= 0:
            self._remove(number, at)
            self._long.remove(digest)
            shard = self._shards.get(number, b"")
        if len(data) > _SHORT_BYTES_MAX:
            self._long.put(digest, data)
            data = b""
        record = _RECORD.pack(_digest_field(digest), end, call_digest, data)
        if schema_id:
            record = record[:-SCHEMA_ID_BYTES] + schema_id
        at = _position_after(shard, end)
        self._shards[number] = shard[:at] + record + shard[at:]
        self.count += 1
        if at == 0:
            self._first_ends.put(number, end)

        request = call_digest[CALL_DIGEST_BYTES : CALL_DIGEST_BYTES + REQUEST_DIGEST_BYTES_MAX]
        if request or number in self._requests:
            if shard and number not in self._requests:  # none of the earlier records has one
                self.set_requests(number, bytes(len(shard) // _RECORD.size * _LENGTH_BYTES))
            self._insert_request(number, request, at if shard[at:] else None)

    def _insert_request(self, number: int, request: bytes, position: int | None) -> None:
        """Add the request digest of the record at this position of a shard. None means the last record."""
        requests = self._requests.get(number, b"")
        size = len(request)
        added = size.to_bytes(_LENGTH_BYTES) + request
        if position is None:
            self._requests[number] = requests + added
        else:
            start = _start_of_request(requests, position)
            self._requests[number] = requests[:start] + added + requests[start:]
        self._request_bytes += _LENGTH_BYTES + size

    def _remove(self, number: int, position: int) -> None:
        """Remove the record at this position of a shard."""
        shard = self._shards[number]
        self._replace(number, shard[:position] + shard[position + _RECORD.size :])
        if requests := self._requests.get(number):
            start = _start_of_request(requests, position)
            self.set_requests(number, requests[:start] + requests[_end_of_request(requests, start) :])

    def set_requests(self, number: int, requests: bytes) -> None:
        """Replace the request digests of a shard."""
        self._request_bytes += len(requests) - len(self._requests.pop(number, b""))
        if requests:
            self._requests[number] = requests

    def _replace(self, number: int, shard: bytes) -> None:
        self.count += (len(shard) - len(self._shards.pop(number, b""))) // _RECORD.size
        if shard:
            self._shards[number] = shard
            self._first_ends.put(number, _expiry_of_record(shard, 0))
        else:
            self._first_ends.remove(number)

    # Snapshots

    def save(self) -> Iterator[tuple[Any, ...]]:
        """Return parts that later entries do not change.

        Format 5 has two tables, of expiries and of receipts. While the number of keys is limited, these follow the
        shards, which that format takes for the history of an unknown object, and ignores.
        """
        shards, long, is_limited = sorted(self._shards.items()), self._long.snapshot(), self.is_limited
        step = max(1, len(shards) * _CHUNK_BYTES // max(1, self.count * _RECORD.size))
        schemas = dict(self.schemas)
        requests = dict(self._requests)

        def parts() -> Iterator[tuple[Any, ...]]:
            if schemas and shards:
                yield "history", RESULT_SCHEMAS, schemas
            for some in (shards[start : start + step] for start in range(0, len(shards), step)):
                yield "history", RECEIPTS, some
                if their_requests := [(number, requests[number]) for number, _ in some if number in requests]:
                    yield "history", REQUEST_DIGESTS, their_requests
                if is_limited:
                    digests, ends, _, short = zip(
                        *_RECORD.iter_unpack(b"".join(shard for _, shard in some)), strict=True
                    )
                    keys = [*map(bytes.decode, digests)]
                    yield "receipts", 0, keys, ends
                    yield "receipts", 1, keys, short
            yield from (("receipts", 1, *part) for part in iter(long.read, None))

        return parts()

    def restore_shards(self, shards: list[tuple[int, bytes]]) -> None:
        self._has_restored_shards = True
        for number, shard in shards:
            self._replace(number, shard)

    def restore_rows(self, table: int, digests: list[str], values: list[bytes]) -> None:
        """Read a part of a table of format 5."""
        if self._has_restored_shards:
            if table == 1 and len(values[0]) > _SHORT_BYTES_MAX:
                self._long.extend(digests, values)
            return
        for digest, value in zip(digests, values, strict=True):
            end = value if table == 0 else _expiry_of_record(*self._locate(digest)[1:])
            self._put(digest, end, ANY_CALL, b"" if table == 0 else value)


@functools.lru_cache(16)  # an entry needs it three times
def _digest_field(digest: object) -> bytes:
    """Return a key's digest as the first field of a record.

    A sound digest is ASCII of that length already. But a client may send anything, and that must not raise in `apply`.
    """
    return str(digest).encode("ascii", "replace")[:_DIGEST_BYTES].ljust(_DIGEST_BYTES)


def _expiry_of_record(shard: bytes, position: int) -> bytes:
    """Return when the record at this position of a shard expires, as an encoded time."""
    start = position + _DIGEST_BYTES
    return shard[start : start + _TIME_BYTES]


def _start_of_request(requests: bytes, position: int) -> int:
    """Return where the request digest of the record at this position of a shard begins, with its length."""
    start = 0
    for _ in range(position // _RECORD.size):
        start += _LENGTH_BYTES + (requests[start] << 8 | requests[start + 1])
    return start


def _end_of_request(requests: bytes, start: int) -> int:
    return start + _LENGTH_BYTES + int.from_bytes(requests[start : start + _LENGTH_BYTES])


def _position_after(shard: bytes, end: bytes) -> int:
    """Return the position of the first record that expires after `end`."""
    if not shard or _expiry_of_record(shard, len(shard) - _RECORD.size) <= end:
        return len(shard)
    return _RECORD.size * bisect.bisect(
        range(0, len(shard), _RECORD.size), end, key=lambda at: _expiry_of_record(shard, at)
    )
