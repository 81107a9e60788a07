"""This release reads the forms in which nodes and clients of 0.6.0 differ. `tests/upgrade` runs that release itself."""

import msgspec
import pytest

import aioraft
from aioraft._binding._compat.previous_release import from_node
from aioraft._binding._wire._outcomes import error_of
from aioraft.objects import Dict

pytestmark = pytest.mark.unit


def test_a_memory_limit_error_is_restored_from_its_base_class():
    sent = b'\x01["aioraft._errors", "NotCommittedError", "", ["it is full", "MemoryLimitError"]]'
    restored = from_node(error_of(sent))
    assert (type(restored), restored.args) == (aioraft.MemoryLimitError, ("it is full",))


@pytest.mark.parametrize(("query", "sent"), [("items", ["a/"]), ("keys", ["a/", "a/1", 5])])
def test_a_short_call_gets_the_defaults_of_the_later_arguments(query, sent):
    signature = Dict[int]()._schema().queries[query]
    full = signature.encode(tuple(sent), {})
    assert len(msgspec.msgpack.decode(full)) == 5
    assert signature.read_arguments(msgspec.msgpack.encode(sent)) == signature.read_arguments(full)
