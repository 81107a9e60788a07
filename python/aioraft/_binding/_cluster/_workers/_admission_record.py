"""`AdmissionRecord`: the record that a peer has admitted this machine's node. Only with it do workers use other
members.

A copy of a data directory names the members of the live cluster. They refuse the node of an outdated copy, but a worker
would turn to them before that: its node may still be loading. So the record says where the admitted node ran, and is
void anywhere else (rule W4).

The record does not decide which nodes the peers admit. They admit an up-to-date copy (`_copied_directory_guard`).
"""

from __future__ import annotations

import contextlib
import json
import pathlib
from collections.abc import Mapping
from typing import Any, NamedTuple

from ..._runtime import runtime
from ..._system import files
from .._copied_directory_guard import DirectoryLocation
from .._endpoint_file import FOLDER
from ._settings_from_env import member_of


class _Record(NamedTuple):
    """The content of the file: where the admitted node ran, and the MAC addresses of its machine."""

    place: dict[str, Any]
    hardware: frozenset[str]


class AdmissionRecord:
    """Reads and writes the admission record of one data directory."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        """`settings` are the arguments of the machine's `Node`, whose data directory exists."""
        self._location = here = DirectoryLocation.of(settings["data_dir"])
        self._path = pathlib.Path(here.path, FOLDER, "admitted")
        members: Any = settings.get("members")
        own_entry: Any = members.get(settings.get("id")) if hasattr(members, "get") else None
        self._place = {
            "directory": [here.path, here.inode],
            "host": runtime.host(),
            "member": member_of(settings),
            "addresses": [str(address) for address in (settings.get("listen"), settings.get("advertise"), own_entry)],
        }
        """What the record must match: the directory, the host name, the member and its configured addresses."""
        self._is_recorded = False

    def is_valid(self) -> bool:
        """Whether there is a record, and it was made for this directory, machine and address."""
        found = self._read()
        return found is not None and found.place == self._place and self._location.is_on_machine(found.hardware)

    def _read(self) -> _Record | None:
        """Return the stored record, or None if the file is missing or damaged."""
        try:
            found = json.loads(self._path.read_bytes())
            return _Record(dict(found["place"]), frozenset(found["hardware"]))
        except (OSError, ValueError, TypeError, KeyError):
            return None

    def record(self) -> None:
        """Write the record, unless this object has done so. Call this whenever a peer is connected, which shows that it
        has admitted the node. If the disk is full, the next call tries again.
        """
        if self._is_recorded:
            return
        with contextlib.suppress(OSError):
            content = {"place": self._place, "hardware": sorted(self._location.hardware)}
            files.replace_without_sync(self._path, json.dumps(content).encode())
            self._is_recorded = True

    def delete(self) -> None:
        """Delete the record, so that the workers stop using other members. Call this when the cluster
        rejects the node.
        """
        self._is_recorded = False
        with contextlib.suppress(OSError):
            self._path.unlink()
