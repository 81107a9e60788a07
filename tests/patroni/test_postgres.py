"""PostgreSQL under Patroni on aioraft loses no acknowledged row, and recovers by itself: `make test-patroni`."""

from __future__ import annotations

import contextlib
import pathlib
import shutil
import sys
from collections.abc import Iterator

import pytest

from postgres_machines import DEADLINE_S, TTL_S, Machines, Writer, three_machines

pytestmark = pytest.mark.timeout(10 * DEADLINE_S)

ETCD = shutil.which("etcd")
STILL_S = TTL_S + 10
"""The longest allowed pause of writes when the primary is lost: the leader key has to expire first."""


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with three_machines(tmp_path_factory.mktemp("machines")) as machines:
        yield machines


@contextlib.contextmanager
def selling(machines: Machines, what: str) -> Iterator[Writer]:
    """Write during the block; then check that the cluster recovers, and each machine has all acknowledged rows."""
    machines.wait_until_whole()
    with Writer(machines) as writer:
        writer.wait_for_more()
        yield writer
        writer.wait_for_more()
        machines.wait_until_whole()
    sys.stdout.write(f"{what}: {len(writer.acknowledged)} rows, writes stood still for {writer.pause_s:.1f} s\n")
    for machine in machines.all:
        assert set(writer.acknowledged) <= machines.rows(machine, writer.acknowledged[-1]), machine.name


def test_the_primary_is_killed(machines: Machines) -> None:
    with selling(machines, "the primary killed") as writer:
        former = machines.primary()
        former.kill()
        writer.wait_for_more()
        assert machines.primary() is not former
        former.start()
    assert writer.pause_s < STILL_S


def test_all_are_killed_at_once(machines: Machines) -> None:
    with selling(machines, "all three killed"):
        for machine in machines.all:
            machine.kill()
        for machine in machines.all:
            machine.start()


def test_a_disk_is_lost(machines: Machines) -> None:
    with selling(machines, "a disk lost") as writer:
        former = machines.primary()
        former.kill()
        former.lose_disk()
        former.start()
    assert writer.pause_s < STILL_S


def test_a_disk_is_full_and_freed(machines: Machines) -> None:
    with selling(machines, "a disk full") as writer:
        primary = machines.primary()
        primary.fill_disk()
        writer.wait_for_failure()
        primary.free_disk()


@pytest.mark.skipif(ETCD is None, reason="etcd is not installed here")
def test_writes_stand_still_as_long_with_etcd(tmp_path: pathlib.Path) -> None:
    """For comparison: the same bound holds with etcd."""
    with three_machines(tmp_path, ETCD) as machines:
        with selling(machines, "the primary killed, with etcd") as writer:
            former = machines.primary()
            former.kill()
            writer.wait_for_more()
            former.start()
        assert writer.pause_s < STILL_S
