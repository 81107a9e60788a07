"""`Trial`: reads an object's keys and values with this build's new type, before that enters the log (rule E8).

A million values take most of a minute. So it runs in steps, beside the node's other work.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
from collections.abc import Callable, Iterator

from ...._binding._codec._shapes import shape_of
from ...._binding._codec._values import decoder
from ...._binding._runtime._pacing import JobQueue
from .._convert._history import Lineage, Tag, split
from .._convert._translation import Misfit, NeedsReader
from .._registry._declaring import value_hint
from .._registry._registered_object import Held


class Trial:
    def __init__(self, held: Held, lineage: Lineage, earlier: Trial | None) -> None:
        """The last shape of `lineage` is that of this build. `earlier` was made on an outdated copy."""
        self.lineage = lineage
        self.problem: str | None = None
        """Why this build cannot read a key or value that the nodes can."""
        self.is_outdated = False
        self._held, hint = held, value_hint(held.target._schema())
        self._own, self._read = shape_of(hint), decoder(hint)
        self._passed: set[int] = earlier._passed if earlier and earlier.lineage.links == lineage.links else set()
        self._number = len(lineage.links) - 1
        has_doubts = any(
            lineage.migrating((it,), self._number, self._own).has_doubts for it in range(len(held.lineage.links))
        )
        self._values = held.values() if has_doubts else iter(())
        self._key_problems = held.key_problems()
        self.is_running = has_doubts or self._key_problems is not None

    def steps(self) -> Iterator[Callable[[], None]]:
        steps = itertools.chain(
            (functools.partial(self._note, it) for it in self._key_problems or ()),
            (functools.partial(self._try, it) for it in self._values),
        )
        self._key_problems, self._values = None, iter(())  # they keep the rows alive that are overwritten meanwhile
        return itertools.takewhile(lambda _: self.problem is None and not self.is_outdated, steps)

    def _note(self, problem: str | None) -> None:
        self.problem = problem

    def _try(self, stored: bytes) -> None:
        if hash(stored) in self._passed:
            return
        tag, data = split(stored)
        try:
            if (translation := self.lineage.migrating(tag, self._number, self._own)).has_doubts:
                self._read(translation.of(data))
                self._passed.add(hash(stored))
        except Exception as problem:
            if self._was_readable(tag, data):  # the text of another error may quote the value
                self.problem = str(problem) if isinstance(problem, ValueError) else type(problem).__name__

    def _was_readable(self, tag: Tag, data: bytes) -> bool:
        try:
            self._held.lineage.translation(tag, self._held.current).of(data)
        except Misfit as problem:
            return isinstance(problem, NeedsReader)
        return True


class Trials:
    """Those of all logs of a node. They take turns, since it may have thousands of groups."""

    @functools.cached_property
    def _jobs(self) -> JobQueue:
        return JobQueue(asyncio.get_running_loop())

    def run(self, trial: Trial, on_late_end: Callable[[], None]) -> None:
        """That of a few values has ended when this returns."""
        is_late = False

        def steps() -> Iterator[Callable[[], None]]:
            try:
                yield from trial.steps()
            finally:
                trial.is_running = False
            if is_late and not trial.is_outdated:
                asyncio.get_running_loop().call_soon(on_late_end)

        if trial.is_running:
            self._jobs.add(steps())
            is_late = True
