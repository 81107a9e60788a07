"""A file system with a journal, for a machine whose own has none. A journal makes some fsyncs several times as slow."""

from __future__ import annotations

import contextlib
import ctypes
import os
import pathlib
import subprocess
import tempfile
from collections.abc import Iterator

IMAGE_BYTES = 8 << 30
"""The image is sparse. A node's log may take an eighth of its volume."""

_CLONE_NEWNS = 0x20000


class NotMountedError(Exception):
    """This machine or this user cannot mount an image."""


@contextlib.contextmanager
def journalled_folder(parent: str) -> Iterator[str]:
    """Yield the path of a new ext4 file system, whose image is in `parent`. Raises `NotMountedError`.

    Only this thread and the processes that it starts see the mount, which ends with them, even if they are killed.
    """
    _enter_own_mount_namespace()
    with tempfile.TemporaryDirectory(dir=parent, prefix=".bench-") as folder:
        image, mount_point = pathlib.Path(folder, "image"), pathlib.Path(folder, "mounted")
        mount_point.mkdir()
        with image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        # With lazy initialisation, the kernel would write the file system's tables during the measurement.
        _run("mkfs.ext4", "-q", "-O", "has_journal", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
        _run("mount", "-o", "loop", image, mount_point)
        try:
            yield str(mount_point)
        finally:
            subprocess.run(["umount", mount_point], check=True)


def _enter_own_mount_namespace() -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS) != 0:  # `os.unshare` needs Python 3.12
        raise NotMountedError(f"unshare: {os.strerror(ctypes.get_errno())}")
    _run("mount", "--make-rprivate", "/")  # or a new mount would be passed on to the former namespace


def _run(*command: str | pathlib.Path) -> None:
    try:
        subprocess.run(command, check=True, capture_output=True, text=True)
    except OSError as error:
        raise NotMountedError(error) from error
    except subprocess.CalledProcessError as error:
        raise NotMountedError(error.stderr.strip()) from error
