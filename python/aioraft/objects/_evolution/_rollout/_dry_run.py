"""`DryRun`: reads an object's keys and values with this build's new type, before that enters the log (rule E8).

A million values take most of a minute. So a dry run is a series of small jobs, which run beside the node's other work.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
from collections.abc import Callable, Iterator
from typing import Any

from ...._binding._codec._schemas import schema_of
from ...._binding._codec._values import decoder
from ...._binding._runtime._time_sliced_jobs import JobQueue
from ..._ready_made_bases import value_hint
from .._convert._migration_on_read import DryRunMigrating, Migrating
from .._convert._opaque_values import value_in
from .._convert._schema_history import SchemaHistory
from .._convert._schema_prefix import Writers, split_prefix
from .._convert._translation import Misfit, NeedsReadersCode
from .._registry._registered_object import RegisteredObject


class DryRun:
    """Tests whether this build can read the stored keys and values of one object."""

    def __init__(self, registered: RegisteredObject, history: SchemaHistory, earlier: DryRun | None) -> None:
        """The last revision of `history` is this build's. `earlier` has run before this replica had caught up."""
        self.history = history
        self.problem: str | None = None
        """Why this build cannot read a key or value that the nodes can."""
        self.is_outdated = False
        """Set to end the dry run: the replica has changed too much, or the verdict is no longer needed."""
        self._registered = registered
        hint = value_hint(registered.target._schema())
        self._local, self._read = schema_of(hint), decoder(hint)
        self._passed = set[int]()
        """The hashes of the values that this build can read. A repeated dry run tries only the others."""
        if earlier is not None and earlier.history.revisions == history.revisions:
            self._passed = earlier._passed

        # After a change such as a new field with a default, no value can fail, and none is read.
        may_fail = any(self._translation((number,)).may_fail for number in range(len(registered.history.revisions)))
        self._rows = registered.stored_rows() if may_fail else iter(())
        self._key_problems = registered.key_problems()
        self.is_running = may_fail or self._key_problems is not None

    def jobs(self) -> Iterator[Callable[[], None]]:
        """Return a job for each key and value. They end with the first problem."""
        jobs = itertools.chain(
            (functools.partial(self._set_problem, problem) for problem in self._key_problems or ()),
            (functools.partial(self._try_row, key, row) for key, row in self._rows),
        )
        self._key_problems, self._rows = None, iter(())  # they keep the rows alive that are overwritten meanwhile
        return itertools.takewhile(lambda _: self.problem is None and not self.is_outdated, jobs)

    def _set_problem(self, problem: str | None) -> None:
        """Record the result for one key, which `key_problems` has checked already. None stands for a good key."""
        self.problem = problem

    def _translation(self, writers: Writers) -> Migrating:
        """Return how this build would read the values with this prefix, with its migrations."""
        return self.history.migrating(writers, len(self.history.revisions) - 1, self._local, kind=DryRunMigrating)

    def _try_row(self, key: Any, row: Any) -> None:
        """The job for one row: convert and decode its value as a read would, and set `problem` if that fails."""
        stored = bytes(value_in(row))
        if hash(stored) in self._passed:
            return
        writers, data = split_prefix(stored)
        try:
            translation = self._translation(writers)
            if translation.may_fail:
                self._read(translation.of(data))
                self._passed.add(hash(stored))
        except Exception as error:
            if self._was_readable(writers, data):
                # A `Misfit` and a decoder's error are ValueErrors. The text of any other may quote the value.
                reason = str(error) if isinstance(error, ValueError) else type(error).__name__
                self.problem = f"{reason}. It is {self._registered.describe_row(key, row)}"

    def _was_readable(self, writers: Writers, data: bytes) -> bool:
        """Whether the nodes' current build can read a value. If it cannot either, the value is no fault of this build.

        That is so after a rollback has left values behind, and such values must not block all further deployments.
        """
        try:
            self._registered.history.translation(writers, self._registered.current).of(data)
        except NeedsReadersCode:  # that build has had the migration, so it is taken to have read the value
            return True
        except Misfit:
            return False
        return True


class DryRuns:
    """Runs the dry runs of all logs of a node. They take turns, since it may have thousands of groups."""

    @functools.cached_property
    def _queue(self) -> JobQueue:
        """Runs jobs for a short slice of each turn of the event loop. It is created late, when that loop runs."""
        return JobQueue(asyncio.get_running_loop())

    def run(self, dry_run: DryRun, on_late_end: Callable[[], None]) -> None:
        """Begin a dry run. One with few values has ended when this returns. For any other, `on_late_end` is called."""
        has_returned = False

        def jobs() -> Iterator[Callable[[], None]]:
            try:
                yield from dry_run.jobs()
            finally:
                dry_run.is_running = False
            if has_returned and not dry_run.is_outdated:
                asyncio.get_running_loop().call_soon(on_late_end)

        if dry_run.is_running:
            self._queue.add(jobs())
            has_returned = True
