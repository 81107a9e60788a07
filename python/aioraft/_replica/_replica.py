"""`Replica`: what objects need of the node, or its copy of a group, that applies their commands."""

from __future__ import annotations

from collections.abc import Container
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from .._cluster._changes import MemberInfo
    from .._config import Config, Timeout
    from .._core import Core
    from .._log._fences import LogId
    from .._memory import Budget
    from .._wire._status import Status
    from ._replay import ReplayCheck

__all__ = ["Replica"]


class Replica(Protocol):
    """A `Node` or a `LocalGroup`, which describe these members."""

    _log_id: LogId
    _propose_timeout: float | None
    _read_timeout: float | None
    _replay: ReplayCheck | None

    @property
    def _is_group(self) -> bool: ...
    @property
    def id(self) -> int: ...
    @property
    def config(self) -> Config: ...
    def members(self) -> dict[int, MemberInfo]: ...
    def status(self) -> Status: ...
    async def read_barrier(self, *, timeout: Timeout = ...) -> int: ...
    def _running_core(self) -> Core: ...
    def _unreachable_nodes(self) -> Container[int]: ...
    def _failed_states(self) -> str | None: ...
    def _nodes_below(self, level: int) -> list[int]: ...
    def _budget_for_log(self) -> tuple[Budget, bool]: ...
