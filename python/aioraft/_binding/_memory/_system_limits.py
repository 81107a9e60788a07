"""The limits of this process's memory, and what counts against each. This differs between systems."""

from __future__ import annotations

import functools
import os
import pathlib
import sys
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ..._core import read_kernel_file

if sys.platform == "win32":
    from .._system.windows import memory_bytes
else:
    import resource

    _PAGE_BYTES: Final = resource.getpagesize()


class Limit(NamedTuple):
    """One memory limit, and how much counts against it now."""

    limit_bytes: int
    used_bytes: int
    counts_addresses: bool = False
    """Whether mapped memory counts, as for an rlimit. Otherwise only resident memory does."""


def limits() -> list[Limit]:
    """Return the limits as they are now. The machine's memory is always one of them."""
    if sys.platform == "win32":
        return [Limit(*memory_bytes())]
    else:
        machine_bytes = os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES
        if sys.platform == "darwin":
            # macOS has no cgroups, and does not enforce rlimits on `mmap`. Python can read only its peak memory.
            return [Limit(machine_bytes, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)]
        pages = (read_kernel_file("/proc/self/statm") or "0 0 0 0 0 0").split()
        mapped, resident, of_files, _, _, data = (int(count) * _PAGE_BYTES for count in pages[:6])
        found = [Limit(machine_bytes, resident - of_files), *cgroup_limits("/proc/self", machine_bytes)]
        for kind, used_bytes in ((resource.RLIMIT_DATA, data), (resource.RLIMIT_AS, mapped)):
            limit_bytes, _ = resource.getrlimit(kind)
            if limit_bytes > 0:  # no limit is -1
                found.append(Limit(limit_bytes, used_bytes, counts_addresses=True))
        return found


class _CgroupFiles(NamedTuple):
    """The names of the files and figures in which one version of cgroups reports memory."""

    limits: tuple[str, ...]
    usage: str
    reclaimable: tuple[str, ...]
    """The figures in `memory.stat` that count as usage, but which the kernel frees before it kills a process."""
    kernel_usage: str | None = None
    """Version 1 has one figure for all kernel memory. Only its caches of file names and inodes grow large, and they are
    reclaimable, so none of it counts."""


_CGROUP_FILES: Final = {
    "cgroup": _CgroupFiles(
        ("memory.limit_in_bytes",),
        "memory.usage_in_bytes",
        ("total_active_file", "total_inactive_file"),
        "memory.kmem.usage_in_bytes",
    ),
    # Above `memory.high`, the kernel throttles a process so much that its node seems to hang.
    "cgroup2": _CgroupFiles(
        ("memory.max", "memory.high"), "memory.current", ("active_file", "inactive_file", "slab_reclaimable")
    ),
}
"""By the type of the file system: versions 1 and 2."""


def cgroup_limits(process: str, machine_bytes: int) -> Iterator[Limit]:
    """Yield the limits below `machine_bytes` of a process's cgroup and its ancestors. `process` is its folder in
    /proc.
    """
    for folder, files, hides_ancestors in _cgroup_folders(process):
        found = [_read_number(f"{folder}/{name}") for name in files.limits]
        if hides_ancestors:  # as on ECS, where the task has the limit, and its containers have none
            found.append(_read_figures(folder).get("hierarchical_memory_limit", 0))
        if limit_bytes := min((limit for limit in found if 0 < limit < machine_bytes), default=0):
            figures = _read_figures(folder)
            reclaimable = sum(figures.get(name, 0) for name in files.reclaimable)
            if files.kernel_usage is not None:
                reclaimable += _read_number(f"{folder}/{files.kernel_usage}")
            yield Limit(limit_bytes, max(0, _read_number(f"{folder}/{files.usage}") - reclaimable))


def _read_figures(folder: pathlib.PurePath) -> dict[str, int]:
    """Return the numbers in a cgroup's `memory.stat` by name; empty if the file cannot be read."""
    lines = (line.partition(" ") for line in (read_kernel_file(f"{folder}/memory.stat") or "").splitlines())
    return {name: int(text) for name, _, text in lines if text.isdecimal()}


def _read_number(path: str) -> int:
    """Return the number in a cgroup file; 0 if the file is missing, or says "max"."""
    text = (read_kernel_file(path) or "").strip()
    return int(text) if text.isdecimal() else 0


@functools.cache
def _cgroup_folders(process: str) -> list[tuple[pathlib.PurePath, _CgroupFiles, bool]]:
    """Return the folders of the process's memory cgroup, and of those ancestors that are mounted. The flag is set
    for the topmost one of version 1, whose `memory.stat` has the tightest limit of the further ancestors.
    """
    paths: dict[str, pathlib.PurePath] = {}
    for line in (read_kernel_file(f"{process}/cgroup") or "").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or "memory" in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = pathlib.PurePath(path)
    found: list[tuple[pathlib.PurePath, _CgroupFiles, bool]] = []
    for line in (read_kernel_file(f"{process}/mountinfo") or "").splitlines():
        mount, _, system = line.partition(" - ")
        match mount.split(), system.split():
            case [_, _, _, root, mounted_at, *_], [kind, *_, options] if kind in paths:
                if kind == "cgroup2" or "memory" in options.split(","):
                    # In a container, the mount often begins at the container's own cgroup.
                    own = paths[kind].relative_to(root) if paths[kind].is_relative_to(root) else pathlib.PurePath()
                    found += [
                        (mounted_at / folder, _CGROUP_FILES[kind], kind == "cgroup" and not folder.parts)
                        for folder in (own, *own.parents)
                    ]
            case _:
                pass
    return found


def free_heap_bytes(limit: Limit) -> int:
    """Return how much memory counts against `limit` although `malloc` has it free. This can take milliseconds.

    Resident memory is returned to the kernel instead, so it no longer counts.
    """
    trim, count_free = _glibc()
    if limit.counts_addresses:
        return count_free()
    trim()
    return 0


@functools.cache
def _glibc() -> tuple[Callable[[], object], Callable[[], int]]:
    """Return two functions of glibc for `free_heap_bytes`: one returns free heap to the kernel, the other counts its
    bytes.

    Other C libraries lack them, and keep little free memory. There, `int` stands in as a function that returns 0.
    """
    if sys.platform == "win32":
        return int, int
    try:
        import ctypes  # only near the limit, and some builds of Python lack it

        library = ctypes.PyDLL(None)
    except (ImportError, OSError):
        return int, int

    class Mallinfo(ctypes.Structure):
        """glibc's `struct mallinfo2`. `fordblks` is the total size of the free blocks."""

        _fields_ = (("others", ctypes.c_size_t * 8), ("fordblks", ctypes.c_size_t), ("keepcost", ctypes.c_size_t))

    trim = getattr(library, "malloc_trim", None)
    info = getattr(library, "mallinfo2", None)
    if info is not None:
        info.restype = Mallinfo
    return (
        int if trim is None else functools.partial(trim, ctypes.c_size_t(0)),
        int if info is None else lambda: int(info().fordblks),
    )
