"""`HostLock`: the files through which the workers of a data directory agree on the one that runs its node.

That one holds the lock of a file, which the system frees however its holder ends. A worker that should have the node
instead writes the holder's process id into that file. So the node never moves for the sake of a worker that hangs. The
safety of the data rests on none of this: a node also locks its data directory.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
from typing import Any, Final

from ..._runtime import runtime
from .._endpoint_file import LOCK_FILE
from ._host_selection import Card
from ._lock_file import LockFile, read_all, remove, try_lock

_SUFFIX: Final = ".card"


class HostLock:
    def __init__(self, data_dir: str, card: Card) -> None:
        """Raises OSError."""
        self._data_dir = data_dir
        self._lock = runtime.open_file(os.path.join(data_dir, LOCK_FILE), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            self._own = LockFile(data_dir, _SUFFIX)
        except OSError:
            runtime.close_file(self._lock)
            raise
        self.name = self._own.name
        self.card = card
        self._written: Card | None = None
        self.publish()

    def publish(self, **changes: Any) -> None:
        """Change this worker's card. If the disk fails, the next call writes it."""
        if any(getattr(self.card, name) != it for name, it in changes.items()):
            self.card = dataclasses.replace(self.card, **changes)
        if self.card is not self._written:
            with contextlib.suppress(OSError):
                self._own.replace(json.dumps(dataclasses.asdict(self.card)).encode())
                self._written = self.card

    def others(self) -> list[Card]:
        cards: list[Card] = []
        for path, content, lives in read_all(self._data_dir, _SUFFIX):
            if not lives:
                remove(path)
            elif os.path.basename(path) != self.name:
                with contextlib.suppress(ValueError, TypeError, KeyError):  # it is being written
                    found = json.loads(content)
                    cards.append(Card(**{it.name: found[it.name] for it in dataclasses.fields(Card)}))
        return cards

    def is_free(self) -> bool:
        if is_free := try_lock(self._lock):
            runtime.unlock_file(self._lock)
        return is_free

    def take(self) -> bool:
        if is_taken := try_lock(self._lock):
            with contextlib.suppress(OSError):
                os.ftruncate(self._lock, 0)  # an old request may name this process
            self.publish(has_node=True)
        return is_taken

    def leave(self) -> None:
        self.publish(has_node=False, has_started=False)
        runtime.unlock_file(self._lock)

    def ask_for(self, holder_pid: int) -> None:
        with contextlib.suppress(OSError):
            os.write(self._rewound(), _request_to(holder_pid))

    def is_asked_for(self) -> bool:
        request = _request_to(self.card.pid)
        return request in os.read(self._rewound(), 3 * len(request))  # the former release names up to three

    def _rewound(self) -> int:
        os.lseek(self._lock, 0, os.SEEK_SET)
        return self._lock

    def close(self) -> None:
        if self.card.has_node:
            self.leave()  # a child may have a copy of the file between `fork` and `exec`
        self._own.close()
        runtime.close_file(self._lock)


def living_cards(data_dir: str) -> set[str]:
    """Return the `HostLock.name` of each worker that takes part."""
    return {os.path.basename(path) for path, _, lives in read_all(data_dir, _SUFFIX) if lives}


def _request_to(pid: int) -> bytes:
    return b"%20d" % pid
