"""Logs the exceptions that no command of a ready-made object should raise.

An exception is the result of its entry, so a defect would look like the caller's mistake. If only some replicas raise
it, their replicas differ.
"""

from __future__ import annotations

import logging
import traceback
from typing import Final

from ...._binding._errors import RaftError
from ...._binding._state_machine import LOCAL_ERRORS
from ..._classes._bound_command import Method
from ..._collections._ready_made import Set
from ..._ready_made_bases import ready_made_methods

_OF_ANY_COMMAND: Final = (RaftError, ValueError, OverflowError, *LOCAL_ERRORS)
"""Refusals of an argument or a value, and the errors that stop the node."""

_OF_COMMAND: Final[dict[str, type[Exception]]] = {
    "increment": KeyError,
    "set": IndexError,
    "_finish_lease": LookupError,
}
"""The further exception that is a normal result of each of these commands."""

_log: Final = logging.getLogger("aioraft.objects")


def log_if_defect(method: Method, error: Exception) -> None:
    """Log `error` if it shows a bug in a ready-made command.

    Only a method's first is logged: a replay may repeat it a million times.
    """
    if method.has_defect or isinstance(error, _OF_ANY_COMMAND) or type(error) is _OF_COMMAND.get(method.command):
        return
    target = method.target
    if type(error) is TypeError and issubclass(target.__class__, Set):  # `Set[Any]` refuses an element only here
        return
    modules = (frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__))
    # Outside of the registry, a command can run the application's code, such as the `__eq__` of a value.
    is_ours = method.is_registered or all(module.startswith("aioraft.") for module in modules)
    if is_ours and method.command in ready_made_methods(target.__class__):
        method.has_defect = True
        _log.error(
            "%s of %r failed at entry %d because of a bug in aioraft. Unless the error describes a fix, please report "
            "it. `aioraft status` will show whether the replicas have diverged",
            method.signature.what,
            target._name,
            target.entry.index,
            exc_info=error,
            extra={"aioraft": {"index": target.entry.index}},
        )
