"""`Method` binds one version of a command to one object, with all that is precomputed to send and apply it."""

from __future__ import annotations

from typing import Any

from .._wire._feature_levels import is_gated
from .._wire._headers import command_header
from .._wire._type_ids import TypeId, version_on_wire
from ._memory_estimate import SHORT_BYTES, growth_of
from ._replicated import Replicated
from ._signature import Signature


class Method:
    """A command of one object, in one version."""

    __slots__ = (
        "command",
        "declared_version",
        "growth",
        "has_defect",
        "has_edits",
        "head",
        "is_gated",
        "is_registered",
        "may_lose_fields",
        "needs_migration",
        "short_bytes",
        "short_growth_bytes",
        "signature",
        "target",
        "type_id",
        "version",
    )

    def __init__(
        self,
        target: Replicated,
        command: str,
        version: int,
        signature: Signature,
        type_id: TypeId,
        *,
        needs_migration: bool = False,
        is_registered: bool = False,
        may_lose_fields: bool = False,
    ) -> None:
        self.target = target
        self.command = command
        self.declared_version = version
        self.type_id = type_id
        self.version = version_on_wire(version, type_id)
        """The version that entries and announcements name."""
        self.needs_migration = needs_migration
        """Whether the arguments in its entries need migrations."""
        self.is_registered = is_registered
        """Whether a replica runs it on encoded values."""
        self.may_lose_fields = may_lose_fields
        """Whether each call must pass `check_overwrites`, since some stored values could not keep a field."""
        self.has_defect = False
        """Whether it has raised an exception that was logged as a defect of aioraft."""
        self.has_edits = target._schema().has_editable_tables
        """Whether it must run by `run_command`, which stores the values that it changes in place."""
        self.signature = signature
        self.is_gated = is_gated(signature.function) or (signature.is_gated_if_decoded and not is_registered)
        self.head = command_header(target._name, command, self.version)
        self.growth = growth = growth_of(signature.function, signature.surplus)
        self.short_bytes = SHORT_BYTES if growth.has_fixed_rows else 0
        self.short_growth_bytes = growth.most_bytes(SHORT_BYTES)
        """What an entry of at most `short_bytes` counts for. Most entries are that short."""

    @property
    def key(self) -> str:
        """The name of this command and version in `LocalTypes.arguments`."""
        return f"{self.command}/{self.declared_version}"

    def encode(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Encode a call as the data of a log entry. Raises TypeError if the command does not take these arguments."""
        if self.needs_migration and self.signature.has_migrations:
            raise TypeError(f"{self.signature.what} takes a type that cannot be written in its former version")
        return self.head + self.signature.encode(args, kwargs)
