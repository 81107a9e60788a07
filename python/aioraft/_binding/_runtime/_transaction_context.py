"""The context variable from which a call learns that a transaction's function makes it (rule X7).

Tasks inherit it with their context, so background loops clear it.

A *direct* call is one that such a function, or a task of it, makes without `t.on`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Coroutine, Generator
from contextvars import ContextVar
from typing import Any, Final, NamedTuple, Protocol

from .._errors import ConfigError
from ._context_variables import setting
from ._fenced_bodies import unfenced


class DirectCallTarget(Protocol):
    """`DirectCalls` of `aioraft.objects._transactions`, as the modules below it know it. It stands for one attempt."""

    log_id: object
    is_function_running: bool
    has_committed: bool

    def is_for(self, call: Any) -> bool: ...
    def command(self, call: Any, send: Callable[[], Coroutine[Any, Any, Any]]) -> Coroutine[Any, Any, Any]: ...
    def query(self, call: Any, send: Callable[[], Coroutine[Any, Any, Any]]) -> Coroutine[Any, Any, Any]: ...
    def before_outside_command(self, call: Any) -> None: ...
    async def wait_for_commit(self, what: str) -> None: ...


class Transactions(NamedTuple):
    """The attempts whose functions have made the current call, or started its task. The outermost comes first."""

    enclosing: tuple[DirectCallTarget, ...]
    joinable: tuple[DirectCallTarget, ...]
    """The part of `enclosing` that `outside_transaction` has not left. It has at most one attempt for each log."""

    def entering(self, attempt: DirectCallTarget) -> Transactions:
        """Return the context for the function of `attempt`."""
        # Tasks that start each other from transactions would otherwise keep all their attempts.
        enclosing = [outer for outer in self.enclosing if outer.is_function_running]
        joinable = [outer for outer in self.joinable if not outer.has_committed]
        return Transactions((*enclosing, attempt), (*joinable, attempt))

    def in_log(self, log_id: object) -> DirectCallTarget | None:
        """Return the attempt to which a call to this log belongs, or None if the call is an ordinary one."""
        for attempt in self.joinable:
            if attempt.log_id == log_id and not attempt.has_committed:
                return attempt
        return None

    def route_command(self, log_id: object, call: Any) -> DirectCallTarget | None:
        """Return the attempt that takes this command of an object, or None if the caller may send it at once."""
        attempt = self.in_log(log_id)
        if attempt is not None and not attempt.is_for(call):
            attempt = None
        self.before_command(call, joins=attempt)
        return attempt

    def before_command(self, call: Any, *, joins: DirectCallTarget | None) -> None:
        """Report a command to the attempts that it is no part of. Raises `ReentrantCallError` (rule X6)."""
        for attempt in self.enclosing:
            if attempt is not joins and attempt.is_function_running:
                attempt.before_outside_command(call)

    def check_unjoined_command(self, log_id: object, request: object) -> None:
        """Raise `ConfigError` if a running function awaits a command that was called outside of its transaction."""
        attempt = self.in_log(log_id)
        is_command = isinstance(request, tuple)
        if is_command and attempt is not None and attempt.is_function_running and attempt.is_for(request):
            raise cannot_join_error("a call that was made beforehand", "make the call in that function")

    def check_read(self, log_id: object, what: str, remedy: str = "call it before or after the transaction") -> None:
        """Raise `ConfigError` if a running function makes this read or wait, which cannot join its transaction."""
        if (attempt := self.in_log(log_id)) is not None and attempt.is_function_running:
            raise cannot_join_error(what, remedy)

    async def check_write(
        self, log_id: object, what: str, remedy: str = "call it before or after the transaction"
    ) -> None:
        """Like `check_read`, for a call that changes something. After the function, wait until it has committed."""
        self.check_read(log_id, what, remedy)
        if (attempt := self.in_log(log_id)) is not None:
            await attempt.wait_for_commit(what)


TRANSACTIONS: Final[ContextVar[Transactions | None]] = ContextVar("aioraft: transactions", default=None)


def cannot_join_error(what: str, remedy: str) -> ConfigError:
    error = ConfigError(
        f"{what} cannot be part of the transaction whose function is running: {remedy}. To run it separately on every "
        "attempt, put it inside `with aioraft.outside_transaction():`"
    )
    error._is_misuse = True
    return error


@contextlib.contextmanager
def outside_transaction() -> Generator[None]:
    """Keep the calls in this block, and those of the tasks that it starts, out of the running transaction.

    ```python
    async def log_in(t: aioraft.Transaction, user: str) -> None:
        with aioraft.outside_transaction():
            await audit.append(f"{user} tries to log in")
    ```

    Each call takes effect at once, on every attempt, and even if the transaction fails. Its reads are not checked at
    the commit. Calls through `t` remain part of the transaction. It also works with `aioraft.sync`, and does nothing
    where no transaction runs.

    A write that changes what the transaction has read makes it conflict with itself. The next attempt then raises
    `ReentrantCallError` instead of repeating that write.
    """
    current = TRANSACTIONS.get()
    with setting(TRANSACTIONS, None if current is None else current._replace(joinable=())):
        yield


@contextlib.contextmanager
def independent_calls() -> Generator[None]:
    """Detach the calls in this block from their caller's transaction and locks.

    It is for the calls that plug-ins and aioraft itself make for their own purposes, such as counting a request.
    """
    with setting(TRANSACTIONS, None), unfenced():
        yield
