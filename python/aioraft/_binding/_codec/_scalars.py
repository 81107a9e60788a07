"""Classes that msgspec does not know, and whose values are stored as one string, number or `bytes`."""

from __future__ import annotations

import datetime
import enum
import operator
from collections.abc import Callable
from typing import Any, Final, Literal, NamedTuple

from .._runtime._freezegun import thawed, unfrozen
from ._type_hints import msgspec
from ._utc_offsets import keep_offset


class Scalar(NamedTuple):
    """How the values of such a class are stored."""

    classes: tuple[type, ...]
    """The classes of the values."""
    stored: Any
    """The builtin type that stands for them."""
    lower: Callable[[Any], Any]
    make: Callable[[Any], Any]
    """Reverses `lower`. Raises ValueError."""
    is_secret: bool = False


_TEXTS: Final = frozenset(
    {
        ("pathlib", "PurePath"),
        ("ipaddress", "_IPAddressBase"),
        ("pydantic", "_BaseUrl"),
        ("pydantic", "_BaseMultiHostUrl"),
        ("pydantic_core", "Url"),
        ("pydantic_core", "MultiHostUrl"),
    }
)


def scalar_of(cls: type) -> Scalar | None:
    """Return how a path, IP address, URL, secret or similar class is stored; None for any other class.

    They are recognized by name, so that pydantic need not be imported.
    """
    for base in cls.__mro__:
        match base.__module__.partition(".")[0], base.__name__:
            case name if name in _TEXTS:
                return Scalar((cls,), str, str, cls)
            case "pydantic", "IPvAnyAddress" | "IPvAnyInterface" | "IPvAnyNetwork":  # they make values of other classes
                return Scalar((cls("127.0.0.1").__class__, cls("::1").__class__), str, str, cls)
            case "pydantic", "SecretStr" | "SecretBytes":
                stored = str if base.__name__ == "SecretStr" else bytes
                return Scalar((cls,), stored, operator.methodcaller("get_secret_value"), cls, is_secret=True)
            case "pydantic", "ByteSize":
                return Scalar((cls,), int, int, cls)
            case "freezegun", "FakeDatetime" | "FakeDate":
                # While a test freezes time, dates have freezegun's classes. They are stored and read as the real ones.
                real = unfrozen(datetime, base.__name__.removeprefix("Fake").lower())
                return Scalar((real,), real, keep_offset, thawed)
            case _:
                pass
    return None


def literal_of(choices: tuple[Any, ...]) -> Scalar | None:
    """Return how a `Literal` with these choices is stored, if msgspec cannot handle it; otherwise None.

    That is so if it names members of enums, or booleans in an old version of msgspec.
    """
    enums = tuple(type(choice) for choice in choices if isinstance(choice, enum.Enum))

    def make(stored: object) -> Any:
        """Return the one choice whose value is `stored`. Raises ValueError if there are none or several."""
        fitting = [
            choice for choice in choices if type(value := without_enum(choice)) is type(stored) and value == stored
        ]
        if len(fitting) != 1:
            raise ValueError(f"Expected exactly one of {', '.join(map(repr, choices))}")
        return fitting[0]

    is_refused = bool in map(type, choices) and not _has_boolean_literals()
    return Scalar(enums, Any, without_enum, make) if enums or is_refused else None


def _has_boolean_literals() -> bool:
    """Whether msgspec decodes `Literal[True]`, which version 0.19 does not."""
    try:
        msgspec().msgpack.Decoder(Literal[True])
    except TypeError:
        return False
    return True


def without_enum(value: Any) -> Any:
    """Return the value of an enum member, and anything else as it is."""
    return value.value if isinstance(value, enum.Enum) else value
