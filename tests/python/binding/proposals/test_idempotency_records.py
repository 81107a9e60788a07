"""`IdempotencyRecords` against a dict, through snapshots of this format and of format 5."""

import random

import pytest

from aioraft.objects._replica._transactions._idempotency_records import IdempotencyRecords
from aioraft.objects._replica._transactions._transaction_applier import SavedLedger
from aioraft.objects._transactions._idempotency_fingerprints import request_digest
from aioraft.objects._wire._transactions import Receipt, RequestKey, digest_key

pytestmark = pytest.mark.unit

MARK, OTHER = b"callbody", b"elsebody"


def through_format_5(parts):
    tables = {}, {}
    for _, table, keys, values in (part for part in parts if part[0] == "receipts"):
        tables[table].update(zip(keys, values, strict=True))
    return [("receipts", at, [*table], [*table.values()]) for at, table in enumerate(tables) if table]


@pytest.mark.parametrize("way", ["limited", "unlimited", "format 5"])
def test_keys_are_kept_for_exactly_their_lifetime(way):
    draw, receipts, model = random.Random(1), IdempotencyRecords(), {}
    digests = [f"a{n % 3}{n:018}" for n in range(60)]
    for index in range(1, 1000):
        now, digest = index / 4, draw.choice(digests)
        model = {it: kept for it, kept in model.items() if kept[0] > now}
        assert receipts.find(digest, now, MARK) == model.get(digest, (0, None))[1]
        if digest not in model:
            key, receipt = RequestKey(digest, draw.choice([1.0, 20.0])), Receipt(index, bytes(draw.randrange(30)))
            receipts.add(key, MARK, now, receipt)
            model[digest] = now + key.lifetime_s, receipt
        if index % 50 == 0:
            receipts.is_limited, saved = way != "unlimited", SavedLedger()
            for part in through_format_5(receipts.save()) if way == "format 5" else receipts.save():
                saved.read(*part)
            receipts = saved.receipts
            receipts.expire(now)
            assert receipts.count == len(model)
            assert (receipts.find(digest, now, OTHER).error is None) == (way == "format 5")
    receipts.expire(1000.0)
    assert receipts.size() == (0, 0, 0)


def test_each_key_keeps_its_own_request_digest():
    draw, receipts, model = random.Random(1), IdempotencyRecords(), {}
    for index in range(1, 1000):
        now, digest = index / 4, f"a{draw.randrange(3)}{draw.randrange(20):018}"
        model = {it: kept for it, kept in model.items() if kept[0] > now}
        if digest in model:
            _, request = model[digest]
            assert receipts.find(digest, now, MARK + request).error is None
            assert (
                receipts.find(digest, now, MARK + request_digest(bytes(12), has_fingerprint=False)).error is None
            ) == (not request)
        else:
            key = RequestKey(digest, draw.choice([1.0, 20.0]))
            request = request_digest(draw.randbytes(draw.choice([12, 18, 252])), has_fingerprint=False)
            request = b"" if index < 30 or draw.random() < 0.3 else request
            receipts.add(key, MARK + request, now, Receipt(index, b""))
            model[digest] = now + key.lifetime_s, request
        if index % 50 == 0:
            saved = SavedLedger()
            for part in receipts.save():
                saved.read(*part)
            assert saved.receipts.size() == receipts.size()
            receipts = saved.receipts
            receipts.expire(now)
    receipts.expire(1000.0)
    assert receipts.size() == (0, 0, 0)


@pytest.mark.slow
def test_a_key_is_small():
    receipts = IdempotencyRecords()
    for number in range(30_000):
        receipts.add(RequestKey(digest_key(str(number), ""), 1.0), MARK, 0.0, Receipt(number, b"\xc0"))
    rows, size_bytes, count = receipts.size()
    assert (rows, count) == (0, 30_000)
    assert size_bytes < 110 * count
