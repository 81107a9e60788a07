"""A *mark* says which call has used an idempotency key: four bytes for what it does, and four for the caller's
fingerprint. A half that is zero matches anything, so receipts of former releases match any call.

No verdict depends on a mark. A call with a used key is not applied in any case: the mark only decides its answer.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import hashlib
import re
import types
from collections.abc import Callable
from typing import Any, Final, NamedTuple, cast

from ..._binding._codec._offsets import in_utc
from ..._binding._codec._values import builtin, decoder_of, encoder, raw
from ..._binding._errors import ConfigError, KeyReusedError, describe_type
from ..._binding._runtime._reaching import SyncObject
from ..._binding._wire._outcomes import of_error
from .._classes._methods import Method
from .._classes._replicated import Replicated
from .._ready_made_bases import ready_made_methods
from .._wire._transactions import KEY, RECEIPTS, Read, Receipt

_ANY: Final = bytes(4)
NO_MARK: Final = _ANY + _ANY
STRANGER: Final = _ANY + b"\xff" * 4
"""It matches only a mark whose second half matches anything."""


class Marks(NamedTuple):
    """Those of a transaction.

    A lambda counts by what it calls. Format 6 also counts the names of its variables, and its callers may repeat the
    call. So a mark has both digests, unless a fingerprint needs the room.
    """

    stored: bytes
    asked: bytes
    """As in format 6."""
    by_calls: tuple[bytes, bytes] | None = None
    """With today's digest in the first half, and in the second. The latter counts only if `STRANGER` does not match."""


def _digest(data: str | bytes) -> bytes:
    return hashlib.blake2b(
        data.encode("utf-8", "surrogatepass") if isinstance(data, str) else data, digest_size=4
    ).digest()


def digest_fingerprint(fingerprint: str | bytes | None) -> bytes | None:
    if not isinstance(fingerprint, str | bytes | None):
        raise ConfigError(
            f"fingerprint = {describe_type(fingerprint)}: it must be str or bytes, such as a request's body"
        )
    return None if fingerprint is None else _digest(fingerprint)


def marks_of_function(function: Any, name: str | None, fingerprint: bytes | None) -> Marks:
    while isinstance(function, functools.partial):
        function = cast("Any", function).func
    first = _digest(str(name or _name_of(function)))
    mark = first + (fingerprint or _ANY)
    if name or not (type(function) is types.FunctionType and function.__name__ == "<lambda>" and function.__closure__):
        return Marks(mark, mark)
    called = {*function.__code__.co_names}
    for cell in function.__closure__:
        with contextlib.suppress(ValueError):  # the variable has no value yet
            called.update(_names_in(cell.cell_contents))
    calls = _digest(" ".join([function.__qualname__, *sorted(called)]))
    stored = first + calls if fingerprint is None else calls + fingerprint
    return Marks(stored, mark, (calls + (fingerprint or _ANY), _ANY + calls))


def _names_in(variable: Any) -> list[str]:
    """Return what a variable of a lambda lets it call. Data does not count, since an honest repeat may have other."""
    kind = cast("type[object]", type(variable))  # `isinstance` would wake a lazy proxy, such as Django's user
    if issubclass(kind, functools.partial):
        return _names_in(variable.func)
    if issubclass(kind, types.MethodType):
        return [variable.__qualname__, *_names_in(variable.__self__)]
    if issubclass(kind, types.FunctionType | type):
        return [variable.__qualname__]
    if issubclass(kind, SyncObject):
        return _names_in(variable._unwrapped())
    if issubclass(kind, Replicated):
        return [variable._name]
    return [kind.__qualname__] if callable(variable) else []


def _name_of(function: Any) -> str:
    """The module does not count: it is `__main__` in one process, and has its name in another."""
    if isinstance(function, types.MethodType):  # several classes may inherit it
        owner = function.__self__
        return f"{(owner if isinstance(owner, type) else type(owner)).__qualname__}.{function.__name__}"
    if isinstance(function, types.FunctionType) and function.__name__ == "<lambda>":  # it counts by what it calls
        return " ".join([function.__qualname__, *sorted({*function.__code__.co_names, *function.__code__.co_freevars})])
    return str(getattr(function, "__qualname__", None) or function.__class__.__qualname__)


def as_read(mark: bytes, digest: str, shape: bytes = b"") -> Read:
    """A `Commit` of format 5 has no field for a mark. So its last read carries it, as a key that no call can have.

    The same goes for the shape of its result.
    """
    return RECEIPTS, KEY, f" {mark.hex()}{digest} {base64.b64encode(shape).decode()}".rstrip()


def result_shape_in(reads: list[Read]) -> bytes:
    name, _, key = reads[-1] if reads else (None, None, None)
    try:
        return base64.b64decode(str(key)[1:].partition(" ")[2]) if name == RECEIPTS else b""
    except ValueError:
        return b""


def mark_in(reads: list[Read]) -> bytes:
    name, _, key = reads[-1] if reads else (None, None, None)
    found = re.match(" ([0-9a-f]{16})", str(key)) if name == RECEIPTS else None
    return NO_MARK if found is None else bytes.fromhex(found[1])


def mark_of_command(method: Method, arguments: Callable[[], bytes], fingerprint: bytes | None) -> bytes:
    """Only the keys of the object count among the arguments: an honest repeat may carry a new id or time."""
    call, first = _ANY, next(iter(method.signature.hints), None)
    has_keys = first in ("key", "element", "prefix") or (first == "items" and method.command == "update")
    if has_keys and method.command in ready_made_methods(method.target.__class__):
        subject = bytes(decoder_of(types.GenericAlias(list, (raw(),)))(arguments())[0])
        call = _digest(b"".join(sorted(map(encoder(), builtin(subject)))) if first == "items" else in_utc(subject))
    return call + (fingerprint or _ANY)


def reused_key_receipt(index: int, first: bytes, mark: bytes) -> Receipt | None:
    """Return the answer for a call that is no repeat of the key's first one; None if it is."""
    for half, what in ((slice(4), "function, or another key of the object"), (slice(4, 8), "fingerprint")):
        if len({first[half], mark[half]} - {_ANY, b""}) > 1:
            message = (
                f"this idempotency key belongs to a call with another {what}. That call was applied, at index {index}, "
                "and this one was not: look at what the first has done"
            )
            return Receipt(index, None, of_error(KeyReusedError(message, index)))
    return None
