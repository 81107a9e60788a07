"""`CommandReader`: finds the objects, commands and keys in an entry, for `aioraft log`. It decodes no value."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Mapping
from types import GenericAlias
from typing import Any, Final, TypedDict

from aioraft._binding._codec._values import builtin, decoder_of, raw
from aioraft._binding._wire._inventory_rows import ListedObject
from aioraft.objects._classes._replicated import class_schema_of
from aioraft.objects._codec._json import to_json
from aioraft.objects._ready_made_bases import READY_MADE_CLASSES
from aioraft.objects._wire._headers import split_header
from aioraft.objects._wire._registry import DROP, RELEASE
from aioraft.objects._wire._transactions import Commit, record_in, steps_of
from aioraft.objects._wire._type_ids import split_version

_KEY_PARAMETERS: Final = {
    "Dict": ("key", "prefix", "items"),
    "Map": ("key", "items"),
    "Queue": ("id",),
    "Topic": ("subject",),
}
"""For each ready-made class, the parameters of its commands that are keys. Of `items`, only the keys are."""

_CHANGES_OF_REGISTRY: Final = {DROP: "drop", RELEASE: "release"}


class LoggedCommand(TypedDict):
    """A command in an entry."""

    object: str
    command: str
    keys: list[Any]
    """Its keys or its prefix, the id of a job, or the subject of a message. Empty for a command of your own."""


class CommandReader:
    def __init__(self, objects: Mapping[str, ListedObject]) -> None:
        """`objects` are those of the log, by their names. The commands of any other are listed without keys."""
        self._kinds = {
            name: found.get("ready_made")
            for name, found in objects.items()
            # A node that does not say whether the keys of a `Map` are secret may have such keys.
            if not found.get("has_secret_keys", found.get("ready_made") == "Map")
        }

    def read(self, data: bytes) -> tuple[str, list[LoggedCommand]]:
        """Return the `LoggedEntry.kind` of an entry for objects, and its commands."""
        head, arguments = split_header(data)
        try:
            if (record := record_in(data)) is not None:
                return "transaction" if isinstance(record, Commit) else "command", [
                    *map(self._command, steps_of(record))
                ]
            if head in _CHANGES_OF_REGISTRY:
                [name] = decoder_of(tuple[str])(arguments)
                return "registry", [LoggedCommand(object=name, command=_CHANGES_OF_REGISTRY[head], keys=[])]
            return ("command", [self._command(data)]) if b"/" in head[1:] else ("registry", [])
        except ValueError:  # a newer release has written it, which must not hide the other entries
            return "command", []

    def _command(self, data: bytes) -> LoggedCommand:
        """Raises ValueError."""
        head, arguments = split_header(data)
        name, command, version = head[1:].decode(errors="replace").rsplit("/", 2)
        keys: list[Any] = []
        try:
            for position, parameter in _key_parameters(self._kinds.get(name), command, split_version(int(version))[1]):
                argument = decoder_of(GenericAlias(list, raw()))(arguments)[position]
                found = (
                    decoder_of(GenericAlias(dict, (Any, raw())))(argument)
                    if parameter == "items"
                    else [builtin(argument)]
                )
                keys += [to_json(key) for key in found if key is not None]
        except (IndexError, TypeError, ValueError):  # as for keys that no `dict` can have
            keys = []
        return LoggedCommand(object=name, command=command, keys=keys)


@functools.cache
def _key_parameters(kind: str | None, command: str, version: int) -> list[tuple[int, str]]:
    """Return the position and the name of each parameter of a ready-made command that has keys."""
    if kind is None or kind not in _KEY_PARAMETERS:
        return []
    signature = class_schema_of(READY_MADE_CLASSES[kind]).commands.get(command, {}).get(version)
    _, *parameters = inspect.signature(signature.function).parameters if signature is not None else ["self"]
    return [(position, name) for position, name in enumerate(parameters) if name in _KEY_PARAMETERS[kind]]
