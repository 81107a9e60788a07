"""`aioraft._patroni.raft`: the holder of the leader key demotes PostgreSQL before another member can take the key."""

from __future__ import annotations

import contextlib
import math
import threading
import types
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import aioraft.sync
from aioraft._patroni import raft
from aioraft._patroni._node import OBJECT, Keys
from aioraft.objects import Objects
from tests.patroni.stores import make_store
from tests.support.replicas import Replicas

TTL_S, LOOP_WAIT_S, RETRY_TIMEOUT_S = 30, 10, 10
"""Patroni's defaults."""
NEVER = math.inf


class World:
    """A simulated clock, a replicated log that uses this clock, and a link with delays."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.log = Replicas(lambda: Objects({OBJECT: Keys()}))
        self.delays: Iterator[tuple[float, float]] = iter(())
        """The delays of each request and of its answer. Once they are used up, there is no delay."""

    def object(self, *_: object) -> World:
        return self

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return lambda *args, timeout, **options: self._request(name, timeout, *args, **options)

    def _request(self, name: str, timeout: float, *args: Any, **options: Any) -> Any:
        request_delay, answer_delay = next(self.delays, (0.0, 0.0))
        began = self.now
        if request_delay <= timeout:
            self.now += request_delay
            answer = self._apply(name, *args, **options)
            if request_delay + answer_delay <= timeout:
                self.now += answer_delay
                return answer
        self.now = began + timeout
        raise aioraft.ReadTimeoutError("no answer")

    def _apply(self, name: str, *args: Any, **options: Any) -> Any:
        self.log.pass_time(self.now - self.log.time)
        if name == "items":
            items = self.log.target(OBJECT)._items
            return {key: value for key, value in items.items() if key.startswith(args[0])}
        return self.log.apply(getattr(Keys, name).encode(OBJECT, *args, **options))

    def is_free(self) -> bool:
        """Whether another member can take the key now."""
        self.log.pass_time(self.now - self.log.time)
        self.log.restart()
        return "/service/shop/leader" not in self.log.target(OBJECT)._items

    # The methods of `threading.Event`, which the store uses for Patroni's sleep

    def wait(self, timeout: float) -> None:
        self.now += timeout

    def is_set(self) -> bool:
        return False

    def clear(self) -> None:
        pass


class Patroni:
    """The part of Patroni's loop in which a primary uses the store."""

    def __init__(self, world: World, store: Any) -> None:
        self.world, self.store = world, store
        self.next_run = world.now
        self.is_primary = store.attempt_to_acquire_leader()

    def cycle(self, *, renews: bool = True) -> None:
        """See `patroni.ha.Ha._run_cycle`."""
        try:
            cluster = self.store.get_cluster()
            if renews:
                self.is_primary = self.store.update_leader(cluster, 5)
            self.store.touch_member({})
        except raft.StoreError:
            self.is_primary = False

    def sleep(self) -> None:
        """See `patroni.__main__.Patroni.schedule_next_run`."""
        self.next_run += LOOP_WAIT_S
        if self.next_run <= self.world.now or self.store.watch(None, self.next_run - self.world.now):
            self.next_run = self.world.now


@contextlib.contextmanager
def primary() -> Iterator[tuple[World, Patroni]]:
    """Yield a world, and a primary that has just taken the leader key."""
    world = World()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(raft, "runtime", types.SimpleNamespace(steady=lambda: world.now))
        patch.setattr(aioraft.sync, "connect", lambda *_, **__: world)
        section = {"partner_addrs": ["127.0.0.1:1"]}
        store = make_store("pg-1", section, patronictl=True, ttl=TTL_S, retry_timeout=RETRY_TIMEOUT_S)
        store.event = world
        yield world, Patroni(world, store)


def test_the_primary_is_demoted_in_time_when_a_slow_link_breaks() -> None:
    with primary() as (world, patroni):
        patroni.sleep()
        # A cycle reads the cluster, renews the leader key, and writes the status and the member key.
        world.delays = iter([(0, 0), (0, 10), (0, 2), (0, 2), (0, 9), (NEVER, 0)])
        renewed_at = world.now
        patroni.cycle()
        assert patroni.is_primary
        patroni.sleep()
        patroni.cycle()
        assert not patroni.is_primary
        assert not world.is_free()
        assert world.now == renewed_at + TTL_S - raft._DEMOTION_S


@settings(deadline=None)
@given(
    st.lists(st.tuples(*[st.sampled_from([0, 0.5, 2, 5, 9, 10, NEVER])] * 2), max_size=40),
    st.lists(st.booleans(), min_size=8, max_size=8),
)
def test_the_key_never_expires_before_the_demotion_with_any_delays(
    delays: list[tuple[float, float]], renewals: list[bool]
) -> None:
    with primary() as (world, patroni):
        world.delays = iter(delays)
        for renews in renewals:
            patroni.cycle(renews=renews)
            assert not world.is_free()
            if not patroni.is_primary:
                break
            patroni.sleep()
            assert not world.is_free()


def test_a_late_answer_is_rejected() -> None:
    """Patroni's process is paused between a renewal and its answer, for as long as the leader key lives."""
    with primary() as (world, patroni):
        cluster = patroni.store.get_cluster()
        apply = world._apply

        def apply_then_pause(name: str, *args: Any, **options: Any) -> Any:
            world._apply = apply
            answer = apply(name, *args, **options)
            world.now += TTL_S
            return answer

        world._apply = apply_then_pause
        with pytest.raises(raft.StoreError, match="in time"):
            patroni.store.update_leader(cluster, 5)


def test_after_the_demotion_the_store_answers_again() -> None:
    with primary() as (world, patroni):
        world.now += TTL_S
        refused = []

        def call_as_the_rest_api() -> None:
            with pytest.raises(raft.StoreError):
                patroni.store.get_cluster()
            refused.append(True)

        thread = threading.Thread(target=call_as_the_rest_api)
        thread.start()
        thread.join()
        assert refused
        assert not patroni.store.touch_member({})
        patroni.cycle()
        assert not patroni.is_primary, "Patroni's loop must detect the expiry in this cycle"
        patroni.cycle()
        assert patroni.is_primary


def test_deleting_the_leader_key_clears_the_demotion_deadline() -> None:
    with primary() as (world, patroni):
        assert patroni.store.delete_leader(patroni.store.get_cluster().leader)
        world.now += TTL_S
        assert patroni.store.get_cluster().leader is None
        assert patroni.store.take_leader()
        world.now += TTL_S
        assert not patroni.store.take_leader()


def test_a_sleep_that_ends_early_does_not_lengthen_the_next_one() -> None:
    with primary() as (world, patroni):
        for _ in range(6):  # the third sleep ends at the deadline for the demotion
            began = world.now
            patroni.sleep()
            assert world.now - began <= LOOP_WAIT_S
            patroni.cycle(renews=False)
