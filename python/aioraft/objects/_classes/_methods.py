"""`Method`: a command of one object, in one version. `Methods` has all those of a node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .._wire._registry import version_on_wire
from .._wire._headers import command_header
from .._wire._levels import is_mended
from .._wire._announcements import Versions
from ._growth import SHORT_BYTES, growth_of
from ._replicated import Replicated
from ._signature import Signature
from .._evolution._own_classes._types import types_of


class Method:
    """A command of one object, in one version."""

    __slots__ = (
        "command",
        "declared_version",
        "generation",
        "growth",
        "has_defect",
        "head",
        "in_catalog",
        "is_former",
        "is_mended",
        "short_bytes",
        "short_growth_bytes",
        "signature",
        "target",
        "version",
    )

    def __init__(
        self,
        target: Replicated,
        command: str,
        version: int,
        signature: Signature,
        generation: int,
        *,
        is_former: bool = False,
        in_catalog: bool = False,
    ) -> None:
        self.target = target
        self.command = command
        self.declared_version, self.generation = version, generation
        self.version = version_on_wire(version, generation)
        """The version that entries and notes name."""
        self.is_former = is_former
        """Whether the arguments in its entries need migrations."""
        self.in_catalog = in_catalog
        """Whether a replica runs it on encoded values."""
        self.has_defect = False
        """Whether it has raised an exception that was logged as a defect of aioraft."""
        self.signature = signature
        self.is_mended = is_mended(signature.function) or (signature.is_mended_if_decoded and not in_catalog)
        self.head = command_header(target._name, command, self.version)
        self.growth = growth = growth_of(signature.function, signature.surplus)
        self.short_bytes = SHORT_BYTES if growth.has_fixed_rows else 0
        self.short_growth_bytes = growth.most_bytes(SHORT_BYTES)
        """What an entry of at most `short_bytes` counts for. Most entries are that short."""

    @property
    def key(self) -> str:
        """Its name in `ObjectTypes.arguments`."""
        return f"{self.command}/{self.declared_version}"

    def encode(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Encode a call as the data of a log entry. Raises TypeError if the command does not take these arguments."""
        if self.is_former and self.signature.has_migrations:
            raise TypeError(f"{self.signature.what} takes a type that cannot be written in its former version")
        return self.head + self.signature.encode(args, kwargs)


class Methods:
    """All commands of a node's objects, each in all its versions."""

    def __init__(self, targets: Mapping[str, Replicated]) -> None:
        self.by_head: dict[bytes, Method] = {}
        self._newest_first: dict[tuple[str, str], list[Method]] = {}
        for name, target in targets.items():
            own = types_of(target._schema()).generation
            for command, versions in target._schema().listed.items():
                methods = [
                    Method(target, command, version, signature, generation, is_former=generation < own)
                    for generation in range(own, -1, -1)
                    for version, signature in versions.items()
                ]
                self._newest_first[name, command] = methods
                self.by_head |= {method.head: method for method in methods}

    def newest_first(self, target: Replicated, command: str) -> list[Method]:
        """Return all versions of a command, the newest first."""
        return self._newest_first[target._name, command]

    def versions(self) -> Versions:
        """Return the commands of this node, as a note lists them."""
        found: Versions = {}
        for (name, command), methods in self._newest_first.items():
            found.setdefault(name, {})[command] = {method.version: method.signature.count for method in methods}
        return found
