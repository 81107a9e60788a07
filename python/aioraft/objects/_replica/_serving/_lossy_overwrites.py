"""Refuses a command that would lose a field by overwriting a value from before a migration (rule E7).

`_evolution/_convert/_unmigrated_fields.py` says why no replica can keep that field. Which values a command overwrites
depends on the state, and on the steps before it in a transaction. So the node that is to propose it first runs it on a
draft.

That node's replica may lag a little. It has all such values nevertheless, since only builds without the migration write
them, and the writes of a build with it wait until no member is without.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ...._binding._errors import UnknownFieldError, safe_repr
from ..._classes._bound_command import Method
from ..._evolution._convert._opaque_values import StoredValues, key_for_errors
from ..._evolution._convert._schema_prefix import NIL, split_prefix
from ..._evolution._convert._unmigrated_fields import remedy_for_unmigrated, unmigrated_fields
from .._transactions._transaction_applier import Ledger


class _LosesField(Exception):
    """Ends the run on a draft. Its arguments are the value's key, and the field."""


class _CheckedValues(StoredValues):
    """Takes the place of a table's `StoredValues` in a draft."""

    __slots__ = ()

    def __init__(self, values: StoredValues) -> None:
        self.history = values.history
        self.member_revisions = values.member_revisions
        self.read = values.read
        self.write = values.write

    def merge(self, key: object, stored: Any, written: Any) -> Any:
        """Raise `_LosesField`, or return `written`. What a real merge would keep does not matter here."""
        writers, data = split_prefix(bytes(written))
        if data == NIL:  # None has no place for a field, so it replaces any value whole
            return written
        field = unmigrated_fields(self.history, writers[0], self.member_revisions).lost_by_overwriting(bytes(stored))
        if field is not None:
            raise _LosesField(key, field)
        return written


def check_overwrites(ledger: Ledger, steps: Sequence[tuple[Method, bytes]]) -> None:
    """Raise `UnknownFieldError` if these commands, each with its entry's data, would lose a field when run in turn."""
    for target in {id(method.target): method.target for method, _ in steps if method.may_lose_fields}.values():
        with ledger.draft(target).at(ledger.progress.entry) as draft:
            draft._items._encoded = _CheckedValues(draft._items._encoded)  # the draft's next use resets this
            try:
                for method, data in steps:
                    if method.target is target:
                        method.signature.function(draft, *method.signature.decode(data[len(method.head) :]))
            except _LosesField as loss:
                key, field = loss.args
                raise UnknownFieldError(
                    f"the value of {safe_repr(key)} was not replaced: it is older than a migration, so it cannot keep "
                    f"the field {field}, which this build lacks. Delete it first; or, {remedy_for_unmigrated(field)}",
                    key_for_errors(key),
                    field,
                ) from None
            except Exception:  # noqa: S110 - the entry fails in the same way, and gives its caller that error
                pass
