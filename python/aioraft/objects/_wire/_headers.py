"""The header of a command's entry, which names the object, the command and its version."""

from __future__ import annotations

from typing import Final

from ..._binding._errors import ConfigError, safe_repr

_HEAD_BYTES_MAX: Final = 255


class ObjectCommand(bytes):
    """The data of an entry of the kind `OBJECT`."""

    __slots__ = ()


def command_header(name: str, command: str, version: int) -> bytes:
    """Return the beginning of an entry: a length in one byte, then "object/command/version"."""
    text = f"{name}/{command}/{version}".encode()
    if len(text) > _HEAD_BYTES_MAX:
        raise ConfigError(
            f"the object {safe_repr(name)} has too long a name for its command {command}: {len(text)} bytes"
        )
    return bytes([len(text)]) + text


def split_header(data: bytes) -> tuple[bytes, bytes]:
    """Return the header of an entry, with its length byte, and the data after it."""
    end = data[0] + 1 if data else 0
    return data[:end], data[end:]
