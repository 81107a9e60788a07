"""aioraft.objects._wire._queries: they keep the bytes of released nodes, and are checked against their types."""

import pytest
from msgspec import msgpack

import aioraft
from aioraft.objects._wire._queries import RunQuery, WasApplied, decode_object_query, encode_object_query

pytestmark = pytest.mark.unit


@pytest.mark.parametrize(
    ("question", "sent"),
    [
        (RunQuery("a", "get", b"x"), ["query", "a", "get", b"x"]),
        (RunQuery("a", "get", b"x", 2), ["query", "a", "get", b"x", 2]),
        (WasApplied(1, 2), ["transaction", "verdict", 1, 2]),
    ],
)
def test_the_encoding(question, sent):
    assert encode_object_query(question) == msgpack.encode(sent)
    assert decode_object_query(msgpack.encode(sent)) == question


@pytest.mark.parametrize("sent", [5, [], [[]], ["later"], ["builds", "text"], ["builds", b"", 1], ["transaction"]])
def test_another_form_is_refused(sent):
    with pytest.raises(aioraft.ConfigError, match="newer"):
        decode_object_query(msgpack.encode(sent))
