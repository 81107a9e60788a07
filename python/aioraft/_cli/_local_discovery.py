"""Finds the node that `Node.from_env` runs for the application in the current folder."""

from __future__ import annotations

import contextlib
import glob
import os
from collections.abc import Iterable, Iterator

from aioraft._binding._cluster._default_directory import DEFAULT_DIR, default_directory
from aioraft._binding._cluster._endpoint_file import LOCK_FILE, EndpointFile
from aioraft._binding._cluster._env_settings import local_data_dir
from aioraft._binding._errors import ConfigError


def find_local_node() -> EndpointFile | None:
    """Return the endpoint of the local node. None unless exactly one runs: a command must not guess."""
    try:
        given = local_data_dir(os.environ)
    except ConfigError:  # no node starts with these variables
        return None
    if given is not None:
        return _only_running([given])
    found = [*glob.glob(f"*{os.sep}"), *_data_dirs_of_local_workers()]
    # During a test run, the default directory is another one, and the developer's own node must not be found.
    others = [folder for folder in found if os.path.realpath(folder) != os.path.realpath(DEFAULT_DIR)]
    return _only_running([default_directory(), *others])


def _only_running(folders: Iterable[str]) -> EndpointFile | None:
    distinct = set(map(os.path.realpath, folders))
    found = [endpoint for path in distinct if (endpoint := EndpointFile.read(path)) and endpoint.is_current(path)]
    return found[0] if len(found) == 1 else None


def _data_dirs_of_local_workers() -> Iterator[str]:
    """On Linux, yield the data directories of the workers whose current folder is this one."""
    for process in glob.glob("/proc/[0-9]*"):
        with contextlib.suppress(OSError):
            if os.readlink(f"{process}/cwd") == os.getcwd():
                for descriptor in os.listdir(f"{process}/fd"):
                    with contextlib.suppress(OSError):
                        folder, name = os.path.split(os.readlink(f"{process}/fd/{descriptor}"))
                        if name == LOCK_FILE:
                            yield folder
