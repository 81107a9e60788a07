"""The first start of a restored directory, which must not serve beside another cluster (rule M8).

The node listens before it asks. So of two that start at the same time, at least one finds the other. Meanwhile the core
refuses clients (src/io/driver/start.rs).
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
    """Mark an empty directory while the body waits for the backup, and restores it (rule M7).

    After an error that has left nothing else there, the mark goes again. After a kill it stays.
    """
    folder, is_marked, is_new = pathlib.Path(data_dir), False, False
    with contextlib.suppress(OSError):  # the restore says what is wrong with the directory
        is_new = ".." not in folder.parts and files.create_durably(folder, 0o777)
        if {it.name for it in folder.iterdir()} <= {"lost+found"}:
            (folder / _MARK).touch()
            is_marked = True
            files.sync_directory(folder)
    try:
        yield
    except Exception:
        with contextlib.suppress(OSError):
            if is_marked and {it.name for it in folder.iterdir()} <= {"lost+found", _MARK}:
                (folder / _MARK).unlink()
                if is_new:
                    folder.rmdir()
        raise


async def has_yet_to_serve(data_dir: str) -> bool:
    """Whether this is a restored directory that has never served. Raises `ConfigError` if its restore is unfinished."""
    if not _has_mark(data_dir):
        return False
    found = await runtime.to_thread(recorded, data_dir)
    if found is not None and found["peers"]:  # 0.2.0 has served, and left the mark
        note_serving(data_dir)
        return False
    return True


def _has_mark(data_dir: str) -> bool:
    return pathlib.Path(data_dir, _MARK).exists()


def note_serving(data_dir: str) -> None:
    pathlib.Path(data_dir, _MARK).unlink(missing_ok=True)


async def refuse_other_cluster(data_dir: str, others: Mapping[int, str], asker: SplitBrainGuard) -> None:
    """Raise `ConfigError` if one of the `others` has a cluster. This node has met no peer, so it is another one."""
    answers = await asyncio.gather(*map(asker.has_cluster, others.values()))
    for (member, address), has_cluster in zip(others.items(), answers, strict=True):
        if has_cluster:
            raise ConfigError(
                f"data_dir = {data_dir!r} was restored as a new cluster, and node {member} at {address} belongs to "
                "another cluster. Restore a backup on one machine only: stop all other nodes, start this one, and "
                "add them with empty directories. If only this member was broken, do not restore it: move this "
                "directory away, and replace the node (docs/operations/running.md#membership-changes)"
            )
