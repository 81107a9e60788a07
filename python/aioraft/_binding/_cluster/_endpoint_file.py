"""`EndpointFile`: what the process that runs the node of `Node.from_env` publishes, for other workers and for `aioraft`."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
from typing import Any, Final

from .._system import files

DEFAULT_DIR: Final = "aioraft-data/app"
LOCK_FILE: Final = "WORKERS"
"""The process that has the lock of this file in the data directory runs the node."""
FOLDER: Final = "processes"
"""Has the other files of the workers. None of them is data, so none is synced."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class EndpointFile:
    card: str
    """The file in `FOLDER` that the publishing process keeps locked."""
    cluster: str
    has_peers: bool
    """Whether its settings list seeds or members."""
    identity: str
    """As `Status.identity`."""
    socket: str
    listen: str
    address: str
    """Where a command on this machine reaches the node."""
    members: list[tuple[int, dict[str, Any]]]
    secret: str = dataclasses.field(repr=False)
    """Tells workers from other clients, which may not operate the node."""
    lineage: int = 0
    """Identifies the cluster. 0 until that has formed, and from a former release."""
    peers: list[str] = dataclasses.field(default_factory=list[str])
    """The addresses of the other members, the connected ones first."""
    id: int = 0
    """The node's id. 0 from a former release."""
    configured_as: str = ""
    """The id or the name that its settings give it, as `member_of` returns them."""
    removal: str | None = None
    """The message of the `RemovedError` with which the node has stopped for good."""
    last_answers: list[tuple[int, Any]] = dataclasses.field(default_factory=list[tuple[int, Any]])
    """The numbers and answers of workers' operations that have ended with the node's removal. It cannot send them."""

    @classmethod
    def read(cls, data_dir: str) -> EndpointFile | None:
        """Return the last notice, whose node may have ended."""
        try:
            with open(_path(data_dir), "rb") as file:
                found = json.load(file)
            return cls(**{it.name: found[it.name] for it in dataclasses.fields(cls) if it.name in found})
        except (OSError, ValueError, TypeError, KeyError):
            return None

    def write(self, data_dir: str) -> None:
        partial = f"{_path(data_dir)}.part"
        with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(json.dumps(dataclasses.asdict(self)).encode())
        os.replace(partial, _path(data_dir))

    def is_current(self, data_dir: str) -> bool:
        """Whether the worker that has written this is still open."""
        with contextlib.suppress(OSError), open(os.path.join(data_dir, FOLDER, self.card), "r+b") as file:
            try:
                files.lock(file.fileno())
            except BlockingIOError:
                return True
        return False


def _path(data_dir: str) -> str:
    return os.path.join(data_dir, FOLDER, "node.json")
