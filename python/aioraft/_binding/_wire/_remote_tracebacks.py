"""Sends a client the frames of an exception that the application's code has raised on a node.

The frames follow the JSON document of an encoded exception, as a *trailer* of whitespace. It needs no negotiation, and
passes through every message that holds an exception.

A trailer differs between nodes, and names their files. Add it only to an answer, never to anything that is stored.
"""

from __future__ import annotations

import itertools
import sys
import traceback
from types import FrameType
from typing import Final, NamedTuple

from .._compat.previous_release import as_whitespace, text_in_whitespace

_FRAMES_MAX: Final = 40
"""How many of an exception's innermost frames are sent."""

_CHAINED_MAX: Final = 4
"""For how many exceptions of a chain the frames are sent, beginning with the one that was raised last."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception that was raised on a node. Its text has the frames from there."""


class Frame(NamedTuple):
    """One step of a traceback, without its local values."""

    file: str
    line: int
    function: str


def _is_application(frame: FrameType) -> bool:
    """Whether a frame runs code that is neither aioraft's nor the standard library's."""
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package != "aioraft" and package not in sys.stdlib_module_names


def application_frames(error: BaseException) -> list[Frame]:
    """Return the frames of `error` from the application's first one on; none if it has not passed through its code."""
    steps = itertools.dropwhile(lambda step: not _is_application(step[0]), traceback.walk_tb(error.__traceback__))
    return [Frame(frame.f_code.co_filename, line, frame.f_code.co_name) for frame, line in steps]


def encode_trailer(error: BaseException) -> bytes:
    """Return the trailer with the frames of `error` and of its causes. It is empty without `application_frames`."""
    if not application_frames(error):
        return b""
    text = "\n\nwhich led to:\n\n".join(format_frames(link) for link in reversed(_chain_of(error)))
    return as_whitespace(text)


def _chain_of(error: BaseException) -> list[BaseException]:
    """Return `error`, followed by the exceptions that Python would show above it."""
    chain = [error]
    while len(chain) < _CHAINED_MAX:
        last = chain[-1]
        earlier = last.__cause__ if last.__suppress_context__ else last.__context__
        if earlier is None:
            break
        chain.append(earlier)
    return chain


def format_frames(error: BaseException) -> str:
    """Return the frames and the class of one exception. Its message is left out, because that may quote any value."""
    frames = application_frames(error)[-_FRAMES_MAX:]
    lines = [f'  File "{frame.file}", line {frame.line}, in {frame.function}' for frame in frames]
    return "\n".join(["Traceback on the node (most recent call last):", *lines, type(error).__qualname__])


def decode_trailer(encoded_error: bytes) -> RemoteTraceback | None:
    """Return the frames at the end of an encoded exception, or None if it has none that can be read."""
    text = text_in_whitespace(encoded_error)
    return None if text is None else RemoteTraceback(f'\n"""\n{text}\n"""')
