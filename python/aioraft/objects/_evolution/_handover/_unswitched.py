"""The ready-made objects that a former release has left outside of the catalog, where every replica decodes them."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping

from ...._binding._codec._shapes import shape_of
from ...._core import Core
from ..._classes._replicated import Replicated, Schema
from .._describe._keys import has_members
from .._registry._declaring import is_plain, key_hint, overridden, own_queries


@functools.cache
def _was_always_plain(schema: Schema) -> bool:
    """Whether a class is plain in format 6 too. Others have `Originals` even in a log without a catalog."""
    return is_plain(schema) and not (
        own_queries(schema) or overridden(schema) or has_members(shape_of(key_hint(schema)))
    )


def keeps_originals(schema: Schema, *, has_catalog: bool) -> bool:
    """False for a ready-made object in the log of a former release, whose dropped fields never return."""
    return has_catalog or not _was_always_plain(schema)


def shared_decoded(declared: Mapping[str, Replicated]) -> set[str]:
    """Return the objects that another one refers to, and whose values format 6 has decoded for that one's commands."""
    referred = {id(value) for it in declared.values() for value in vars(it).values()}
    return {
        name
        for name, it in declared.items()
        if id(it) in referred and hasattr(it, "_value_tables") and not _was_always_plain(it._schema())
    }


class UnswitchedLogs:
    """Counts the logs of a node that wait for `aioraft switch`, for its status."""

    def __init__(self, common: Callable[[], object]) -> None:
        """The need of a log also depends on the other logs, as far as they change the result of `common`."""
        self._common = common
        self._needs: dict[Callable[[], bool], bool] = {}
        self._count = 0
        self._counted_with: object = None

    def report(self, node_core: Core, needs_switch: Callable[[], bool], *, is_unswitched: bool) -> None:
        """Count a log anew."""
        before = self._count
        self._count -= self._needs.pop(needs_switch, False)
        if is_unswitched:
            self._count += self._needs.setdefault(needs_switch, needs_switch())
        if self._needs and self._counted_with != (common := self._common()):
            self._counted_with, self._needs = common, {it: it() for it in self._needs}
            self._count = sum(self._needs.values())
        if self._count != before:
            node_core.set_unswitched(self._count)
