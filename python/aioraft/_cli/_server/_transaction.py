"""The route /transaction of `aioraft serve`: comparisons and calls, as one step."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Any

import msgspec
from aiohttp import web

import aioraft
from aioraft._binding._memory import UNCHECKED_BYTES, check_read
from aioraft.objects import Replicated

from ._long_json import encoded_json_in_pieces
from ._objects import call_method, read_arguments, read_json, refusal_of
from ._openapi import CALLS_MAX, RELATIONS, public_methods

_FEW = msgspec.Meta(max_length=CALLS_MAX)


class _Call(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    target: str = msgspec.field(name="object")
    call: str
    arguments: dict[str, Any] = msgspec.field(name="with", default={})


class _Comparison(_Call, kw_only=True):
    relation: str = msgspec.field(name="is", default="==")
    value: Any


class _Request(msgspec.Struct, forbid_unknown_fields=True):
    comparisons: Annotated[tuple[_Comparison, ...], _FEW] = msgspec.field(name="if", default=())
    then: Annotated[tuple[_Call, ...], _FEW] = ()
    otherwise: Annotated[tuple[_Call, ...], _FEW] = msgspec.field(name="else", default=())
    key: Annotated[str, msgspec.Meta(min_length=1)] | msgspec.UnsetType = msgspec.UNSET
    fingerprint: str = ""


def transaction_routes(node: aioraft.Node[Any], objects: Mapping[str, Replicated]) -> web.RouteTableDef:
    routes = web.RouteTableDef()

    @routes.post("/transaction")
    async def transact(request: web.Request) -> web.Response:
        try:
            asked = msgspec.convert(await read_json(request), _Request)
        except msgspec.ValidationError as error:
            raise web.HTTPBadRequest(text=f"the body is not a transaction: {error}") from None
        for call in (*asked.comparisons, *asked.then, *asked.otherwise):
            _check(call, objects)
        key = asked.key if isinstance(asked.key, str) else None
        fingerprint = asked.fingerprint or None
        asked.fingerprint = ""  # it is no data: a retry may be the first to have one
        try:
            return encoded_json_in_pieces(await node.transact(_run, asked, objects, key=key, fingerprint=fingerprint))
        except aioraft.NotCommittedError as error:
            if isinstance(error.__cause__, ArithmeticError | LookupError | ValueError):  # a command has raised it
                raise web.HTTPConflict(text=f"{error.__cause__}; nothing was written") from None
            raise

    return routes


def _check(call: _Call, objects: Mapping[str, Replicated]) -> None:
    """Refuse a wrong call even in the branch that is not taken, where it would otherwise fail some other day."""
    if call.target not in objects:
        raise web.HTTPBadRequest(text=f"there is no object {call.target!r}: the objects are {', '.join(objects)}")
    commands, queries = public_methods(objects[call.target])
    allowed = queries if isinstance(call, _Comparison) else commands | queries
    if call.call not in allowed:
        raise web.HTTPBadRequest(text=f"{call.call!r} cannot be called here: {call.target} has {', '.join(allowed)}")
    if isinstance(call, _Comparison) and call.relation not in RELATIONS:
        raise web.HTTPBadRequest(text=f"is = {call.relation!r}: it must be one of {' '.join(RELATIONS)}")
    call.arguments = read_arguments(allowed[call.call], call.arguments)
    try:
        allowed[call.call].encode((), call.arguments)
    except TypeError as error:
        raise refusal_of(error, call.arguments) from None


class _JsonBuffer:
    """JSON that is collected in pieces. It raises `MemoryLimitError` once their sum could not be joined (rule B2)."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces: list[bytes] = []
        self._size_bytes = 0
        self.extend(pieces)

    def extend(self, pieces: Iterable[bytes]) -> None:
        for piece in pieces:
            self._pieces.append(piece)
            self._size_bytes += len(piece)
            if self._size_bytes > UNCHECKED_BYTES:
                check_read(self._size_bytes, is_long=True)

    def join(self) -> bytes:
        """Return the whole text.

        Call this right after `extend`: during an `await`, other requests may take the memory.
        """
        return b"".join(self._pieces)


async def _run(t: aioraft.Transaction, asked: _Request, objects: Mapping[str, Replicated]) -> bytes:
    """Return the answer. It is complete before the commit, so nothing is written if it does not fit into memory."""

    async def result_of(call: _Call) -> Iterator[bytes]:
        return await call_method(getattr(t.on(objects[call.target]), call.call), call.arguments)

    has_succeeded = True
    for comparison in asked.comparisons:
        result = _JsonBuffer(await result_of(comparison)).join()
        has_succeeded &= _holds(msgspec.json.decode(result), comparison)
    answer = _JsonBuffer([b'{"succeeded":', msgspec.json.encode(has_succeeded), b',"results":['])
    for position, call in enumerate(asked.then if has_succeeded else asked.otherwise):
        if position:
            answer.extend([b","])
        answer.extend(await result_of(call))
    answer.extend([b"]}"])
    return answer.join()


def _holds(result: Any, comparison: _Comparison) -> bool:
    try:
        return bool(RELATIONS[comparison.relation](result, comparison.value))
    except TypeError:  # null is neither less nor greater than a number
        return False
