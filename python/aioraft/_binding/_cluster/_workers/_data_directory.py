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
from ...._test_run import is_started_by_tests
from ..._errors import ConfigError, RaftError
from ..._runtime import runtime
from ..._system import files
from .._endpoint_file import FOLDER, LOCK_FILE, EndpointFile
from .._env_names import variable_name
from ._lock_file import try_lock
from ._settings_from_env import Environment

_log: Final = logging.getLogger("aioraft.node")


def prepare_directory(data_dir: str, environment: Environment) -> None:
    """Create the data directory and the workers' folder in it. Raises OSError.

    Warns of a likely mistake: a new, empty store at a path that no variable has given in full.
    """
    if (
        files.create_durably(pathlib.Path(data_dir))
        and not environment.names_directory
        and not environment.is_temporary
    ):
        _log.warning(
            "aioraft created a new, empty store in %s. To use another one, set %s to its absolute path",
            data_dir,
            variable_name(environment.variables, "data_dir"),
        )
    pathlib.Path(data_dir, FOLDER).mkdir(0o700, exist_ok=True)


def check_test_isolation(environment: Environment) -> None:
    """Raise `ConfigError` if a test's subprocess would use the default directory, because it lacks the test run's."""
    if environment.has_default_directory and not environment.is_temporary and is_started_by_tests():
        raise ConfigError(
            f"a test has started this process, which must not use the application's data in {environment.data_dir}: "
            "import aioraft in the test and pass its environment on, or set "
            f"{variable_name(environment.variables, 'data_dir')} to a temporary directory"
        )


def check_still_in_place(data_dir: str) -> None:
    """Raise `ConfigError` if the directory has gone since `prepare_directory`. The only member would otherwise
    bootstrap an empty store in its place.
    """
    if not os.path.isdir(os.path.join(data_dir, FOLDER)):
        raise ConfigError(
            f"the data directory {data_dir} was deleted or moved while this worker ran: put it back, or restart all "
            "workers with its new path"
        )


def is_log_locked(data_dir: str) -> bool:
    """Return whether some process, possibly this one, holds the lock that a node takes on its data directory."""
    with contextlib.suppress(OSError), open(os.path.join(data_dir, "LOCK"), "r+b") as file:
        return not try_lock(file.fileno())
    return False


def why_must_not_host(data_dir: str, environment: Environment, *, is_main: bool) -> str | None:
    """Return why this process must not run the node of `data_dir`, but only connect to it; None if it may run it.

    `is_main` says that a web application uses the worker.
    """
    with contextlib.suppress(OSError):  # there is no directory yet, or the start reports the error
        if (owner := _other_owner(data_dir, is_main=is_main)) is not None:
            return f"it belongs to user {owner}, who could not open files created by root: run this as that user"
    if not environment.has_peers and _belongs_to_member(data_dir):
        seeds, members = (variable_name(environment.variables, key) for key in ("seeds", "members"))
        return (
            f"it belongs to a member of a cluster, and this process has neither {seeds} nor "
            f"{members}: give it the member's variables"
        )
    return None


def _belongs_to_member(data_dir: str) -> bool:
    """Return whether the directory belongs to a member of a cluster with several nodes."""
    endpoint = EndpointFile.read(data_dir)
    if endpoint is not None:
        return endpoint.has_peers and len(endpoint.members) > 1
    with contextlib.suppress(RaftError, OSError):
        # No worker has published an endpoint here, so count the initial members that the node itself has stored.
        return (found := recorded(data_dir)) is not None and len(found["founders"]) > 1
    return False


if sys.platform == "win32":

    def _other_owner(data_dir: str, *, is_main: bool) -> int | None:
        """Return None: the check for root, below, does not apply to Windows."""
        return None

else:
    import pwd

    def _other_owner(data_dir: str, *, is_main: bool) -> int | None:
        """If this process is root and the directory's files belong to another user, return that user's ID.

        Files that root created there would lock that user out. File permissions stop all other users, but not root.
        """
        if os.geteuid() != 0:
            return None
        used = [path for name in ("LOCK", LOCK_FILE) if os.path.exists(path := os.path.join(data_dir, name))]
        owner = os.stat(used[0] if used else data_dir).st_uid
        # In a container, a service often runs as root, on an empty volume that belongs to a user of the host.
        if owner == 0 or (not used and (is_main or runtime.serves() or not _has_account(owner))):
            return None
        with tempfile.TemporaryFile(dir=data_dir) as probe:  # some file systems give all files one owner
            return None if os.fstat(probe.fileno()).st_uid == owner else owner

    def _has_account(user: int) -> bool:
        """Return whether this system has an account with the user ID. A container has none for its host's users."""
        try:
            pwd.getpwuid(user)
        except KeyError:
            return False
        return True
