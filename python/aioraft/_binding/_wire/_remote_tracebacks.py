"""Sends a client the frames of an exception that the application's code has raised on a node.

The frames follow the JSON document of an encoded exception, as a *trailer*. Clients of 0.5.0 and earlier pass both to
`json.loads`, which allows only whitespace after a document. So the trailer is a number in base 4, whose digits are the
four whitespace characters of JSON. It needs no negotiation, and passes through every message that holds an exception.

A trailer differs between nodes, and names their files. Add it only to an answer, never to anything that is stored.
"""

from __future__ import annotations

import itertools
import sys
import traceback
import zlib
from types import FrameType
from typing import Final, NamedTuple

_WHITESPACE: Final = b" \t\n\r"
_FROM_HEX: Final = {
    ord(f"{digit:x}"): bytes([_WHITESPACE[digit // 4], _WHITESPACE[digit % 4]]).decode() for digit in range(16)
}
_TO_BASE_4: Final = bytes.maketrans(_WHITESPACE, b"0123")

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
    return zlib.compress(text.encode(errors="backslashreplace")).hex().translate(_FROM_HEX).encode()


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
    trailer = encoded_error[len(encoded_error.rstrip(_WHITESPACE)) :]
    if not trailer:
        return None
    try:
        compressed = int(trailer.translate(_TO_BASE_4), 4).to_bytes(len(trailer) // 4)
        text = zlib.decompress(compressed).decode()
    except (OverflowError, ValueError, zlib.error):
        return None
    return RemoteTraceback(f'\n"""\n{text}\n"""')
