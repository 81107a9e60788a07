"""A node whose cluster has removed it sets its files aside, so that it can join as a new member. Nothing is deleted."""

from __future__ import annotations

import logging
import pathlib

from ..._core import AdminClient
from .._compat.errors import says_id_retired
from .._errors import ConfigError
from .._system import files
from .._wire._admin import AdminError
from ._state_folder import FOLDER_NAME

_log = logging.getLogger("aioraft.node")

_FILES = (FOLDER_NAME, "log", "snapshots", "guard", "WORKING", "reserve", "FORMAT")
"""What a node keeps in its data directory, except its locks. Files of the application stay where they are."""
_ASK_TIMEOUT_S = 2.0


async def is_retired(seed: AdminClient, name: str, node_id: int, founder: int) -> bool:
    """Whether `seed` says that it has removed this id from the cluster that has a founder of this identity."""
    try:
        await seed.join(name, founder, "", {"former_id": str(node_id)}, _ASK_TIMEOUT_S)
    except AdminError as error:
        return error.kind == "retired" or (error.kind == "refused" and says_id_retired(error))
    finally:
        seed.give_up()
    return False


def set_aside(data_dir: str, folder: str) -> None:
    """Move a node's files into `folder`. That is inside the directory, which may be the root of a volume."""
    top = pathlib.Path(data_dir)
    partial = top / f"{folder}.part"
    try:
        with (top / "LOCK").open("a") as lock:
            files.lock(lock.fileno())
            partial.mkdir(exist_ok=True)
            files.sync_directory(top)
            for name in _FILES:
                if (top / name).exists():
                    (top / name).rename(partial / name)
            files.sync_directory(partial)
            files.sync_directory(top)
            partial.rename(top / folder)
            files.sync_directory(top)
    except OSError as error:
        raise ConfigError(
            f"data_dir = {data_dir!r} belongs to a removed node, and its files cannot be moved aside ({error}): stop "
            "any process that uses it, or use an empty directory"
        ) from error
    _log.warning(
        "%s",
        f"this node was removed from its cluster, and joins as a new member. Its previous data is in {top / folder}: "
        "delete it when you no longer need it",
    )


def finish_setting_aside(data_dir: str) -> bool:
    """Complete a `set_aside` that a crash has interrupted. Return whether files were ever set aside here."""
    for partial in list(pathlib.Path(data_dir).glob("forgotten-*.part")):
        set_aside(data_dir, partial.stem)
    return any(pathlib.Path(data_dir).glob("forgotten-*"))
