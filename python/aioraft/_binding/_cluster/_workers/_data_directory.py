"""Creates the data directory of `Node.from_env`, and says which processes must not run its node."""

from __future__ import annotations

import contextlib
import logging
import os
import pathlib
import sys
import tempfile
from typing import Final

from ...._core import recorded
from ..._errors import RaftError
from ..._runtime import runtime
from ..._system import files
from .._endpoint_file import DEFAULT_DIR, FOLDER, LOCK_FILE, EndpointFile
from .._env_settings import variable_name
from ._environment import Environment
from ._lock_file import try_lock

_log: Final = logging.getLogger("aioraft.node")


def prepare_directory(data_dir: str, environment: Environment) -> None:
    """Raises OSError."""
    if (
        os.path.isdir(data_dir)
        and runtime.is_under_test()
        and os.path.abspath(data_dir) == os.path.abspath(DEFAULT_DIR)
    ):
        _log.warning(
            "this test uses the application's own data in %s: set %s to a temporary directory",
            data_dir,
            variable_name(environment.variables, "data_dir"),
        )
    if files.create_durably(pathlib.Path(data_dir)) and not environment.names_directory:
        _log.warning(
            "aioraft created a new, empty store in %s. To use another one, set %s to its absolute path",
            data_dir,
            variable_name(environment.variables, "data_dir"),
        )
    pathlib.Path(data_dir, FOLDER).mkdir(0o700, exist_ok=True)


def is_log_locked(data_dir: str) -> bool:
    with contextlib.suppress(OSError), open(os.path.join(data_dir, "LOCK"), "r+b") as file:
        return not try_lock(file.fileno())
    return False


def why_unfit(data_dir: str, environment: Environment, *, is_main: bool) -> str | None:
    """Return why this process may only use a node that another one runs."""
    with contextlib.suppress(OSError):  # there is no directory yet, or the start reports the error
        if (owner := _other_owner(data_dir, is_main=is_main)) is not None:
            return f"it belongs to user {owner}, who could not open files created by root: run this as that user"
    if not environment.has_peers and _is_of_member(data_dir):
        seeds, members = (variable_name(environment.variables, it) for it in ("seeds", "members"))
        return (
            f"it belongs to a member of a cluster, and this process has neither {seeds} nor "
            f"{members}: give it the member's variables"
        )
    return None


def _is_of_member(data_dir: str) -> bool:
    notice = EndpointFile.read(data_dir)
    if notice is not None:
        return notice.has_peers and len(notice.members) > 1
    with contextlib.suppress(RaftError, OSError):
        return (found := recorded(data_dir)) is not None and len(found["founders"]) > 1
    return False


if sys.platform == "win32":

    def _other_owner(data_dir: str, *, is_main: bool) -> int | None:
        return None

else:
    import pwd

    def _other_owner(data_dir: str, *, is_main: bool) -> int | None:
        """Permissions stop all other users, but not root."""
        if os.geteuid() != 0:
            return None
        used = [path for it in ("LOCK", LOCK_FILE) if os.path.exists(path := os.path.join(data_dir, it))]
        owner = os.stat(used[0] if used else data_dir).st_uid
        # In a container, a service often runs as root, on an empty volume that belongs to a user of the host.
        if owner == 0 or (not used and (is_main or runtime.serves() or not _has_account(owner))):
            return None
        with tempfile.TemporaryFile(dir=data_dir) as probe:  # some file systems give all files one owner
            return None if os.fstat(probe.fileno()).st_uid == owner else owner

    def _has_account(user: int) -> bool:
        try:
            pwd.getpwuid(user)
        except KeyError:
            return False
        return True
