"""Where the workers of a data directory reach its node: a Unix socket, or on Windows a named pipe."""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import sys

from ..._config import _SOCKET_PATH_BYTES_MAX, WORKERS_PIPE_PREFIX
from ..._errors import ConfigError
from ..._runtime import runtime
from .._env_names import variable_name

NOWHERE = f"unix:{WORKERS_PIPE_PREFIX if sys.platform == 'win32' else os.devnull}"
"""An address at which no node listens."""


def _digest(path: str) -> str:
    """Return a short name for a path, for a socket or pipe whose name cannot contain the path itself."""
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:32]


if sys.platform == "win32":

    def socket_path(data_dir: str) -> str:
        """Return the name of the pipe on which the node of `data_dir` listens for its workers."""
        return WORKERS_PIPE_PREFIX + _digest(os.path.normcase(os.path.realpath(data_dir)))

    def prepare_socket(path: str) -> None:
        """Do nothing: the node and its clients check who owns the pipe."""

else:

    def sockets_folder() -> str:
        """Return the folder for the sockets of data directories whose paths are too long. TMPDIR can be too long."""
        return f"/tmp/aioraft-{os.geteuid()}"  # noqa: S108 - `prepare_socket` checks its owner

    def socket_path(data_dir: str) -> str:
        """Return the path of the node's socket: in `data_dir`, or in `sockets_folder` if that would be too long to
        bind.
        """
        path = os.path.join(os.path.realpath(data_dir), "workers.sock")
        return path if len(os.fsencode(path)) <= _SOCKET_PATH_BYTES_MAX else f"{sockets_folder()}/{_digest(path)}.sock"

    def prepare_socket(path: str) -> None:
        """Create `sockets_folder` if `path` is in it. Another user who could write to it could pose as the node."""
        folder = sockets_folder()
        if os.path.dirname(path) != folder:
            return
        with contextlib.suppress(FileExistsError):
            os.mkdir(folder, 0o700)
        found = os.lstat(folder)
        if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o022:
            variable = variable_name(runtime.environment(), "client_socket")
            raise ConfigError(f"{folder} does not belong to this user alone: set {variable}")
