"""`Replica`: a node's copy of a log, be it the first group or another one."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from .._config import Config
from .._core import Core
from .._errors import ConfigError, FatalError
from .._log._claims import Leftovers
from .._log._log import Log
from .._memory import Budget, check_read
from .._state_machine import StateMachine, _overrides, has_batch, has_snapshot, is_durable
from .._wire._entries import plain_index
from .._wire._questions import ABOUT_NODE, NodeQuestion, decode_node_question
from ..objects._classes._hidden import hide_machine, hide_state
from ..objects._tables._listing import Listing
from ._checks._comparison import StateComparison
from ._checks._raised import RaisedEntries
from ._checks._replay import CheckSchedule, ReplayCheck
from ._checks._snapshot_check import SnapshotCheck
from ._compared_machine import ComparedMachine
from ._objects import Objects
from ._route import LocalRoute
from ._site import CopySite, NodeCatalogs

_TRIAL_POLL_S: Final = 0.02

_ELECTIONS_UNTIL_VERDICT: Final = 5


class NodeParts(NamedTuple):
    """What all copies on a node share."""

    id: int
    checks: CheckSchedule | None
    """None without a data directory."""
    answer: Callable[[NodeQuestion], object]
    has_workers: bool
    """Whether clients on its machine may share its memory. One takes twice an answer's size to receive it."""
    is_in_test: bool
    """Whether to make the checks that cost too much for production."""


class Placement(NamedTuple):
    """What sets the copy of a further group apart."""

    first: Replica
    id: int
    path: str
    """Its kind and name, with a slash."""
    is_common: bool
    leftovers: Callable[[], Leftovers]


