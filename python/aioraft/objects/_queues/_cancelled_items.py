"""The digest that a cancelled job keeps of its item, so that `submit` can tell a retry from a new job with its ID.

Replicas store items encoded, each in the schema of its writer. So the digest names that *revision*, and a later item
is translated to it first. That drops the fields which another build has added.
"""

from __future__ import annotations

from typing import Any, Final

from .._codec._data_digests import new_digest
from .._evolution._convert._schema_history import SchemaHistory
from .._evolution._convert._schema_prefix import split_prefix
from .._evolution._convert._translation import Misfit, Mode

_REVISION_BYTES: Final = 2


def digest_of_item(history: SchemaHistory, stored: Any) -> bytes | None:
    """Return the digest of a stored item; None if it does not fit its own schema."""
    writers, _ = split_prefix(bytes(stored))
    return _digest_in(history, writers[0], stored)


def is_same_item(history: SchemaHistory, digest: bytes, stored: Any) -> bool:
    """Whether an item has this digest. One that only a migration could translate counts as another item."""
    return _digest_in(history, int.from_bytes(digest[:_REVISION_BYTES]), stored) == digest


def _digest_in(history: SchemaHistory, revision: int, stored: Any) -> bytes | None:
    writers, data = split_prefix(bytes(stored))
    try:
        item = history.translation(writers, revision, Mode.CANONICAL).builtin(data)
    except Misfit:
        return None
    digest = new_digest()
    digest.add("", item)
    return revision.to_bytes(_REVISION_BYTES) + digest.finish()
