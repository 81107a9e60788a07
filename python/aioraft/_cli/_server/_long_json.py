"""Sends a long result as JSON in pieces, so that its text takes little memory, however slowly the client reads."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from itertools import chain
from typing import Any, Final

from aiohttp import web

_PIECE_BYTES: Final = 256 << 10


def json_in_pieces(result: Any, encode: Callable[[Any], bytes], *, comma: bytes, end: bytes = b"") -> web.Response:
    """Return a response with `encode(result) + end`. `comma` is what `encode` puts between two items."""
    return _response(encode_in_pieces(result, encode, comma=comma, end=end))


def encoded_json_in_pieces(encoded: bytes) -> web.Response:
    """Return a response with a line of JSON. A server would copy a long body that it is given as a whole."""
    if len(encoded) < _PIECE_BYTES:
        return _response(iter([encoded + b"\n"]))
    slices = (encoded[start : start + _PIECE_BYTES] for start in range(0, len(encoded), _PIECE_BYTES))
    return _response(chain(slices, [b"\n"]))


def _response(pieces: Iterator[bytes]) -> web.Response:
    """Return a response that streams `pieces`. A first piece that is short must be the only one."""
    first = next(pieces)

    async def stream() -> AsyncIterator[bytes]:
        for piece in chain([first], pieces):
            yield piece

    return web.Response(body=first if len(first) < _PIECE_BYTES else stream(), content_type="application/json")


def encode_in_pieces(result: Any, encode: Callable[[Any], bytes], *, comma: bytes, end: bytes = b"") -> Iterator[bytes]:
    if (kind := result.__class__) not in (dict, list):
        yield encode(result) + end
        return
    brackets = encode(kind())
    piece = bytearray(brackets[:1])
    for number, item in enumerate(result.items() if kind is dict else result):
        piece += (comma if number else b"") + encode(kind([item]))[1:-1]
        if len(piece) >= _PIECE_BYTES:
            yield bytes(piece)
            piece.clear()
    yield bytes(piece) + brackets[1:] + end
