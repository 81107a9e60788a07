"""`Dict.increment`: one command adds to a number, which keeps its expiry."""

from __future__ import annotations

from typing import Any, Literal

import pytest

from aioraft.objects import Dict
from tests.support.replicas import alone

pytestmark = pytest.mark.unit

increment, put = Dict[Any].increment.encode, Dict[Any].put.encode


def test_a_key_keeps_its_expiry_unless_it_is_renewed() -> None:
    replicas = alone(Dict[int])
    for key in ("kept", "renewed"):
        assert replicas.apply(increment("it", key, ttl=10)) == 1
    replicas.pass_time(6)
    assert replicas.apply(increment("it", "kept", 2, ttl=10)) == 3
    assert replicas.apply(increment("it", "kept", -4)) == -1
    assert replicas.apply(increment("it", "renewed", ttl=10, renew=True)) == 2
    replicas.restart()
    replicas.pass_time(6)
    assert dict(replicas.target("it")._items) == {"renewed": 2}
    replicas.pass_time(6)
    assert not replicas.target("it")._items


@pytest.mark.parametrize(("kind", "stored"), [(int, -3), (Any, -3), (str, "-3"), (bytes, b"-3"), (str | None, "-3")])
def test_the_sum_has_the_declared_type(kind: Any, stored: object) -> None:
    replicas = alone(Dict[kind])
    assert [replicas.apply(increment("it", "a", n)) for n in (2, -5)] == [2, -3]
    assert replicas.target("it")._items["a"] == stored


@pytest.mark.parametrize(
    ("kind", "value", "options", "error"),
    [
        *((Any, value, {}, ValueError) for value in (True, 1.0, "1.5", "", " 1", "\u0661", b"\x80", [1])),
        (int, 2**63 - 1, {}, OverflowError),
        (int, 1, {"ttl": 0, "renew": True}, ValueError),
        (int, None, {"ttl": -1}, ValueError),
        (int, None, {"create": False}, KeyError),
        (float, 1.5, {}, ValueError),
        (list[int], None, {}, ValueError),
        (Literal[0], 0, {}, ValueError),
    ],
)
def test_a_failure_changes_nothing(kind: Any, value: object, options: dict[str, Any], error: type[Exception]) -> None:
    replicas = alone(Dict[kind])
    if value is not None:
        replicas.apply(put("it", "a", value))
    with pytest.raises(error):
        replicas.apply(increment("it", "a", **options))
    target = replicas.target("it")
    assert (dict(target._items), dict(target._ends)) == ({} if value is None else {"a": value}, {})
