"""`Collection` is the base class of the ready-made objects that store values of the application's types."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, Final, Generic

from ..._binding._codec._validation import looks_up
from ..._binding._errors import AppliedWithoutResultError, ConfigError, NotCommittedError, OutcomeUnknownError
from ..._binding._runtime._deadline import Deadline
from ..._binding._runtime._transaction_context import TRANSACTIONS
from .._classes._memory_estimate import grows
from .._classes._object_repr import ready_made_repr
from .._classes._replicated import Replicated
from .._classes._signature import Signature
from .._classes._typed_decorators import command, query
from .._evolution._convert._opaque_values import token_of, value_in, with_value
from .._tables._table import Table
from .._wire._queries import OTHER_TYPES
from .._wire._type_ids import ByFingerprint, ByMigrations
from ._value_signature import V, ValueSignature

_STEP_ROWS: Final = 100
_STEP_BYTES: Final = 128 << 10
_SEARCHED_ROWS: Final = 2000
"""What one step of `rewrite` converts, and looks at. Either takes a few milliseconds."""

_PASSES_MAX: Final = 10


class Collection(Replicated, Generic[V]):
    """An object whose replicas store each value as its writer encoded it."""

    _value_tables: ClassVar[tuple[str, ...]] = ("_items",)
    """A row of these is a value, or a pair that ends with one."""
    _unlisted: ClassVar[tuple[str, ...]] = ("_rewrite",)
    _aioraft_keeps_unset: ClassVar[bool] = False
    """Whether models keep their `model_fields_set`. Only messages do: values that are compared or overwritten must be
    encoded alike if they are equal."""

    @classmethod
    def _signature_of(
        cls, function: Callable[..., Any], known: Mapping[Any, Any], what: str, raises: Any, *, is_command: bool
    ) -> Signature:
        if function.__module__.startswith("aioraft.objects."):
            return ValueSignature(function, known, what, is_command=is_command, keeps_unset=cls._aioraft_keeps_unset)
        return Signature(function, known, what, raises)

    def __repr__(self) -> str:
        return ready_made_repr(self, super().__repr__)

    async def rewrite(self) -> int:
        """Store all values in this build's type, and return how many had a different type.

        This erases fields that are missing from the type, and applies its migrations permanently, so call it only once
        you will not roll back the build. Like a command, it waits until every member runs this type.

        It works in small steps alongside other calls, and loses none of their writes. Expiries, leases and order are
        preserved, and watches see no change. It may be cancelled and run again. Raises the errors of commands and
        queries; `UnreadableValueError`; and `ConfigError` without a type, for a class with custom commands, or before
        `aioraft switch`.
        """
        if (transactions := TRANSACTIONS.get()) is not None and (log := self._home._aioraft_log) is not None:
            await transactions.check_write(log.id, "rewrite")
        count = 0
        for _ in range(_PASSES_MAX):  # values move within a list or queue, so only a pass that finds none proves it
            found = sum([await self._rewrite_table(table) for table in self._value_tables])
            if not found:
                return count
            count += found
        raise NotCommittedError(
            f"{self._name!r} keeps receiving values of another type: upgrade its clients, and call rewrite() again"
        )

    async def _rewrite_table(self, table: str) -> int:
        """Make one pass of `rewrite` over a table, and return how many values of another type it has found."""
        count = 0
        cursor: int | None = 0
        await self._outdated(table, 0, 0, 0)  # a client learns from its first call how the nodes hold the object
        while cursor is not None and (log := self._home._aioraft_log) is not None:
            type_id = log.current().type_id(self)
            if isinstance(type_id, ByFingerprint) and type_id.is_untyped:
                raise ConfigError(f"rewrite() needs the type of the values of {self._name!r}, as in Dict[Order]")
            most_bytes = min(_STEP_BYTES, log.config.max_entry_bytes // 4)
            rows, cursor = await self._outdated(table, type_id.number, cursor, most_bytes)
            if rows and isinstance(type_id, ByMigrations):
                # This client has not noticed yet that the object has entered the registry.
                refusal = ConfigError(f"rewrite() needs the nodes' type of {self._name!r}", OTHER_TYPES, type_id.number)
                await log.current().follow_type_id(self, type_id, refusal, Deadline(log.config.read_timeout))
                cursor = 0
                continue
            if rows:
                with contextlib.suppress(AppliedWithoutResultError, OutcomeUnknownError):  # the next pass checks them
                    await self._rewrite(rows, table)
            count += len(rows)
        return count

    @query
    def _outdated(
        self, table: str, fingerprint: int, cursor: int, most_bytes: int
    ) -> tuple[dict[str | int, tuple[bytes, V]], int | None]:
        """Return the next values that do not have this schema, with their tokens; and the next cursor."""
        rows = self._value_table(table)
        found = dict[str | int, tuple[bytes, V]]()
        if rows._encoded is None:
            if rows:
                raise ConfigError(
                    f"the nodes decode the values of {self._name!r}, so there is nothing to rewrite: its class has "
                    "custom commands or key types, or it needs `aioraft switch`"
                )
            return found, None
        for _ in range(_SEARCHED_ROWS):
            if len(found) == _STEP_ROWS or most_bytes <= 0:
                break
            keys, following = rows._rows.page(cursor, 1)
            if not keys:
                return found, None
            if not rows._encoded.is_written_as(fingerprint, value := value_in(rows[keys[0]])):
                if (most_bytes := most_bytes - len(value) - len(str(keys[0]))) < 0 and found:
                    break
                found[keys[0]] = token_of(value), value
            cursor = following
        return found, cursor

    @command
    @grows(is_bulk=True, unless=lambda *_: True)
    @looks_up(stored="values")
    def _rewrite(self, values: dict[str | int, tuple[bytes, V]], table: str) -> None:
        rows = self._value_table(table)
        for key, (token, value) in values.items():
            if rows._encoded is not None and (row := rows.get(key)) is not None:
                rows[key] = with_value(row, rows._encoded.rewritten(value_in(row), token, value))

    @query
    def _recall(self, command: str, kept: bytes) -> bytes | None:
        """Return the result in an idempotency record for this caller.

        In the registry, the caller's adapter answers instead.
        """
        return kept

    def _value_table(self, name: str) -> Table[Any, Any]:
        if name not in self._value_tables:
            raise KeyError(name)
        table: Table[Any, Any] = getattr(self, name)
        return table

    def _with_tokens(self, values: Iterable[V]) -> list[tuple[bytes, V]]:
        """Pair each value with its token, for a caller that compares or converts values itself."""
        return [(b"" if self._value_table("_items")._encoded is None else token_of(value), value) for value in values]
