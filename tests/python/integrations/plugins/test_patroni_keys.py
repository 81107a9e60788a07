"""`aioraft._patroni._node.Keys`: what Patroni stores, and who holds its locks."""

from __future__ import annotations

from typing import Any

import pytest

from aioraft._patroni._node import Keys
from tests.support.replicas import Replicas, alone

pytestmark = pytest.mark.unit

TTL_S = 20.0


def take(replicas: Replicas, name: str, **options: Any) -> Any:
    return replicas.apply(Keys.take.encode("it", "leader", name, TTL_S, **options))


def renew(replicas: Replicas, name: str) -> Any:
    return replicas.apply(Keys.renew.encode("it", "leader", name, TTL_S))


def test_a_lock_has_one_holder_until_it_expires() -> None:
    replicas = alone(Keys)
    assert [take(replicas, "a"), take(replicas, "b"), renew(replicas, "b")] == [True, False, False]
    replicas.pass_time(TTL_S - 1)
    assert renew(replicas, "a")
    replicas.pass_time(TTL_S - 1)
    assert not take(replicas, "b")
    replicas.pass_time(1)
    assert take(replicas, "b")
    assert not renew(replicas, "a")
    assert take(replicas, "a", by_force=True)
    assert not renew(replicas, "b")


def test_an_expired_lock_can_be_renewed_only_by_its_last_holder() -> None:
    replicas = alone(Keys)
    assert not renew(replicas, "a"), "it never had it"
    take(replicas, "a")
    replicas.pass_time(TTL_S)
    replicas.restart()
    assert renew(replicas, "a")
    replicas.pass_time(TTL_S)
    assert take(replicas, "b")
    assert replicas.apply(Keys.remove.encode("it", "leader", value="b"))
    assert not renew(replicas, "a"), "it is free, and b may have changed everything"
    assert renew(replicas, "b")


def test_keys_are_written_and_removed_under_conditions() -> None:
    replicas = alone(Keys)

    def write(value: str, **conditions: Any) -> Any:
        return replicas.apply(Keys.write.encode("it", "sync", value, **conditions))

    def remove(**conditions: Any) -> Any:
        return replicas.apply(Keys.remove.encode("it", "sync", **conditions))

    assert write("1", exists=True) == write("1", version=1) == 0
    first = write("1", exists=False)
    second = write("2", version=first)
    assert 0 < first < second
    assert write("3", exists=False) == write("3", version=first) == 0
    assert [remove(version=first), remove(value="1"), remove(version=second)] == [False, False, True]
    assert [remove(version=second), remove(value="2"), remove()] == [False, False, True]


def test_remove_under_also_forgets_a_locks_last_holder() -> None:
    replicas = alone(Keys)
    take(replicas, "a")
    replicas.apply(Keys.write.encode("it", "other", "stays"))
    assert replicas.apply(Keys.remove_under.encode("it", "lead"))
    assert not renew(replicas, "a")
    assert list(replicas.target("it")._items) == ["other"]
