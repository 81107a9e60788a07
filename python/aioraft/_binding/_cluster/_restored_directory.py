"""Checks the first start of a directory that was restored from a backup (rule M8).

It holds a new cluster, which must not serve beside another one. A marker file shows that it has not served yet. The
node listens before it asks the other members whether they have a cluster. So of two that start at the same time, at
least one finds the other. Meanwhile the driver refuses clients (src/io/driver/start.rs).
"""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
from collections.abc import Generator, Mapping
from typing import Final

from ..._core import recorded
from .._errors import ConfigError
from .._runtime import runtime
from .._system import files
from ._split_brain_guard import SplitBrainGuard

_MARK: Final = "RESTORED"
"""See src/io/storage/disk/restore_mark.rs."""


@contextlib.contextmanager
def marked_early(data_dir: str) -> Generator[None]:
    """Put the marker into an empty directory while the body waits for a backup and restores it, so that no node starts
    there with empty data (rule M7).

    After an error that has left nothing else there, the marker is deleted. After a kill it stays.
    """
    folder = pathlib.Path(data_dir)
    is_marked = False
    is_new = False
    with contextlib.suppress(OSError):  # the restore says what is wrong with the directory
        is_new = ".." not in folder.parts and files.create_durably(folder, 0o777)
        if {path.name for path in folder.iterdir()} <= {"lost+found"}:
            (folder / _MARK).touch()
            is_marked = True
            files.sync_directory(folder)
    try:
        yield
    except Exception:
        with contextlib.suppress(OSError):
            if is_marked and {path.name for path in folder.iterdir()} <= {"lost+found", _MARK}:
                (folder / _MARK).unlink()
                if is_new:
                    folder.rmdir()
        raise


async def has_yet_to_serve(data_dir: str) -> bool:
    """Whether this is a restored directory that has never served. Raises `ConfigError` if its restore is unfinished."""
    if not _has_mark(data_dir):
        return False
    # `recorded` reads what the node has stored about itself. It has "peers" only once it has met other nodes.
    found = await runtime.to_thread(recorded, data_dir)
    if found is not None and found["peers"]:  # 0.2.0 has served, and left the mark
        clear_restore_marker(data_dir)
        return False
    return True


def _has_mark(data_dir: str) -> bool:
    """Return whether the directory has the marker file of a restore."""
    return pathlib.Path(data_dir, _MARK).exists()


def clear_restore_marker(data_dir: str) -> None:
    """Delete the marker of a restore, so that later starts skip the check for another cluster."""
    pathlib.Path(data_dir, _MARK).unlink(missing_ok=True)


async def refuse_other_cluster(data_dir: str, others: Mapping[int, str], guard: SplitBrainGuard) -> None:
    """Raise `ConfigError` if one of `others`, the other listed members, has a cluster.

    The restored node has not met any peer yet, so that would be a different cluster.
    """
    answers = await asyncio.gather(*map(guard.has_cluster, others.values()))
    for (member, address), has_cluster in zip(others.items(), answers, strict=True):
        if has_cluster:
            raise ConfigError(
                f"data_dir = {data_dir!r} was restored as a new cluster, and node {member} at {address} belongs to "
                "another cluster. Restore a backup on one machine only: stop all other nodes, start this one, and "
                "add them with empty directories. If only this member was broken, do not restore it: move this "
                "directory away, and replace the node (docs/operations/running.md#membership-changes)"
            )
