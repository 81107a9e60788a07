"""Distinguishes a retry of a call from a different call that reuses its idempotency key.

The replicas store a *call digest* with each used key. It has two halves of four bytes: one for what the call does, and
one for the caller's `fingerprint=`. A half that is zero is a wildcard, and matches anything. So the keys that earlier
releases have stored without a digest match any call.

A *request digest* follows the call digest wherever a caller sends that, and release 0.6.0 ignores it there. It has a
byte that says whether the call has a fingerprint, and then one or two digests of the call's data, each after its
length. The replicas store it from level 10 on. It counts if both calls have one, unless both have a fingerprint.

No verdict depends on these digests. A call with a used key is never applied: they only decide whether it gets
the first call's result, or `KeyReusedError`.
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

from ..._binding._codec._utc_offsets import in_utc
from ..._binding._codec._values import builtin, decoder_of, encoder, raw
from ..._binding._errors import KeyReusedError
from ..._binding._runtime._accept_sync_nodes import SyncObject
from ..._binding._wire._keys import encode_fingerprint
from ..._binding._wire._outcomes import of_error
from .._classes._bound_command import Method
from .._classes._replicated import Replicated
from .._codec._data_digests import DIGEST_BYTES_MAX, is_same_data
from .._ready_made_bases import ready_made_methods
from .._wire._transactions import KEY, RECEIPTS, Read, Receipt

_HALF_BYTES: Final = 4
_WILDCARD: Final = bytes(_HALF_BYTES)

CALL_DIGEST_BYTES: Final = 2 * _HALF_BYTES
REQUEST_DIGEST_BYTES_MAX: Final = 1 + 2 * (1 + DIGEST_BYTES_MAX)

_WITH_FINGERPRINT: Final = b"\1"
_WITHOUT_FINGERPRINT: Final = b"\0"

ANY_CALL: Final = _WILDCARD + _WILDCARD
"""The call digest that matches all others."""

ONLY_WILDCARD: Final = _WILDCARD + b"\xff" * _HALF_BYTES
"""A call digest that no real call has. It matches a stored one only if that one's second half is a wildcard."""


class FunctionDigests(NamedTuple):
    """The call digests of a transaction.

    A function is known by its name. All lambdas in one place have the same name, so a lambda is also known by the names
    in its code. Release 0.1.0 and later ones count only what it calls. Earlier builds counted the names of its
    variables too, and a retry may come from either. So a lambda with variables has a digest of each kind.
    """

    stored: bytes
    """What the commit stores: both kinds, unless a fingerprint needs the second half."""
    asked: bytes
    """What the lookup of the key compares first. It is the kind that earlier builds store."""
    by_calls: tuple[bytes, bytes] | None = None
    """For a second lookup, if the first does not match: the newer kind as the first half, and as the second half."""

    @property
    def called(self) -> bytes:
        """The newer kind alone; empty if there is none."""
        return b"" if self.by_calls is None else self.by_calls[0][:_HALF_BYTES]


def _half_of(data: str | bytes) -> bytes:
    """Return the half of a call digest that stands for `data`."""
    encoded = data.encode("utf-8", "surrogatepass") if isinstance(data, str) else data
    return hashlib.blake2b(encoded, digest_size=_HALF_BYTES).digest()


def digest_fingerprint(fingerprint: str | bytes | None) -> bytes | None:
    """Return the second half of the call digest for the argument `fingerprint=`. Raises `ConfigError`."""
    return None if fingerprint is None else _half_of(encode_fingerprint(fingerprint))


def digests_of_function(function: Any, name: str | None, fingerprint: bytes | None) -> FunctionDigests:
    """Return the call digests of a transaction. `name` is the argument `name=`, which replaces the function's own."""
    while isinstance(function, functools.partial):
        function = cast("Any", function).func
    by_name = _half_of(str(name or _name_of(function)))
    asked = by_name + (fingerprint or _WILDCARD)
    is_lambda = type(function) is types.FunctionType and function.__name__ == "<lambda>"
    if name or not is_lambda or not function.__closure__:
        return FunctionDigests(stored=asked, asked=asked)
    called_names = {*function.__code__.co_names}
    for cell in function.__closure__:
        with contextlib.suppress(ValueError):  # the variable has no value yet
            called_names.update(_callable_names_in(cell.cell_contents))
    by_calls = _half_of(" ".join([function.__qualname__, *sorted(called_names)]))
    stored = by_name + by_calls if fingerprint is None else by_calls + fingerprint
    return FunctionDigests(stored, asked, (by_calls + (fingerprint or _WILDCARD), _WILDCARD + by_calls))


def _callable_names_in(variable: Any) -> list[str]:
    """Return the names of what a lambda can call through one of its variables: functions, classes and objects.

    Plain data gives no name: it belongs to the request digest, which a fingerprint can replace.
    """
    kind = cast("type[object]", type(variable))  # `isinstance` would wake a lazy proxy, such as Django's user
    if issubclass(kind, functools.partial):
        return _callable_names_in(variable.func)
    if issubclass(kind, types.MethodType):
        return [variable.__qualname__, *_callable_names_in(variable.__self__)]
    if issubclass(kind, types.FunctionType | type):
        return [variable.__qualname__]
    if issubclass(kind, SyncObject):
        return _callable_names_in(variable._unwrapped())
    if issubclass(kind, Replicated):
        return [variable._name]
    return [kind.__qualname__] if callable(variable) else []


def _name_of(function: Any) -> str:
    """Return a name of a transaction's function that is the same in every process.

    It lacks the module, which is `__main__` in one process and has its real name in another.
    """
    if isinstance(function, types.MethodType):  # several classes may inherit it
        owner = function.__self__
        return f"{(owner if isinstance(owner, type) else type(owner)).__qualname__}.{function.__name__}"
    if isinstance(function, types.FunctionType) and function.__name__ == "<lambda>":
        names_in_code = {*function.__code__.co_names, *function.__code__.co_freevars}
        return " ".join([function.__qualname__, *sorted(names_in_code)])
    return str(getattr(function, "__qualname__", None) or function.__class__.__qualname__)