class Replica(LocalRoute):
    """Wires a state to a core, with its comparison, the check of its replay, and the admission of commands.

    Call `open`, and `attach` once the core runs.
    """

    node: NodeParts
    copies: StateComparison
    site: CopySite

    def __init__(
        self,
        machine: StateMachine[Any],
        name: str,
        config: Config,
        group: Placement | None = None,
        log: Log | None = None,
    ) -> None:
        """With `log`, it is to replace the route of that one."""
        beside = group.first if group is not None else None if log is None else log.route
        super().__init__(machine, name, config, beside, 0 if group is None else group.id)
        self._group = group
        self.serve(log or Log(self))

    def serve(self, log: Log) -> None:
        """Let the objects of this copy call `log`."""
        self.log = log
        if isinstance(objects := self.machine, Objects):
            objects.log, objects.open_log = log, objects.open_log and log

    def open(self, node: NodeParts, make_core: Callable[[object, bool, bool], Core], durable_index: int = 0) -> Core:
        """`make_core` gets what applies the entries, whether that takes batches, and whether it has snapshots.

        `durable_index` is the plain index up to which a state that is durable by itself has applied the log.
        """
        machine, group = self.machine, self._group
        wrapper = machine if isinstance(machine, Objects) else ComparedMachine(machine)
        self.node, self.copies, wrapper.route = node, wrapper.copies, self
        if group is None:
            self.copies.node = node.id
            if isinstance(machine, Objects) or _overrides(machine, "state_digest"):
                self.copies.compare_when_quiet()
        else:
            self.copies.begin_group(group.path, group.first.copies)
            self.clock = asyncio.get_running_loop().time
        own = self.state_machine
        if not isinstance(own, Objects):
            self.copies.raised = wrapper._raised = RaisedEntries(self.copies, durable_index)
        if node.checks is not None and has_snapshot(machine) and not is_durable(machine):
            snapshot_check = SnapshotCheck(own) if node.is_in_test and _overrides(own, "state_digest") else None
            path = None if group is None else group.path
            self.replay = wrapper.replay = ReplayCheck(node.checks, wrapper, path, snapshot_check)
        self.core = core = make_core(wrapper, has_batch(machine), has_snapshot(machine))
        if self.replay is not None:
            self.replay.attach(core)
        if self.copies.raised is not None:
            self.copies.raised.attach(core)
        return core

    async def wait_for_state(self, durable_index: int) -> None:
        """Wait until the node's own log has restored its snapshot, and checked its replay. Raises `FatalError`."""
        if self.replay is not None:
            return await self.replay.wait()
        core = self.started_core()
        snapshot_index = plain_index(core.status()["snapshot_index"])
        while max(durable_index, plain_index(core.applied)) < snapshot_index:
            await core.wait_applied(core.applied)

    def prepare_to_close(self) -> None:
        """A state that is durable by itself takes no snapshot when it closes, which is when others store this."""
        if self.core is not None and self.copies.raised is not None and is_durable(self.machine):
            self.copies.raised.store()

    def attach(self) -> None:
        core, group = self.started_core(), self._group
        if group is None:
            node_core, budget, is_common = core, Budget(self.node.id, core, self.config), True
        else:
            node_core, budget, is_common = group.first.site.core, group.first.site.budget, group.is_common
        self.budget, catalogs = budget, NodeCatalogs() if group is None else group.first.site.catalogs
        path = None if group is None else group.path
        self.site = CopySite(
            self.node.id, self.config, core, node_core, budget, is_common, self.running_core, catalogs, path
        )
        if isinstance(self.machine, Objects):
            self.machine.attach(self.site)
            self._agreed, self._answers = self._agreement.agreed, self.machine.answers
        self.copies.attach(core)

    async def check_types(self) -> None:
        """Raise `FatalError` if this build has a new type that cannot read the stored values (rule E8).

        This copy may be outdated, so the verdict waits for a leader. `Objects` repeats it once the copy has caught up.
        """
        if not isinstance(self.machine, Objects) or await self._refusal(is_guess=True) is None:
            return
        core, registrar = self.started_core(), self._agreement.registrar
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_ELECTIONS_UNTIL_VERDICT * self.config.election_timeout):
                while not registrar.has_caught_up:
                    await core.wait_applied(core.applied)
        if (refusal := await self._refusal(is_guess=False)) is not None:
            raise FatalError(refusal, False)

    async def _refusal(self, *, is_guess: bool) -> str | None:
        registrar = self._agreement.registrar
        while (refusal := registrar.first_refusal(is_guess=is_guess)) is None and registrar.is_trying:
            await asyncio.sleep(_TRIAL_POLL_S)
            self.running_core()
        return refusal

    @property
    def awaits_verdict(self) -> bool:
        """See `Agreement.awaits_verdict`. A plain state machine has passed all its checks once its node has started."""
        agreement = self.machine.agreement if isinstance(self.machine, Objects) else None
        return agreement is not None and agreement.awaits_verdict

    @property
    def may_refuse_build(self) -> bool:
        agreement = self.machine.agreement if isinstance(self.machine, Objects) else None
        return agreement is not None and agreement.registrar.may_refuse

    def answer(self, question: bytes) -> object:
        """Answer a client. Called by `_outcomes.ask`."""
        if question[:1] == ABOUT_NODE:
            return self.node.answer(decode_node_question(question))
        if not isinstance(self.machine, Objects):
            raise ConfigError("these nodes have no replicated objects")
        result = self.machine.query_object(question)
        return result.answer(copies=3 if self.node.has_workers else 1) if type(result) is Listing else result

    def check_answer(self, size_bytes: int) -> None:
        """Raise `MemoryLimitError` if an encoded answer must not wait in a socket. Called by `_outcomes.ask`."""
        check_read(size_bytes)

    def _leftovers(self) -> Leftovers | None:
        return None if self._group is None else self._group.leftovers()

    @property
    def can_be_rebuilt(self) -> bool:
        """Whether this copy has failed, and a new state may fare better: not if this build does not fit the log."""
        stopped = self.started_core().stopped
        is_edited = self.replay is not None and self.replay.has_failed
        return stopped is not None and isinstance(stopped.__cause__, Exception | None) and not is_edited

    def outdate(self) -> None:
        """Make direct reads of this ended copy's state raise an error. The group's `read_barrier` goes on, so a program
        that has kept the state would take it for current.
        """
        self._is_outdated = True
        if not isinstance(self.machine, Objects):
            hide_machine(self.machine)
            return
        for target in self.objects.values():
            for name in target._schema().state:
                vars(target).pop(name, None)  # `Replicated` refuses `del` for its state
            hide_state(target)
