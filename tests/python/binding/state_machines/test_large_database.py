"""A SQLite state that may be larger than memory (rule D5). `make test-large` runs this with 3 GiB."""

from __future__ import annotations

import os
import pathlib
import shutil
import sys
import time
from collections.abc import Iterator

import pytest

from tests.support.processes import reserved_addresses
from tests.support.programs.sqlite_node import MEMORY_BYTES, Running, running
from tests.support.waiting import until

pytestmark = pytest.mark.processes

MIB = int(os.environ.get("AIORAFT_DATABASE_MIB", "48"))
LOG_BYTES = (MIB << 20) // 12  # the default, for 3 GiB


def figure(node: Running, file: str, name: str) -> int:
    return int(pathlib.Path(f"/proc/{node.process.pid}/{file}").read_text().split(f"{name}:")[1].split()[0])


@pytest.fixture
def folder(tmp_path: pathlib.Path) -> Iterator[pathlib.Path]:
    yield tmp_path
    shutil.rmtree(tmp_path)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.timeout(120 + MIB)
@pytest.mark.asyncio
@pytest.mark.nightly
async def test_a_restart_does_not_read_the_state_and_a_new_node_catches_up(folder: pathlib.Path) -> None:
    def report(what: str, node: Running, began_s: float) -> None:
        read, written = (figure(node, "io", name) >> 20 for name in ("rchar", "wchar"))
        peak, took_s = figure(node, "status", "VmHWM") >> 10, time.monotonic() - began_s
        sys.stdout.write(f"{what}: {took_s:.1f} s, MiB: {read} read, {written} written, {peak} of memory\n")
        assert peak << 20 < MEMORY_BYTES

    def has_only_bookmarks() -> bool:
        names = [file.name for file in folder.glob("second/snapshots/*.snapshot")]
        return all(int(name.split("-")[3], 16) < 10_000 for name in names)

    with reserved_addresses(2) as addresses:
        seed, stored, reads = addresses[1], 0, []
        for more in (MIB // 6, MIB - MIB // 6, 0):
            began_s = time.monotonic()
            async with running(folder / "first", seed, seed, LOG_BYTES) as first:
                await first.ask("0")
                report(f"start with {stored} MiB", first, began_s)
                reads.append(figure(first, "io", "rchar"))
                stored += more
                assert await first.ask(str(more)) == {"count": 4 * stored, "checksum": 0, "snapshot": 0, "restore": 0}
                if more:
                    report(f"adding {more} MiB", first, began_s)
                    continue
                assert reads[2] - reads[1] < (MIB << 20) * 2 // 3  # the log's length varies

                began_s = time.monotonic()
                async with running(folder / "second", addresses[2], seed, LOG_BYTES) as second:
                    await second.ask("0")
                    report("a new node", second, began_s)
                    report("its leader", first, began_s)
                    ours, theirs = await first.ask("checksum"), await second.ask("checksum")
                    assert (ours["snapshot"], theirs) == (1, ours | {"snapshot": 0, "restore": 1})
                    await until(has_only_bookmarks, "the removal of the received snapshot")
