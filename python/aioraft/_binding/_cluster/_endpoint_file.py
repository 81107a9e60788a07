"""The file in which the node of `Node.from_env` publishes its addresses and members.

The other workers and the `aioraft` command read it from the data directory, to find the node.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
from typing import Any, Final

from .._system import files

LOCK_FILE: Final = "WORKERS"
"""The process that has the lock of this file in the data directory runs the node."""
FOLDER: Final = "processes"
"""Has the other files of the workers. None of them is data, so none is synced."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class EndpointFile:
    """The content of the file. Its field names are JSON keys that other releases read too."""

    card: str
    """The name of the publishing worker's profile in `FOLDER`, which it keeps locked while it is open."""
    cluster: str
    has_peers: bool
    """Whether its settings list seeds or members."""
    identity: str
    """As `Status.identity`."""
    socket: str
    """The path of the node's socket for workers."""
    listen: str
    address: str
    """Where a command on this machine reaches the node."""
    members: list[tuple[int, dict[str, Any]]]
    secret: str = dataclasses.field(repr=False)
    """Authenticates workers: other clients must not operate the node. Each run of the node has a new one."""
    lineage: int = 0
    """Identifies the cluster. 0 until that has formed, and from an earlier release."""
    peers: list[str] = dataclasses.field(default_factory=list[str])
    """The addresses of the other members, the connected ones first."""
    id: int = 0
    """The node's id. 0 from an earlier release."""
    configured_as: str = ""
    """The id or the name that its settings give it, as `member_of` returns them."""
    removal: str | None = None
    """The message of the `RemovedError` with which the node has stopped for good."""
    last_answers: list[tuple[int, Any]] = dataclasses.field(default_factory=list[tuple[int, Any]])
    """The numbers and answers of forwarded calls that ended with the node's removal, when it could no longer reply."""

    @classmethod
    def read(cls, data_dir: str) -> EndpointFile | None:
        """Return the last published content, whose node may have stopped since. None if the file is missing
        or damaged.
        """
        try:
            with open(_path(data_dir), "rb") as file:
                found = json.load(file)
            return cls(**{field.name: found[field.name] for field in dataclasses.fields(cls) if field.name in found})
        except (OSError, ValueError, TypeError, KeyError):
            return None

    def write(self, data_dir: str) -> None:
        """Replace the file atomically. Only its owner can read it, because it contains `secret`. Raises OSError."""
        partial = f"{_path(data_dir)}.part"
        with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(json.dumps(dataclasses.asdict(self)).encode())
        os.replace(partial, _path(data_dir))

    def is_current(self, data_dir: str) -> bool:
        """Return whether the worker that wrote this is still open, which the lock on its profile shows."""
        with contextlib.suppress(OSError), open(os.path.join(data_dir, FOLDER, self.card), "r+b") as file:
            try:
                files.lock(file.fileno())
            except BlockingIOError:
                return True
        return False


def _path(data_dir: str) -> str:
    """Return the path of the endpoint file in a data directory."""
    return os.path.join(data_dir, FOLDER, "node.json")
