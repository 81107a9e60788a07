"""Keeps a forked child from waiting for ever for the lock of a module that another thread was importing.

A program without threads of its own does not expect that. Ours import nothing for a node's ordinary work, but they also
run validators, log handlers and commands, which may.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401  # pyright: ignore[reportUnusedImport] - the first look-up of a name would import it
import glob  # noqa: F401  # pyright: ignore[reportUnusedImport] - since Python 3.15, the first `Path.glob` would
import sys
import threading
from collections.abc import Callable
from typing import Final

_PAUSE_S: Final = 0.005
_PAUSES_MAX: Final = 200
"""A fork waits only this many pauses, because the import may itself wait for the thread that forks."""

_locks: Final[dict[str, Callable[[], object]]] = getattr(sys.modules.get("_frozen_importlib"), "_module_locks", {})
"""Weak references to the locks of the running imports. Python has no public list of them."""


def _importing_threads() -> dict[str, int]:
    """Return the modules that other threads are importing, each with that thread's id."""
    owners = {name: getattr(lock(), "owner", None) for name, lock in _locks.copy().items()}
    return {name: owner for name, owner in owners.items() if owner is not None and owner != threading.get_ident()}


def finish_imports() -> None:
    """Before a fork: wait for the imports of the threads whose names begin with "aioraft"."""
    for _ in range(_PAUSES_MAX):
        busy = _importing_threads().values()
        if not busy:
            return
        if not any(thread.ident in busy and thread.name.startswith("aioraft") for thread in threading.enumerate()):
            return
        threading.Event().wait(_PAUSE_S)


def abandon_imports() -> None:
    """In the child: treat the imports that no thread will finish as failed, so that they can begin again."""
    for name in _importing_threads():
        _locks.pop(name, None)
        if getattr(getattr(sys.modules.get(name), "__spec__", None), "_initializing", False):
            del sys.modules[name]
