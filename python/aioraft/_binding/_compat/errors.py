"""Errors as released nodes send them, and as released clients read them.

Some refusals have no code in those releases, so their sentences are part of the protocol. No other module decides by
the text of an error.
"""

from __future__ import annotations

import re
from typing import Final

from ..._moved_modules import former_name
from .._errors import MemoryLimitError, NotCommittedError, RaftError

NEVER_FITS: Final = "; it would not fit into an empty store either"
IN_PAGES: Final = "read less at once, as scan() does, or raise the limit"

_UNSENDABLE_RESULT: Final = re.compile(
    r"the result (is a .+, which cannot be sent to a client: |has \d+ bytes.*, and a client is sent \d+ at most)"
)

_MODULES: Final = {
    "aioraft": "aioraft._errors",
    "aioraft.raw": "aioraft.raw._errors",
    "aioraft._replica._contents._lookup": "aioraft._replica._lookup",
}


def module_on_wire(kind: type) -> str:
    """Return the module under which messages and receipts name an exception: the one that released clients know."""
    module = former_name(kind.__module__)
    return _MODULES.get(module, module)


def to_client(error: MemoryLimitError) -> NotCommittedError:
    """Return the error that a node sends instead. Clients of older releases lack its class, and know its base."""
    return NotCommittedError(str(error), MemoryLimitError.__name__)


def from_node(error: NotCommittedError) -> NotCommittedError:
    """Undo `to_client`; return any other error as it is."""
    return MemoryLimitError(str(error)) if error.args[1:] == (MemoryLimitError.__name__,) else error


def says_never_fits(error: MemoryLimitError) -> bool:
    """With a further argument, released clients would no longer recognise the class. Reads count too."""
    return NEVER_FITS in str(error) or IN_PAGES in str(error)


def says_result_unsendable(error: Exception) -> bool:
    """Whether a node has sent this error in place of a result: see `of_result` and `too_long` in `_outcomes`."""
    return type(error) in (TypeError, ValueError) and _UNSENDABLE_RESULT.match(str(error)) is not None


def says_id_retired(refusal: RaftError) -> bool:
    """Whether a release without the kind "retired" means that."""
    return "this id is retired" in str(refusal)


def says_replica_stopped(obstacle: str | None) -> bool:
    """`GROUP_STOPPED_REASON` in src/core/node/clients/group_routing.rs."""
    return "has stopped" in (obstacle or "")
