"""The context variable from which a write learns that the body of a lock, tick or term makes it (rule L10).

A *body* is the code inside the `with` of a lock, and the tasks that it starts, which inherit its context.
`_log._fences` turns the bodies into the fences of a command.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Awaitable, Generator
from contextvars import ContextVar
from typing import Any, Final, Protocol, TypeVar

from ._context_variables import setting

T = TypeVar("T")


class FencingClaim(Protocol):
    """A `Claim` or a `TermClaim`, as this layer knows it."""

    @property
    def is_marked_lost(self) -> bool: ...
    @property
    def log(self) -> object: ...
    @property
    def what(self) -> str: ...
    @property
    def cause(self) -> str: ...
    def has_lapsed(self) -> bool: ...


class FencedBody:
    """A body whose writes take effect only while its claim holds, until it ends normally."""

    __slots__ = ("_token", "claim", "has_ended", "last_write", "was_lost")

    def __init__(self, claim: FencingClaim) -> None:
        """Begin the body in the current context."""
        self.claim = claim
        self.has_ended = False
        self.was_lost = False
        """Whether the claim had lapsed when the body ended. The tasks that it has left behind then cannot write."""
        self.last_write: tuple[Any, ...] | None = None
        """The driver, plain options, fences and fenced options of its last write, which `propose_fenced` reuses."""
        # Tasks that start each other under locks would otherwise keep all their bodies.
        outer = [body for body in FENCED_BODIES.get() if body.was_lost or not body.has_ended]
        self._token = FENCED_BODIES.set((*outer, self))

    def leave(self) -> None:
        """End the body. Call this before the lock is released."""
        if self.has_ended:
            return
        others = tuple(body for body in FENCED_BODIES.get() if body is not self)
        # An exit stack or a generator may be closed in another context. The code that has entered the body still has
        # it in its own context then, and must be able to write again.
        with contextlib.suppress(ValueError):
            FENCED_BODIES.reset(self._token)
            self.was_lost = self.claim.has_lapsed()
        FENCED_BODIES.set(others)  # bodies need not end in the reverse order of their beginning
        self.has_ended = True  # last, for writes on other threads


FENCED_BODIES: Final[ContextVar[tuple[FencedBody, ...]]] = ContextVar("aioraft: fenced bodies", default=())
"""The bodies in which the current code runs, or was started. The innermost comes last."""


@contextlib.contextmanager
def unfenced() -> Generator[None]:
    """Let the writes in this block, and in the tasks that it starts, take effect even if the enclosing locks are lost.

    ```python
    async with node.lock("import"):
        try:
            await run_import()
        finally:
            with aioraft.unfenced():
                await log.append("the import has ended")
    ```

    Such a write may follow those of the next holder. `holding=`, and locks that the block takes itself, still fence it.
    It is the same in `aioraft.sync`.
    """
    with setting(FENCED_BODIES, ()):
        yield


async def await_unfenced(call: Awaitable[T]) -> T:
    """Await a call that has not begun, inside `unfenced`."""
    with unfenced():
        return await call


if sys.platform != "win32":
    # The parent holds and renews the locks. To its child, their leases would seem to run out.
    os.register_at_fork(after_in_child=lambda: FENCED_BODIES.set(()))
