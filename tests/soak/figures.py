"""Measures the memory, threads and file descriptors of a process, and checks whether its memory grows."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import pathlib
import statistics
import time

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
TOLERANCE_BYTES = 2 * 1024 * 1024
"""The allowed growth in the second half of a run, for the allocator's normal fluctuation."""


@dataclasses.dataclass(frozen=True)
class ResourceUsage:
    """The measurements of a process at one moment."""

    at_s: float
    rss_bytes: int
    threads: int
    sockets: int
    files: int
    entries: int = 0
    """The last index of its node's log."""
    log_entries: int = 0
    """The number of entries in its node's log."""
    log_bytes: int = 0
    """The size of the log's files."""

    def __str__(self) -> str:
        return (
            f"{self.rss_bytes / 2**20:6.1f} MiB {self.threads:3} threads {self.sockets:3} sockets {self.files:3} files"
        )


def measure_process(pid: int) -> ResourceUsage:
    """Measure a process."""
    process = pathlib.Path(f"/proc/{pid}")
    resident_pages = int((process / "statm").read_text().split()[1])
    descriptors: list[str] = []
    for link in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it has just been closed
            descriptors.append(os.readlink(link))
    sockets = sum(target.startswith("socket:") for target in descriptors)
    threads = len(list((process / "task").iterdir()))
    return ResourceUsage(time.monotonic(), resident_pages * PAGE_BYTES, threads, sockets, len(descriptors) - sockets)


def check_memory(samples: list[ResourceUsage]) -> tuple[str, bool]:
    """Return a summary of the memory growth in the samples' second half, and whether it is within the tolerance."""
    half = samples[len(samples) // 2 :]
    first, last = half[0], half[-1]
    seconds, entries = last.at_s - first.at_s, last.entries - first.entries
    growth_bytes = (
        statistics.linear_regression([one.at_s for one in half], [one.rss_bytes for one in half]).slope * seconds
    )
    summary = (
        f"memory over the last {seconds:.0f} s and {entries:,} entries: {growth_bytes / 2**20:+.2f} MiB "
        f"by a straight line through {len(half)} samples, allowed {TOLERANCE_BYTES / 2**20:.2f} MiB"
    )
    return summary, growth_bytes <= TOLERANCE_BYTES
