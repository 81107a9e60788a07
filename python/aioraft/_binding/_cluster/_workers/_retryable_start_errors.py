"""Tells temporary errors in the start of a worker's node from permanent ones.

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
    """Return whether `error` reports a full disk or an exceeded quota."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


class StartupErrors:
    """Classifies the errors of `Node.start`, using a file that records which settings have worked before."""

    def __init__(self, settings: dict[str, Any], machine_code: str | None) -> None:
        """`settings` are the arguments of `Node`, and `machine_code` is the digest of its state machine's code.

        The state machine counts as a setting, because `Node.start` raises `ConfigError` for its mistakes too.
        """
        self._data_dir: str = settings["data_dir"]
        self._digest = digest_of(repr(sorted(settings.items())), machine_code)
        self._digest_file = pathlib.Path(self._data_dir, FOLDER, "settings")
        """The file with a digest of the settings of the last successful start."""

    def check_disk_space(self) -> None:
        """Raise `FatalError` if a trial write finds the disk full.

        Call this before the node starts: after a failed write of the log, this process would have to exit.
        """
        try:
            with tempfile.TemporaryFile(dir=self._digest_file.parent) as probe:
                probe.write(bytes(_PROBE_BYTES))
        except OSError as error:
            if is_disk_full(error):
                raise FatalError(f"the disk of {self._data_dir} is full: free some space") from error

    def record_start(self) -> None:
        """Record that the node has started with these settings. `is_temporary` then no longer blames them
        for errors.
        """
        with contextlib.suppress(OSError):
            self._digest_file.write_bytes(self._digest.encode())

    def is_temporary(self, error: Exception) -> bool:
        """Return whether an error of `Node.start` may go away without a change of settings or code.

        A full disk may. So may a `ConfigError` with settings that have worked before, because then the fault is in
        something that they name: a certificate, a port or a host name.
        """
        with contextlib.suppress(OSError):
            if isinstance(error, ConfigError):
                return self._digest_file.read_bytes() == self._digest.encode()
            # The driver reports a failed write only as text, so the free space must show whether the disk is full.
            if type(error) is FatalError and error.__cause__ is None:
                return shutil.disk_usage(self._data_dir).free < _SCARCE_BYTES
        return is_disk_full(error.__cause__)