def digest_of_command(method: Method, encode_arguments: Callable[[], bytes], fingerprint: bytes | None) -> bytes:
    """Return the call digest of a single command with an idempotency key.

    Its first half stands for the keys of a ready-made object. The command itself is a part of the key's digest.
    `fingerprint` is that of a `Guarded`, so the result ends with the request digest if the caller has sent one.
    """
    first_parameter = next(iter(method.signature.hints), None)
    is_update = first_parameter == "items" and method.command == "update"
    names_keys = is_update or first_parameter in ("key", "element", "prefix")
    by_keys = _WILDCARD
    if names_keys and method.command in ready_made_methods(method.target.__class__):
        first_argument = bytes(_argument_splitter()(encode_arguments())[0])
        if is_update:  # its keys, in any order
            by_keys = _half_of(b"".join(sorted(map(encoder(), builtin(first_argument)))))
        else:
            by_keys = _half_of(in_utc(first_argument))
    return by_keys + (fingerprint or _WILDCARD)


@functools.cache
def _argument_splitter() -> Callable[[bytes], list[Any]]:
    return decoder_of(types.GenericAlias(list, (raw(),)))


def request_digest(data: bytes, *, has_fingerprint: bool) -> bytes:
    """Return the request digest of a call whose data has the digest `data`."""
    return b"%b%c%b" % (_WITH_FINGERPRINT if has_fingerprint else _WITHOUT_FINGERPRINT, len(data), data)


def with_changed_data(request: bytes, data: bytes) -> bytes:
    """Return a request digest that also matches `data`, into which the transaction's function has changed its data.

    A retry may pass the very same objects again, or new ones.
    """
    return request if data == request[2:] else b"%b%c%b" % (request, len(data), data)


def with_request_digest(fingerprint: bytes | None, request: bytes) -> bytes:
    """Return the `Guarded.fingerprint` of a command: the second half of its call digest, and its request digest."""
    return (fingerprint or _WILDCARD) + request


def _data_digests_in(request: bytes) -> list[bytes]:
    end = 2 + int.from_bytes(request[1:2])
    return [*filter(None, (request[2:end], request[end + 1 :]))]


def _has_other_data(stored: bytes, asked: bytes) -> bool:
    """Whether two request digests show that their calls differ. Either may be empty."""
    if not stored or not asked or stored[:1] == asked[:1] == _WITH_FINGERPRINT:
        return False
    return not any(
        is_same_data(first, retry) for first in _data_digests_in(stored) for retry in _data_digests_in(asked)
    )


def reused_key_receipt(index: int, stored: bytes, asked: bytes) -> Receipt | None:
    """Compare two calls. Return None for a retry, and otherwise a `Receipt` with the `KeyReusedError`.

    Each has a call digest, and perhaps a request digest after it. The first was applied at the entry `index`.
    """
    for start, what in ((0, "function, or another key of the object"), (_HALF_BYTES, "fingerprint")):
        stored_half = stored[start : start + _HALF_BYTES]
        asked_half = asked[start : start + _HALF_BYTES]
        # A lookup without a digest has empty halves.
        has_wildcard = stored_half in (_WILDCARD, b"") or asked_half in (_WILDCARD, b"")
        if not has_wildcard and stored_half != asked_half:
            message = (
                f"this idempotency key belongs to a call with another {what}. That call was applied, at index {index}, "
                "and this one was not: look at what the first has done"
            )
            return Receipt(index, None, of_error(KeyReusedError(message, index)))
    if _has_other_data(stored[CALL_DIGEST_BYTES:], asked[CALL_DIGEST_BYTES:]):
        message = (
            f"this idempotency key belongs to a call with other data, at index {index}, so nothing was applied now: "
            "use a new key for a new request. If a retry may differ, as by a new ID or time, pass the same "
            "fingerprint= with each call"
        )
        return Receipt(index, None, of_error(KeyReusedError(message, index)))
    return None


# A `Commit` has no field for these digests, nor for the type of its result: nodes of format 5 must be able to read
# it. So they travel in its last read, as a key of `RECEIPTS` that begins with a space. No real key does, so that read
# never conflicts.

_DIGESTS: Final = re.compile(r" ([0-9a-f]{16})(?:[^ ]{20}((?:[0-9a-f]{2})*))?")


def as_read(call_digest: bytes, key_digest: str, request: bytes, result_schema: bytes) -> Read:
    """Return the last read of a commit with an idempotency key."""
    schema = base64.b64encode(result_schema).decode()
    return Read(RECEIPTS, KEY, f" {call_digest.hex()}{key_digest}{request.hex()} {schema}".rstrip())


def call_digest_in(reads: list[Read]) -> bytes:
    """Return the call digest and the request digest from `as_read`, as far as a commit has them; else `ANY_CALL`."""
    found = _DIGESTS.match(_text_of_last(reads))
    return ANY_CALL if found is None else bytes.fromhex(found[1] + (found[2] or ""))


def result_schema_in(reads: list[Read]) -> bytes:
    """Return the description of the result's type that `as_read` has put there; empty if there is none."""
    _, _, schema = _text_of_last(reads)[1:].partition(" ")
    try:
        return base64.b64decode(schema)
    except ValueError:
        return b""


def _text_of_last(reads: list[Read]) -> str:
    """Return the key of the last read if that is about an idempotency key, and otherwise an empty text."""
    return str(reads[-1].key) if reads and reads[-1].name == RECEIPTS else ""
