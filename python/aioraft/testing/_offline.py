"""Keeps the checks at a fixture's teardown off the network, where a repeated `apply` could do harm."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import socket
from collections.abc import Callable, Generator
from typing import Any, Final
from unittest import mock

_is_offline: Final = contextvars.ContextVar("aioraft: offline", default=False)
_SOCKET: Final = socket.socket


class NetworkUse(BaseException):
    """The application has tried to use the network. This is no `Exception`, so that its retries do not catch it."""


@contextlib.contextmanager
def offline() -> Generator[None, None, None]:
    """Let Python's sockets raise `NetworkUse` if the current context connects one, or sends a datagram."""
    with contextlib.ExitStack() as stack:
        stack.callback(_is_offline.reset, _is_offline.set(True))
        for name in ("connect", "connect_ex", "sendto"):
            substitute = functools.partialmethod(_call_if_online, getattr(_SOCKET, name))
            stack.enter_context(mock.patch.object(_SOCKET, name, substitute))
        yield


def _call_if_online(opened: socket.socket, method: Callable[..., Any], /, *args: Any) -> Any:
    if _is_offline.get():
        if opened.type == socket.SOCK_STREAM:  # a datagram socket may be shared, as that of a metrics client is
            opened.close()  # the caller's cleanup may expect only an OSError
        raise NetworkUse
    return method(opened, *args)
