"""Tells why a member's node cannot start just now from why it never can.

A web server that fails to boot one worker ends them all. So only settings or code that cannot work may fail the start.
"""

from __future__ import annotations

import contextlib
import errno
import pathlib
import shutil
import tempfile
from typing import Any, Final

from ..._errors import ConfigError, FatalError
from ..._runtime._code_digest import digest_of
from .._endpoint_file import FOLDER

_PROBE_BYTES: Final = 256 << 10
"""Less than any start needs."""

_SCARCE_BYTES: Final = 32 << 20
"""More than any start needs."""


def is_disk_full(error: BaseException | None) -> bool:
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


class StartupErrors:
    def __init__(self, settings: dict[str, Any], machine_code: str | None) -> None:
        """The state machine counts as a setting, because `Node.start` raises `ConfigError` for its mistakes too."""
        self._data_dir: str = settings["data_dir"]
        self._digest = digest_of(repr(sorted(settings.items())), machine_code)
        self._proof = pathlib.Path(self._data_dir, FOLDER, "settings")
        """Has a digest of the settings with which the node has last started."""

    def check_room(self) -> None:
        """Raise `FatalError` if the disk is full. A failed write of the log would cost the process its life."""
        try:
            with tempfile.TemporaryFile(dir=self._proof.parent) as probe:
                probe.write(bytes(_PROBE_BYTES))
        except OSError as error:
            if is_disk_full(error):
                raise FatalError(f"the disk of {self._data_dir} is full: free some space") from error

    def note_start(self) -> None:
        with contextlib.suppress(OSError):
            self._proof.write_bytes(self._digest.encode())

    def may_pass(self, error: Exception) -> bool:
        """Judge an error of `Node.start`. If its settings have worked before, what they name is at fault: a
        certificate, a port or a host's name.
        """
        with contextlib.suppress(OSError):
            if isinstance(error, ConfigError):
                return self._proof.read_bytes() == self._digest.encode()
            if type(error) is FatalError and error.__cause__ is None:
                return shutil.disk_usage(self._data_dir).free < _SCARCE_BYTES
        return is_disk_full(error.__cause__)
