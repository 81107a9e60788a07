"""Keeps a data directory usable for its service when root writes into it, as under `sudo`."""

from __future__ import annotations

import contextlib
import os
import pathlib
import stat
import sys
from collections.abc import Generator, Iterator

from .._command import CommandError, ExitStatus


@contextlib.contextmanager
def keeping_owner(data_dir: str) -> Generator[None]:
    """Give the files that the body creates to the owner of `data_dir`, or of the folder in which that is created."""
    if sys.platform == "win32" or os.geteuid() != 0:
        yield
        return
    top = existing = pathlib.Path(os.path.realpath(data_dir))
    while not os.path.exists(existing):
        top, existing = existing, existing.parent
    if existing.stat().st_uid == 0:
        yield
        return
    # The owner could replace a part of the path by a link meanwhile, so only this descriptor is used.
    folder, name = os.open(existing, os.O_RDONLY | os.O_NONBLOCK), os.path.relpath(top, existing)
    try:
        owner, before = os.fstat(folder), {os.fstat(it).st_ino for it in _files_of_root(name, folder)}
        try:
            yield
        finally:
            for file in _files_of_root(name, folder):
                if os.fstat(file).st_ino not in before:
                    os.fchown(file, owner.st_uid, owner.st_gid)
    except PermissionError as error:
        raise CommandError(f"{data_dir}: {error}: `chown -R` it to its user", ExitStatus.UNREADABLE) from error
    finally:
        os.close(folder)


def _files_of_root(name: str, folder: int) -> Iterator[int]:
    """Open root's files and folders from `name` down. Links, also hard ones, are left out: they may lead anywhere."""
    if sys.platform == "win32":
        yield from ()
    else:
        try:
            file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
        except OSError:  # a link, a socket, or nothing
            return
        try:
            found = os.fstat(file)
            if is_folder := stat.S_ISDIR(found.st_mode):
                for inner in os.listdir(file):
                    yield from _files_of_root(inner, file)
            if found.st_uid == 0 and (is_folder or found.st_nlink == 1):
                yield file
        finally:
            os.close(file)
