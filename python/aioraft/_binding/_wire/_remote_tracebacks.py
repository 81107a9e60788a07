"""Sends a client the frames of an exception that the application's code has raised on a node.

The frames follow the JSON document of an encoded exception, as a *trailer* of whitespace. It needs no negotiation, and
passes through every message that holds an exception.

A trailer differs between nodes, and names their files. Add it only to an answer, never to anything that is stored.
"""

from __future__ import annotations

import functools
import sys
from types import FrameType
from typing import Final, NamedTuple, TypeAlias

from .._compat.previous_release import as_whitespace, text_in_whitespace

_FRAMES_MAX: Final = 40
"""How many of an exception's innermost frames are sent."""

_CAUSES_MAX: Final = 3
"""For how many causes of an exception the frames are sent too."""


class RemoteTraceback(Exception):
    """The `__cause__` of an exception that was raised on a node. Its text has the frames from there."""


Frame: TypeAlias = tuple[str, int, str]
"""One step of a traceback: its file, line and function."""


class Origin(NamedTuple):
    """Where an exception comes from. Unlike its message, this quotes no values."""

    class_name: str
    frames: tuple[Frame, ...]


def _is_application(frame: FrameType) -> bool:
    """Whether a frame runs code that is neither aioraft's nor the standard library's."""
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package != "aioraft" and package not in sys.stdlib_module_names


def application_frames(error: BaseException) -> tuple[Frame, ...]:
    """Return the frames of `error` from the application's first one on; none if it has not passed through its code."""
    step = error.__traceback__
    while step is not None and not _is_application(step.tb_frame):
        step = step.tb_next
    frames: list[Frame] = []
    while step is not None:
        code = step.tb_frame.f_code
        frames.append((code.co_filename, step.tb_lineno, code.co_name))
        step = step.tb_next
    return tuple(frames)


def origin_of(error: BaseException) -> Origin:
    return Origin(type(error).__qualname__, application_frames(error)[-_FRAMES_MAX:])


def encode_trailer(error: BaseException, origin: Origin | None = None) -> bytes:
    """Return the trailer with the frames of `error` and of its causes. It is empty without `application_frames`.

    A caller that has the `origin` of `error` can pass it.
    """
    origin = origin or origin_of(error)
    return _encode_origins(origin, *map(origin_of, _causes_of(error))) if origin.frames else b""


@functools.lru_cache(256)
def _encode_origins(*chain: Origin) -> bytes:
    """Return the trailer for an exception and its causes. Every replica needs one for each such exception of a client's
    command, and compressing it costs more than all the rest of that command.
    """
    return as_whitespace("\n\nwhich led to:\n\n".join(map(format_origin, reversed(chain))))


def _causes_of(error: BaseException) -> list[BaseException]:
    """Return the exceptions that Python would show above `error`, beginning with the nearest."""
    causes: list[BaseException] = []
    while len(causes) < _CAUSES_MAX:
        earlier = error.__cause__ if error.__suppress_context__ else error.__context__
        if earlier is None:
            break
        causes.append(earlier)
        error = earlier
    return causes


def format_origin(origin: Origin) -> str:
    """Return a traceback without the exception's message."""
    lines = [f'  File "{file}", line {line}, in {function}' for file, line, function in origin.frames]
    return "\n".join(["Traceback on the node (most recent call last):", *lines, origin.class_name])


def decode_trailer(encoded_error: bytes) -> RemoteTraceback | None:
    """Return the frames at the end of an encoded exception, or None if it has none that can be read."""
    text = text_in_whitespace(encoded_error)
    return None if text is None else RemoteTraceback(f'\n"""\n{text}\n"""')
