"""`Orders`: the changes of the catalog that an operator makes, or that need a comparison of the copies."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import zlib
from collections.abc import Callable, Iterable
from typing import Final

from ...._binding._codec._values import encoder
from ...._binding._errors import AppliedWithoutResultError, ConfigError, NotCommittedError, RaftError, name_nodes
from ...._binding._runtime import runtime
from ...._binding._wire._entries import NOTE, OBJECT
from ..._classes._replicated import tables_of
from ..._wire._registry import DECLARE, DROP, Plan, Registration
from ..._wire._announcements import Note
from .._announcements import KnownCommands
from .._own_classes._initial_fields import write_fields
from ..._site import ObjectSite
from ..._replica._snapshot_codec import originals_of

_log: Final = logging.getLogger("aioraft.objects")

_ANSWER_S: Final = 10.0


class Orders:
    def __init__(self, site: ObjectSite, known: KnownCommands) -> None:
        self._site, self._known, self._catalog = site, known, known.catalog
        self._copies: dict[int, dict[int, Note]] = {}
        """The members' answers, for each comparison that this node has asked for."""
        self._taking_back: asyncio.Task[None] | None = None

    async def run(self, kind: str, name: str) -> list[str]:
        """Drop the object `name`, or switch all objects. Return the names of those that this has changed."""
        names, entries = await self.plan(kind, name)
        for entry in entries:
            await self._propose(entry, OBJECT)
        return names

    async def plan(self, kind: str, name: str) -> Plan:
        """Check an order, and change nothing. A client proposes the entries itself, which a read-only one cannot."""
        await self._site.core.read_barrier(self._site.config.read_timeout)
        return self._drop(name) if kind == "drop" else await self._switch()

    def _drop(self, name: str) -> Plan:
        members = self._site.members()
        declaring = {node for node, knows in self._known.nodes.items() if name in knows and node in members}
        if declaring := declaring | ({self._site.id} if name in self._catalog.declared else set[int]()):
            raise ConfigError(
                f"{name!r} was not dropped: {_names(declaring)} would add it again. First deploy a build without it, "
                "and remove members that are gone for good"
            )
        return Plan([name], [DROP + encoder()((name,))]) if name in self._catalog.held else Plan([], [])

    async def _switch(self) -> Plan:
        catalog = self._catalog
        if catalog.is_in_use and not catalog.unswitched:
            return Plan([], [])
        if down := [node for node, it in self._site.members().items() if not it.connected]:
            raise _absence_error(down)
        copies = {node: _copy_in(it) for node, it in (await self._compare()).items()}
        own = copies[self._site.id]
        for name in sorted({name for it in copies.values() for name in it}):
            stamp, _ = own.get(name, (0, 0))
            if others := [node for node, it in copies.items() if it.get(name, (0, 0))[0] != stamp]:
                raise NotCommittedError(
                    f"nothing was switched: {name!r} has another type on {_names(others)} than on node "
                    f"{self._site.id}. Finish the deployment first"
                )
            if others := [node for node, it in copies.items() if it[name] != own[name]]:
                raise NotCommittedError(
                    f"nothing was switched: the copy of {name!r} on {_names(others)} differs from that on node "
                    f"{self._site.id}. `aioraft repair --from NODE` makes them equal"
                )
        return Plan([*own], self._entries_for(own))

    def _entries_for(self, names: Iterable[str]) -> list[bytes]:
        plain, fields = self._catalog.plain, self._known.initial_fields.fields
        registrations = [Registration(name, [plain[name]], fields[name], takes_rows=True) for name in names]
        if len(entry := DECLARE + encoder()((registrations,))) <= self._site.config.max_entry_bytes:
            return [entry]
        return [DECLARE + encoder()(([it],)) for it in registrations]

    def take_back(self, strays: Callable[[], list[str]]) -> asyncio.Task[None] | None:
        """Switch the `Registrar.strays`, as far as that loses nothing."""
        if self._site.core.stopped is not None or not strays():
            return None
        self._taking_back = asyncio.create_task(self._take_back(strays))
        return self._taking_back

    def _take_back_again(self, strays: Callable[[], list[str]]) -> None:
        if self._site.core.stopped is None and not all(it.connected for it in self._site.members().values()):
            asyncio.get_running_loop().call_later(_ANSWER_S, self._take_back_again, strays)
        else:
            self.take_back(strays)

    async def _take_back(self, strays: Callable[[], list[str]]) -> None:
        try:
            answers = (await self._compare()).values()
            names = [
                name
                for name in strays()
                if all(name in it.lossless for it in answers) and len({_copy_in(it)[name] for it in answers}) == 1
            ]
            for entry in self._entries_for(names) if names else ():
                await self._propose(entry, OBJECT)
        except RaftError:  # a member is down, cut off or busy
            asyncio.get_running_loop().call_later(_ANSWER_S, self._take_back_again, strays)
            return
        for name in {*strays()} - {*names}:
            _log.warning(
                "%r has the limits of a class with commands of its own until `aioraft switch`: a member has an older "
                "aioraft, another copy, or fields that this build lacks, which the switch erases",
                name,
            )

    async def _compare(self) -> dict[int, Note]:
        """Return what each member has after one entry. From there on the same build applies the same entries."""
        core, request = self._site.core, runtime.random.getrandbits(63)
        copies = self._copies[request] = {}
        try:
            await self._propose(self._known.note(self._site.id, asks=False, more={"compares": request}), NOTE)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_ANSWER_S):
                    while self._site.members().keys() - copies.keys():
                        await core.wait_applied(core.applied)
        finally:
            del self._copies[request]
        if silent := {self._site.id, *self._site.members()} - copies.keys():
            raise _absence_error(silent)
        return copies

    def receive(self, note: Note) -> None:
        """Called inside `apply`."""
        if note.copy is not None and note.copy[0] in self._copies:
            self._copies[note.copy[0]][note.node] = note
        if note.compares is not None:
            copy = {name: (self._catalog.plain[name].stamp, self._digest(name)) for name in self._catalog.unswitched}
            lossless = [name for name in copy if not originals_of(self._catalog.targets[name])]
            more = {"copy": (note.compares, copy), "lossless": lossless}
            answer = self._known.note(self._site.id, asks=False, more=more)
            self._site.unawaited(lambda: self._site.core.propose(answer, _ANSWER_S, NOTE))

    def _digest(self, name: str) -> int:
        """Unlike the usual comparison, this counts every byte."""
        target = self._catalog.targets[name]
        tables = [it._rows.digest() for it in tables_of(target).values()]
        return zlib.crc32(repr((tables, write_fields(target))).encode())

    async def _propose(self, data: bytes, kind: int) -> None:
        with contextlib.suppress(AppliedWithoutResultError):
            await self._site.core.propose(data, self._site.config.propose_timeout, kind)


def _copy_in(answer: Note) -> dict[str, tuple[int, int]]:
    return {} if answer.copy is None else answer.copy[1]


def _absence_error(nodes: Iterable[int]) -> NotCommittedError:
    return NotCommittedError(
        f"nothing was switched: the copies cannot be compared without {_names(nodes)}. Start all members, and remove "
        "those that are gone for good"
    )


def _names(nodes: Iterable[int]) -> str:
    return name_nodes(sorted(nodes))
