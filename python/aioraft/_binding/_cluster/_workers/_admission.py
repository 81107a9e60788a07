"""`Admission`: the record that a peer has admitted this machine's node. Only with it do workers use other members.

A copy of a data directory names the members of the live cluster. They refuse the node of an outdated copy, but a worker
would turn to them before that: its node may still be loading. So the record says where the admitted node ran, and is
void anywhere else (rule W4).

The record does not decide which nodes the peers admit. They admit an up-to-date copy, whose start only warns.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import pathlib
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ..._runtime import runtime
from ..._system.machine import hardware_addresses
from .._notice import FOLDER
from ._environment import member_of

_log: Final = logging.getLogger("aioraft.node")


class _Record(NamedTuple):
    place: dict[str, Any]
    hardware: frozenset[str]


class Admission:
    def __init__(self, settings: Mapping[str, Any]) -> None:
        """`settings` are the arguments of the machine's `Node`, whose data directory exists."""
        data_dir = os.path.realpath(settings["data_dir"])
        self._path = pathlib.Path(data_dir, FOLDER, "admitted")
        self._hardware = hardware_addresses()
        members: Any = settings.get("members")
        own_entry: Any = members.get(settings.get("id")) if hasattr(members, "get") else None
        self._place = {
            # A copy that is moved to the original's path has another inode.
            "directory": [data_dir, _inode_of(data_dir)],
            "host": runtime.host(),
            "member": member_of(settings),
            "addresses": [str(it) for it in (settings.get("listen"), settings.get("advertise"), own_entry)],
        }
        self._is_recorded = False

    def is_valid(self) -> bool:
        """Whether there is a record, and it was made for this directory, machine and address."""
        found = self._read()
        return found is not None and found.place == self._place and self._is_same_hardware(found)

    def warn_if_copied(self) -> None:
        """Call this before the node starts. Peers cannot tell an up-to-date copy from a directory that has moved."""
        found = self._read()
        if found is None:
            return
        if found.place.get("directory") == self._place["directory"] and self._is_same_hardware(found):
            return  # a container may get a new host name or address at each start
        _log.warning(
            "the data directory %s was copied or moved since its node last ran. If it is up to date, the cluster takes "
            "this node for the member, and refuses the original: calls then change the live data. To try things on a "
            "copy, restore a backup as a new cluster",
            self._path.parent.parent,
        )

    def _read(self) -> _Record | None:
        try:
            found = json.loads(self._path.read_bytes())
            return _Record(dict(found["place"]), frozenset(found["hardware"]))
        except (OSError, ValueError, TypeError, KeyError):
            return None

    def _is_same_hardware(self, found: _Record) -> bool:
        """A cloned machine may keep its name, but not its network cards. A real one may gain or lose a card."""
        return found.hardware == self._hardware or not found.hardware.isdisjoint(self._hardware)

    def record(self) -> None:
        """Call this whenever a peer is connected. If the disk is full, the next call tries again."""
        if self._is_recorded:
            return
        with contextlib.suppress(OSError):
            partial = self._path.with_suffix(".part")
            partial.write_bytes(json.dumps({"place": self._place, "hardware": sorted(self._hardware)}).encode())
            partial.replace(self._path)
            self._is_recorded = True

    def delete(self) -> None:
        self._is_recorded = False
        with contextlib.suppress(OSError):
            self._path.unlink()


def _inode_of(path: str) -> int:
    try:
        return os.stat(path).st_ino
    except OSError:
        return 0
