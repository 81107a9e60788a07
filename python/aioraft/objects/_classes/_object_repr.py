"""The `repr` of a ready-made object: its type, name and owner. Its contents may be secret, or on other nodes."""

from __future__ import annotations

import re
from typing import Any, Final

from ._replicated import Replicated

_MODULE_PREFIX: Final = re.compile(r"(?:\b\w+\.(?:<locals>\.)?|<locals>\.)(?=\w)")


def ready_made_repr(target: Replicated, inherited: Any) -> str:
    """Return a text such as "<Dict[float] 'prices' of node 1>".

    `inherited` is `super().__repr__`. It takes precedence if a subclass has a mixin that defines it.
    """
    if hasattr(inherited, "__func__"):
        return str(inherited())
    alias = getattr(target, "__orig_class__", None)
    kind = type(target).__name__ if alias is None else _MODULE_PREFIX.sub("", repr(alias))
    route = target._home._aioraft_route
    if route is None:
        return f"<{kind}, not given to a node or client>"
    return f"<{kind} {target._name!r} of {route.name}>"
