"""`Registrar`: proposes what the catalog lacks of this build and of its clients, and holds their commands back until
the log has it. Only here is a new shape judged: once it is in the log, its build starts on any node (rule E8).
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from ...._binding._codec._values import encoder
from ...._binding._errors import FatalError, NodeClosedError, ProposalTooLargeError
from ...._binding._runtime import runtime
from ...._binding._runtime._pacing import failure_of
from ...._binding._wire._entries import OBJECT
from ..._classes._methods import Method
from ..._classes._replicated import Replicated
from .._convert._history import SHAPES_MAX, Lineage
from ..._wire._registry import DECLARE, MEND_TYPES, RELEASE, STAMP_MIN, UNCHECKED, Declaration, Limits, Mend, Registration
from ..._wire._levels import BEGIN_MENDS
from .._registry._registry import has_rows
from .._registry._registered_object import Held
from .._registry._lookup import Lookup
from .._handover._to_own_class import why_no_heir, why_unreadable
from ._trials import Trial
from ..._site import ObjectSite
from .._registry._adapters import ViewSignature
from ._warnings import FieldChanges
from .._announcements import KnownCommands

_log: Final = logging.getLogger("aioraft.objects")

_RECHECK_S: Final = 10.0
"""How long an unreadable value keeps an object from its own class, before all values are read again."""

Serving: TypeAlias = Callable[[], list[int]]


class Registrar:
    def __init__(self, site: ObjectSite, known: KnownCommands, lookup: Lookup, serving: Serving) -> None:
        self._site, self._known, self._catalog = site, known, known.catalog
        self._lookup, self._serving = lookup, serving
        self._fields = FieldChanges(site, known, lookup, serving)
        self._proposed: dict[bytes, asyncio.Future[Any]] = {}
        self._trials: dict[str, Trial] = {}
        self.on_late_refusal: Callable[[], None] = lambda: None
        self._obstacles: dict[str, tuple[float, str]] = {}
        self._too_large: ProposalTooLargeError | None = None
        self.has_caught_up = False
        """Whether this run's note is applied. Before that, the catalog may be outdated."""
        lookup.attach(self, site.catalogs.lineages if site.is_group else ())
        if not site.is_group:
            site.catalogs.is_new = self._is_new
        self.share()

    def share(self) -> None:
        """The catalog has changed."""
        for name, held in self._catalog.held.items() if self._trials else ():
            if held.own is not None and held.own.stamp in held.lineage.numbers:
                self._forget_trial(name)
        self._site.catalogs.is_in_use |= self._catalog.is_in_use
        if self._site.is_group:
            self._site.catalogs.lineages |= {it.lineage: None for it in self._catalog.held.values()}
        self.report()

    def report(self) -> None:
        """Update the node's status: after a note, a change of the catalog, and the end of this copy."""
        site = self._site
        if site.node_core.stopped is None:
            is_unswitched = self.has_caught_up and site.core.stopped is None and bool(self._catalog.unswitched)
            site.catalogs.unswitched.report(site.node_core, self._needs_switch, is_unswitched=is_unswitched)
            if site.refuses_build and (site.core.stopped is not None or self.first_refusal() is None):
                site.report_refusal(is_refused=False)

    def _needs_switch(self) -> bool:
        if all(map(self.is_awaited, self._catalog.unswitched)):
            return False
        return self._site.is_group or not (self._catalog.is_new and self._silent())  # a founder has yet to start

    def _is_new(self) -> bool | None:
        """Whether no release before the catalog has written into this log. None while this copy may lack entries."""
        if not self._catalog.is_new:
            return False
        return True if self.has_caught_up else None

    def _is_wanted(self) -> bool | None:
        return self._site.catalogs.is_in_use or self._site.catalogs.is_new()

    def is_awaited(self, name: str) -> bool:
        """Whether an object of this build is empty, and is to enter the catalog before its first command."""
        catalog = self._catalog
        if self._too_large or not catalog.may_enter(name):
            return False
        others = [
            it for it, knows in self._known.nodes.items() if name in knows and name not in catalog.stamps.get(it, ())
        ]
        return self._is_wanted() is not False and not (others and self._site.members().keys() & others)

    def running_stamps(self, name: str) -> set[int]:
        return {self._catalog.stamp_on(node, name) for node in self._site.members()}

    def judge_client(self, name: str, declaration: Declaration) -> None:
        self._fields.judge_client(name, declaration)

    def refusal_in_group(self, name: str, stamp: int) -> str | None:
        """A group's node goes on, so its calls are refused. Also its queries, which would return the wrong default."""
        held = self._catalog.held[name]
        return (
            self._fields.refusal(name, held) if self._site.is_group and held.own and held.own.stamp == stamp else None
        )

    def strays(self) -> list[str]:
        """Return the objects with rows that are outside of the catalog, though the log needs no switch, and all members
        declare them alike: their commands were rolled back, or format 6 has left them out.
        """
        catalog = self._catalog
        if not (self.has_caught_up and (catalog.is_in_use or (catalog.is_new and self._is_wanted()))):
            return []
        return [
            name
            for name in catalog.unswitched
            if has_rows(catalog.targets[name]) and self.running_stamps(name) <= {catalog.plain[name].stamp}
        ]

    # Commands

    def lacking(self, method: Method) -> list[int] | None:
        """Return the members for which a command must wait; None if that is no matter of the catalog.

        Raises `FatalError` if this build's type is refused.
        """
        if not method.in_catalog:
            return self.lacking_object(method.target)
        name, stamp = method.target._name, method.generation & ~UNCHECKED
        if stamp >= STAMP_MIN and stamp not in (held := self._catalog.held[name]).lineage.numbers:
            self._request_shape(name, held, stamp)
            return [self._site.id]
        if self.has_caught_up and (refusal := self.refusal_in_group(name, stamp)) is not None:
            raise FatalError(refusal, False)
        return (behind := self.behind(method)) and [node for node in self._serving() if node in behind]

    def behind(self, method: Method) -> list[int]:
        """Return the nodes that lack a migration of the values that a command writes."""
        name, signature = method.target._name, method.signature
        if not (isinstance(signature, ViewSignature) and signature.writes_values):
            return []
        lineage, number = signature.view.lineage, signature.view.number

        def must_wait_for(theirs: int, generation: int) -> bool:
            if method.command == "_rewrite":  # it erases what only they know
                return theirs != method.generation
            if theirs not in lineage.numbers:
                return generation < lineage.links[number].generation
            return lineage.translation((number,), lineage.numbers[theirs]).lacks_migration

        return [node for node, it in self._catalog.stamps.items() if name in it and must_wait_for(*it[name])]

    def lacking_object(self, target: Replicated) -> list[int] | None:
        """As `lacking`, for the commands of this build's class."""
        name, catalog = target._name, self._catalog
        if not (name in catalog.held or name in catalog.dropped or self.is_awaited(name) or catalog.is_cut_off(target)):
            return None
        if self.has_caught_up and (refusal := self.refusal(name) or self._obstacle(name)) is not None:
            raise FatalError(refusal, False)
        asyncio.get_running_loop().call_soon(self.review)
        return (self._still_plain(name) if name in catalog.held else self._silent()) or [self._site.id]

    def _silent(self) -> list[int]:
        """Return the members that may run no objects at all. The first entry would stop them."""
        return [] if self._catalog.is_in_use else [it for it in self._serving() if it not in self._known.nodes]

    def _still_plain(self, name: str) -> list[int]:
        """Return the members that could not take an object out of the catalog."""
        numbers = self._catalog.held[name].lineage.numbers
        return [
            node
            for node in self._serving()
            if name not in self._known.nodes.get(node, ()) or self._catalog.stamp_on(node, name) in numbers
        ]

    def _request_shape(self, name: str, held: Held, stamp: int) -> None:
        if self._too_large is not None:
            raise ProposalTooLargeError(f"the type of {name!r} is too large for an entry: {self._too_large}")
        loop = asyncio.get_running_loop()
        if held.own is not None and held.own.stamp == stamp:
            if self.has_caught_up and (refusal := self.refusal(name)) is not None:
                raise FatalError(refusal, False)
            loop.call_soon(self.review)
        elif (declaration := self._lookup.declaration(name, stamp)) is not None:
            path = self._lookup.path(held, declaration)
            if self._is_ready_for(name, held, path):
                loop.call_soon(self._propose, DECLARE, [Registration(name, path, None)])

    def _is_ready_for(self, name: str, held: Held, path: list[Declaration]) -> bool:
        """Shapes that format 6 would take otherwise wait for a mend, which this requests."""
        if held.with_shapes(path).is_mended == held.lineage.is_mended:
            return True
        self._request_mend(self._fields.mend(name))
        return False

    def why_shape_waits(self, method: Method) -> str | None:
        if (trial := self._trials.get(method.target._name)) is not None and trial.is_running:
            return "this node is still trying its new type on the stored values: wait for ready()"
        return None

    # Mended commands (rule R2)

    @functools.cached_property
    def _salt(self) -> bytes:
        return runtime.random.randbytes(16)

    def lacks_mends(self, method: Method) -> bool:
        """Whether a command would do what it did in format 6."""
        return (method.is_mended and not self._known.has_mends) or self._mend_for(method) is not None

    def _writer_of(self, method: Method) -> int | None:
        """Return the number of the shape in which a command writes values, if the log has that."""
        held, signature = self._catalog.held.get(method.target._name), method.signature
        if held is None or not (isinstance(signature, ViewSignature) and signature.writes_values):
            return None
        return signature.view.number if signature.view.number < len(held.lineage.links) else None

    def _mend_for(self, method: Method) -> Mend | None:
        return None if (writer := self._writer_of(method)) is None else self._fields.due(method.target._name, writer)

    def is_lasting(self, method: Method) -> bool:
        """Whether only a note or a change of the catalog can make this command wait."""
        writer = self._writer_of(method)
        return not (
            self.behind(method) or (writer is not None and self._fields.awaits_members(method.target._name, writer))
        )

    def request_mends(self, method: Method) -> bool:
        """Begin the mends if this command lacks them. Return whether it has to wait for that."""
        if (mend := self._mend_for(method)) is not None:
            self._request_mend(mend)
            return True
        if self.lacks_mends(method):
            asyncio.get_running_loop().call_soon(self._propose, BEGIN_MENDS, self._salt)
            return True
        return False

    def _request_mend(self, mend: Mend) -> None:
        asyncio.get_running_loop().call_soon(self._propose, MEND_TYPES, mend._replace(salt=self._salt))

    # This build's declarations

    def refusal(self, name: str, *, is_guess: bool = False) -> str | None:
        """Return why this build must not use an object. Until this copy has caught up, the builds of the other
        members count only for a guess: they may have stopped long ago.
        """
        held, declared = self._catalog.held.get(name), self._catalog.declared.get(name)
        if held is None or declared is None:
            return None
        if name not in self._catalog.plain and (lost := self._catalog.uses.why_refused(name, held, declared)):
            return why_no_heir(name, held, declared) or lost
        if held.own is None:
            return why_no_heir(name, held, declared)
        if held.own.stamp in held.lineage.numbers:
            return self._fields.refusal(name, held)
        lineage = held.with_shapes(self._lookup.path(held, held.own))
        if held.own.stamp not in lineage.numbers:
            return f"the type of {name!r} has had {SHAPES_MAX} shapes, which is the limit: copy it to another name"
        own, current = held.own.stamp, held.lineage.links[held.current].stamp
        if any(it.numbers.get(own, SHAPES_MAX) < it.numbers.get(current, 0) for it in self._lookup.relatives):
            return None  # a rollback, to a build that is older than this group
        if (problem := self._trial(name, held, lineage).problem) is not None:
            return f"a stored value of {name!r} cannot be read: {problem}"
        problem = self._why_members_misread(name, held, lineage) if is_guess or self.has_caught_up else None
        return problem or self._fields.refusal(name, held)

    def _trial(self, name: str, held: Held, lineage: Lineage) -> Trial:
        trial = self._trials.get(name)
        if trial is None or trial.is_outdated or trial.lineage.links != lineage.links:
            self._forget_trial(name)
            trial = self._trials[name] = Trial(held, lineage, trial)
            self._site.catalogs.trials.run(trial, self._after_trial)
        return trial

    def _forget_trial(self, name: str) -> None:
        if name in self._trials:
            self._trials.pop(name).is_outdated = True

    def outdate_trials(self) -> None:
        for trial in self._trials.values():
            trial.is_outdated = True

    def _after_trial(self) -> None:
        if self.has_caught_up and self._site.core.stopped is None:
            if self.verdict() is not None:
                self.on_late_refusal()
            self.review()

    @property
    def is_trying(self) -> bool:
        """Whether `refusal` may still find a value."""
        return any(it.is_running for it in self._trials.values())

    @property
    def has_failed_trial(self) -> bool:
        return any(it.problem is not None for it in self._trials.values())

    @property
    def may_refuse(self) -> bool:
        """Whether a deployment should wait for this node's verdict, before it replaces the next one."""
        if self.has_caught_up:
            is_stopping = self.has_failed_trial and not self._site.is_group and self.first_refusal() is not None
            return self.is_trying or is_stopping
        new = self.new_shapes()
        if not self._site.is_group:
            return bool(new)
        # Thousands of groups take long to catch up, and one without a majority never does.
        has_migration = any(own.generation > it.lineage.links[it.current].generation for own, it in new)
        return has_migration and self._site.core.stopped is None and self._site.core.leadership[2] is not None

    def new_shapes(self) -> list[tuple[Declaration, Held]]:
        """Return the shapes of this build that the log lacks, as far as it is applied, each with its object."""
        objects = self._catalog.held.values()
        return [(held.own, held) for held in objects if held.own and held.own.stamp not in held.lineage.numbers]

    def _why_members_misread(self, name: str, held: Held, lineage: Lineage) -> str | None:
        for node in self._serving():
            if (problem := held.why_writes_misread(lineage, self._catalog.stamp_on(node, name))) is not None:
                return f"this build could not read what the build of node {node} writes to {name!r}: {problem}"
        return None

    def first_refusal(self, *, is_guess: bool = False) -> str | None:
        return next(filter(None, (self.refusal(it, is_guess=is_guess) for it in self._catalog.declared)), None)

    def on_own_note(self) -> None:
        self.has_caught_up = True
        self.outdate_trials()
        for name, held in self._catalog.held.items():
            if self.refusal(name) is None:
                self._fields.warn(name, held)
        for name in self._catalog.own_limits:
            if name not in self._catalog.held and not self._catalog.is_new and not self.is_awaited(name):
                _log.warning("the size limit of %r takes effect only after `aioraft switch`", name)

    def verdict(self) -> str | None:
        """Return why the node must stop. That of a group goes on."""
        refusal = self.first_refusal()
        if not self._site.is_group:
            return refusal
        self._site.report_refusal(is_refused=refusal is not None)
        if refusal is not None:
            _log.error("this node's calls to a group fail: %s (in the group %r)", refusal, self._site.path)
            self._lookup.forget()
        return None

    def review(self) -> asyncio.Future[Any] | None:
        """Propose what is due."""
        if not self.has_caught_up or self._site.core.stopped is not None:
            return None
        catalog, registrations = self._catalog, list[Registration]()
        for name in catalog.declared:
            held, fields = catalog.held.get(name), self._known.initial_fields.fields[name]
            if held is None:
                if not self.is_awaited(name):
                    if name in catalog.dropped:
                        self._propose(RELEASE, name)
                elif self._is_wanted() and not self._silent():
                    registrations.append(Registration(name, [catalog.plain[name]], fields, limits=self._limits(name)))
            elif self.refusal(name) is None and not (name in self._trials and self._trials[name].is_running):
                if held.own is not None and held.own.stamp not in held.lineage.numbers:
                    if self._is_ready_for(name, held, path := self._lookup.path(held, held.own)):
                        registrations.append(Registration(name, path, fields))
                elif held.own is not None and (held.has_outdated_keys or not catalog.accepted.has_run(name, held.own)):
                    registrations.append(Registration(name, [held.own], fields))
                elif held.own is not None and (limits := self._limits(name)) not in (None, held.limits):
                    registrations.append(Registration(name, [held.own], None, limits=limits, noted_at=catalog.noted_at))
                if (mend := self._fields.due(name)) is not None:
                    self._request_mend(mend)
                if (held.own is None or name not in catalog.plain) and not self._still_plain(name):
                    self._release(name, held)
        return self._propose(DECLARE, registrations) if registrations else None

    def _release(self, name: str, held: Held) -> None:
        if self._obstacle(name) is not None or RELEASE + encoder()((name,)) in self._proposed:
            return
        if (problem := why_unreadable(name, held, self._catalog.declared[name])) is None:
            self._propose(RELEASE, name)
        else:
            self._obstacles[name] = runtime.monotonic() + _RECHECK_S, problem

    def _obstacle(self, name: str) -> str | None:
        until, problem = self._obstacles.get(name, (0.0, None))
        return problem if runtime.monotonic() < until else None

    def _limits(self, name: str) -> Limits | None:
        if name not in self._catalog.own_limits:
            return None
        users = [node for node in self._site.members() if name in self._known.nodes.get(node, ())]
        return self._catalog.widest_limits(name, users)

    def _propose(self, head: bytes, *content: Any) -> asyncio.Future[Any] | None:
        """Not without a leader: the entry would delay the closing of the node. A call that waits asks again."""
        data, core = head + encoder()(content), self._site.core
        if data in self._proposed or core.leadership[2] is None:
            return None
        with contextlib.suppress(NodeClosedError, FatalError):
            try:
                proposed = self._proposed[data] = core.propose(data, self._site.config.propose_timeout, OBJECT)
            except ProposalTooLargeError as error:
                if head == DECLARE and len(content[0]) > 1:
                    return [self._propose(head, [it]) for it in content[0]][-1]
                self._too_large = error
                return None
            proposed.add_done_callback(lambda it: (self._proposed.pop(data), failure_of(it)))
            return proposed
        return None
