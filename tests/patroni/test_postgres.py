"""PostgreSQL under Patroni on aioraft loses no acknowledged row, and recovers by itself: `make test-patroni`."""

from __future__ import annotations

import contextlib
import pathlib
import shutil
import sys
from collections.abc import Iterator

import pytest

from tests.patroni.postgres_machines import DEADLINE_S, TTL_S, Machines, Writer, three_machines

pytestmark = pytest.mark.timeout(10 * DEADLINE_S)

ETCD = shutil.which("etcd")
WRITE_PAUSE_MAX_S = TTL_S + 10
"""The longest allowed pause of writes when the primary is lost: the leader key has to expire first."""


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with three_machines(tmp_path_factory.mktemp("machines")) as machines:
        yield machines


@contextlib.contextmanager
def writing(machines: Machines, what: str) -> Iterator[Writer]:
    """Write during the block; then check that the cluster recovers, and each machine has all acknowledged rows."""
    machines.wait_until_healthy()
    with Writer(machines) as writer:
        writer.wait_for_more()
        yield writer
        writer.wait_for_more()
        machines.wait_until_healthy()
    sys.stdout.write(
        f"{what}: {len(writer.acknowledged)} rows, writes stood still for {writer.longest_pause_s:.1f} s\n"
    )
    for machine in machines.all:
        assert set(writer.acknowledged) <= machines.rows(machine, writer.acknowledged[-1]), machine.name


def test_the_primary_is_killed(machines: Machines) -> None:
    with writing(machines, "the primary killed") as writer:
        old_primary = machines.primary()
        old_primary.kill()
        writer.wait_for_more()
        assert machines.primary() is not old_primary
        old_primary.start()
    assert writer.longest_pause_s < WRITE_PAUSE_MAX_S


def test_all_are_killed_at_once(machines: Machines) -> None:
    with writing(machines, "all three killed"):
        for machine in machines.all:
            machine.kill()
        for machine in machines.all:
            machine.start()


def test_a_disk_is_lost(machines: Machines) -> None:
    with writing(machines, "a disk lost") as writer:
        old_primary = machines.primary()
        old_primary.kill()
        old_primary.lose_disk()
        old_primary.start()
    assert writer.longest_pause_s < WRITE_PAUSE_MAX_S


def test_a_disk_is_full_and_freed(machines: Machines) -> None:
    with writing(machines, "a disk full") as writer:
        primary = machines.primary()
        primary.fill_disk()
        writer.wait_for_failure()
        primary.free_disk()


@pytest.mark.skipif(ETCD is None, reason="etcd is not installed here")
def test_the_write_pause_has_the_same_bound_with_etcd(tmp_path: pathlib.Path) -> None:
    """For comparison: the same bound holds with etcd."""
    with three_machines(tmp_path, ETCD) as machines:
        with writing(machines, "the primary killed, with etcd") as writer:
            old_primary = machines.primary()
            old_primary.kill()
            writer.wait_for_more()
            old_primary.start()
        assert writer.longest_pause_s < WRITE_PAUSE_MAX_S
