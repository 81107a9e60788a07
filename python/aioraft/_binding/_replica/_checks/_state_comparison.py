"""`StateComparison`, which detects that the nodes' copies of an application's state differ.

Replicas that apply the same log reach the same state, unless `apply` or a command of an object is not deterministic, or
its code differs between nodes. Raft cannot detect that. So all nodes compute digests of their state at the same entry:
the first one in each period of replicated time, which is the time that the log's entries carry. Each node sends its
digests to the others through the log, as a *report*. If a period begins without a command, an entry asks for that.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import json
import logging
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol, TypeAlias

from ...._core import DriverHandle, Entry
from ..._errors import FatalError, NodeClosedError, WrongLoopError
from ..._runtime._background_proposals import BackgroundProposals
from ..._runtime._futures import has_succeeded, ignore_failure
from ..._wire._digest_reports import ANNOUNCEMENT, DigestReport
from ..._wire._entries import NOTE, plain_index
from ..._wire._status import describe_doubt, is_only_doubt
from ._apply_failures import ApplyFailures, History
from ._digests import DIFFERING_PART, RAISED_PART, Digests, differs, has_equal_digest, history_in
from ._idle_check import IdleCheck
from ._post_migration_check import PostMigrationCheck

FindKey: TypeAlias = Callable[[str, int], "str | int | None"]
"""Returns the key of a table's row, given the part's name and the row's number in `Table._digest`."""

PERIOD_NS: Final = 20_000_000_000
"""Replicated time between two comparisons: short enough to reveal a faulty deployment soon, and long enough to cost
little."""

GROUP_ENTRIES: Final = 32
"""A group is compared only about once in this many entries. Otherwise each rare command would cause a report of each
node."""

_DIGEST_HISTORY_MAX: Final = 32
"""How many of its newest digests a node keeps, to compare them with reports that arrive later."""

_REPORT_TIMEOUT_S: Final = 5.0
"""The deadline for proposing a report, so that a closing node does not wait long for it."""

_REPAIR_TIMEOUT_S: Final = 300.0
"""The deadline for taking the state of a node that has run the migrations later."""

_MIGRATION_PART: Final = "migrations"
"""The part of a report that has `StateComparison.migrated`. Its digest is always 0, so it never differs."""

_OVERDUE_S: Final = 2.0
"""How long after the end of a period its comparison counts as missing."""

_log = logging.getLogger("aioraft.copies")


class RowObserver(Protocol):
    """What `StateComparison` tells the `RowChecks` of a database."""

    def receive(self, index: int, node: int, parts: Mapping[str, Any]) -> None: ...
    def handle_history(self, peer: int, history: History) -> None: ...


class StateComparison:
    """Compares this node's state with that of the other nodes, by exchanging digests through the log."""

    def __init__(
        self, subject: str, encode_note: Callable[[int, bytes], bytes], find_key: FindKey | None = None
    ) -> None:
        """`subject` names what applies the entries, for errors. `encode_note` makes the entry that carries a node's
        report; `find_key` is needed only for tables.
        """
        self.subject = subject
        self.due_ns = 0
        """The state is compared at the first entry with this replicated time or a later one. 0 before the first
        entry."""
        self._block = 0
        """The index at which the current period began, divided by `GROUP_ENTRIES`."""
        self.node = 0
        """The id of this node. It is set before the node starts, because the log may have reports of its earlier
        runs."""
        self.begins_after = 0
        """The plain index of the snapshot with which this run begins. The entries up to there are only applied if they
        are in the tail of a restored backup, and no other node compares its state at those."""
        self.migrated: tuple[int, int] | None = None
        """The number of migrations that the state has had, and the index at which they ran; None without any.

        A node runs them on its snapshot, and the nodes' snapshots differ in index. If that makes a difference, the
        highest index counts: up to there, the former code has applied the log. The other nodes take that state.
        """
        self.has_just_migrated = False
        """Whether the last restore has run migrations. The nodes should then compare their states."""
        self.on_doubt: Callable[[], None] = lambda: None
        """Called when `is_in_doubt` may have changed."""
        self.background_proposals = BackgroundProposals()
        """All groups of a node share them."""
        self.raised: ApplyFailures | None = None
        """Set if the application has a state machine of its own."""
        self.rows: RowObserver | None = None
        self.on_report: Callable[[int, DigestReport], None] | None = None
        """Set if the node has a `Readiness`. It gets each report and announcement, with its sender."""
        self._is_requested = False
        self._election: asyncio.Future[None] | None = None
        self._repair: asyncio.Future[int] | None = None
        self._doubt: PostMigrationCheck | None = None
        """Only for a state with migrations."""
        self._quiet: IdleCheck | None = None
        self._encode_note = encode_note
        self._find_key = find_key
        self._core: DriverHandle | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._digests_by_index: OrderedDict[int, Digests] = OrderedDict()
        self._pending_report: asyncio.Future[Any] | None = None
        self._differences: dict[int, str] = {}
        self._table_differences: dict[int, str] = {}
        """Those that `rows` has found. Equal digests do not end them."""
        self._group: str | None = None
        self._of_node: StateComparison | None = None
        """For a group: the comparison of the node's own state, which shows all differences in the node's status."""
        self._group_differences: dict[int, dict[str, str]] = {}
        """The differences in this node's groups, by the other node and the group."""

    def attach(self, driver: DriverHandle) -> None:
        """Called by the node once it runs."""
        self._core, self._loop = driver, asyncio.get_running_loop()
        for node in self.differing_peers():
            self._update_status(node)

    def differing_peers(self) -> list[int]:
        return sorted({*self._differences, *self._table_differences})

    @property
    def is_in_doubt(self) -> bool:
        """Whether a peer's copy differs, or no peer has answered a `request` yet. The next run must then compare."""
        return self._is_requested or bool(self._differences or (self._doubt and self._doubt.unsettled))

    @property
    def overdue_s(self) -> float:
        """Within this time after a command, a comparison covers it if further commands follow."""
        return PERIOD_NS / 1e9 + _OVERDUE_S

    def note_raised(self, entry: Entry, error: Exception) -> None:
        """The state machine's `apply` has raised for this entry."""
        if self.raised is not None:
            self.raised.add(entry.index, error)

    def begin_group(self, group: str, of_node: StateComparison) -> None:
        """This is the state of `group`, "kind/name", on the node whose own state has the comparison `of_node`."""
        self.node, self._group, self._of_node = of_node.node, group, of_node
        self.background_proposals = of_node.background_proposals

    def compare_when_quiet(self) -> None:
        """Not for groups: each of thousands would wake again after its last command."""
        self._quiet = IdleCheck(self._ask_when_quiet)

    def _ask_when_quiet(self, is_first: bool) -> None:
        if (driver := self._core) is None or self._quiet is None:
            return
        with contextlib.suppress(NodeClosedError, FatalError, WrongLoopError):
            if driver.stopped is not None or not self.peers():  # a node that joins asks by itself
                self._quiet.rest()
            elif driver.leads or (not is_first and driver.leadership[2] is not None):
                _ = self._propose(driver, 0, {})

    def forget_group(self, group: str) -> None:
        """This node has no copy of `group` any more."""
        for node, differences in self._group_differences.items():
            if differences.pop(group, None) is not None:
                self._update_status(node)

    def _update_status(self, node: int) -> None:
        """Update the status, which has one text for each other node."""
        difference = "; ".join(filter(None, [self._differences.get(node), self._table_differences.get(node)])) or None
        if difference is None and self._doubt is not None and node in self._doubt.shown:
            difference = describe_doubt(node, self._group)
        if self._of_node is not None and self._group is not None:
            differences = self._of_node._group_differences.setdefault(node, {})
            if difference is None:
                differences.pop(self._group, None)
            else:
                differences[self._group] = difference
            self._of_node._update_status(node)
        elif self._core is not None:
            in_groups = self._group_differences.get(node, {})
            first = _most_certain(itertools.chain([difference] if difference else [], in_groups.values()))
            more = len(in_groups) - (first != difference)
            self._core.set_difference(node, f"{first}, and in {more} more of the groups" if more > 0 else first)

    def compare(self, entry: Entry, digests: Callable[[], Digests]) -> None:
        """Compute the digests at this entry, which has reached `due_ns`, and report them.

        Called inside `apply`. It raises nothing, because the result of an entry must not depend on the comparison.
        """
        # The first entry after a start or a restore may be in the middle of a period. Other nodes have then compared at
        # an earlier entry, so this one is skipped.
        is_first = self.due_ns == 0
        self.due_ns = (entry.timestamp_ns // PERIOD_NS + 1) * PERIOD_NS
        if self._quiet is not None:
            self._quiet.expect((self.due_ns - entry.timestamp_ns) / 1e9)
        block, self._block = self._block, entry.index // GROUP_ENTRIES
        if not is_first and (self._group is None or block != self._block):
            self._compare_at(entry, digests)

    def request(self) -> None:
        """Have all nodes compare their states now, or once there is a leader. The request is a report for index 0,
        which older releases ignore.
        """
        if self._core is None:
            return
        self._is_requested = True
        if self.migrated is not None and (peers := self.peers()):
            self._doubt = (
                PostMigrationCheck(self._ask_again) if self._doubt is None or not self._doubt.unsettled else self._doubt
            )
            self._doubt.add([self.node, *peers])
        self.background_proposals.add(functools.partial(self._propose_request, self._core))

    def request_once(self) -> None:
        """As `request`, without further attempts."""
        _ = self._try_to_propose(0, {})

    def announce(self, parts: Mapping[str, Sequence[Any]]) -> asyncio.Future[Any] | None:
        """Send `parts` to all nodes. Return None if this node has no leader, or has ended."""
        return self._try_to_propose(ANNOUNCEMENT, parts)

    def _try_to_propose(self, index: int, parts: Mapping[str, Sequence[Any]]) -> asyncio.Future[Any] | None:
        with contextlib.suppress(NodeClosedError, FatalError):
            if self._core is not None and self._core.leadership[2] is not None:
                return self._propose(self._core, index, parts)
        return None

    def _propose_request(self, driver: DriverHandle) -> asyncio.Future[Any] | None:
        with contextlib.suppress(NodeClosedError, FatalError):
            version, _, leader, _ = driver.leadership
            self._is_requested = leader is None or bool(driver.status()["peers"])
            if self._doubt is not None:
                self._doubt.remind(asyncio.get_running_loop())
            if leader is not None:
                return self._propose(driver, 0, {}) if self._is_requested else None
            if self._election is None or self._election.done():
                self._election = driver.wait_leadership(version)
                self._election.add_done_callback(self._request_after)
        return None

    def _request_after(self, election: asyncio.Future[None]) -> None:
        if has_succeeded(election):
            self.request()

    def peers(self) -> dict[int, bool]:
        """Return the other members of this log, and whether each is connected."""
        own, of_node = (it._core.status()["peers"] if it._core else () for it in (self, self._of_node or self))
        connected = {peer["id"] for peer in of_node if peer["connected"]}
        return {peer["id"]: peer["id"] in connected for peer in own}

    def _ask_again(self) -> None:
        doubt, driver = self._doubt, self._core
        if doubt is None or driver is None or driver.stopped is not None:
            return
        with contextlib.suppress(WrongLoopError):  # this is a forked child
            before = doubt.unsettled - {self.node}
            if doubt.review(self.node, self.peers()):
                self.background_proposals.add(functools.partial(self._propose_request, driver))
            else:
                doubt.remind(asyncio.get_running_loop())
            for node in before:
                self._update_status(node)
            if not self.is_in_doubt:
                self.on_doubt()

    def _settle(self, node: int) -> None:
        if self._doubt is not None:
            was_shown = node in self._doubt.shown
            self._doubt.settle(node, is_peer=node != self.node)
            if was_shown:
                self._update_status(node)

    def _compare_at(self, entry: Entry, digests: Callable[[], Digests]) -> None:
        if plain_index(entry.index) <= self.begins_after:
            return
        try:
            self._record_digests(entry.index, digests())
        except Exception:
            fields = {"node": self.node, "index": entry.index}
            _log.exception("the state cannot be compared with the other replicas", extra={"aioraft": fields})

    def restart(self) -> None:
        """Forget when the next comparison is due, because a snapshot was restored."""
        self.due_ns = 0
        if self._quiet is not None:
            self._quiet.expect(0)

    def _record_digests(self, index: int, digests: Digests) -> None:
        """Keep the digests of the state at an entry, and report them to the other nodes."""
        if self.migrated is not None:
            digests = {**digests, _MIGRATION_PART: (self.migrated[0], 0, self.migrated[1])}
        if self.raised is not None:
            digests = {**digests, RAISED_PART: (0, 0, *self.raised.history.as_numbers())}
        self._digests_by_index[index] = digests
        if len(self._digests_by_index) > _DIGEST_HISTORY_MAX:
            self._digests_by_index.popitem(last=False)
        if self._loop is not None:
            self._loop.call_soon(self._report)

    def _report(self) -> None:
        """Propose the newest digests as a report to the other nodes.

        Only one report is pending at a time, because a node that catches up computes many digests before its report is
        applied.
        """
        if (
            self._core is None
            or self._core.leadership[2] is None
            or not (self._pending_report is None or self._pending_report.done())
        ):
            return
        index, digests = next(reversed(self._digests_by_index.items()))
        with contextlib.suppress(NodeClosedError, FatalError):
            self._pending_report = self._propose(self._core, index, digests)
            self._pending_report.add_done_callback(lambda _: self._report_after(index))

    def _report_after(self, index: int) -> None:
        if max(self._digests_by_index) > index:
            self._report()

    def _propose(self, driver: DriverHandle, index: int, parts: Mapping[str, Sequence[Any]]) -> asyncio.Future[Any]:
        if self.on_report is not None and index != 0:
            parts = {**parts, DIFFERING_PART: self.differing_peers()}
        report = json.dumps(DigestReport(index, parts), separators=(",", ":")).encode()
        proposed = driver.propose(self._encode_note(self.node, report), _REPORT_TIMEOUT_S, NOTE)
        ignore_failure(proposed)  # a failed report does no harm
        return proposed

    def receive(self, entry: Entry, node: int, report: bytes, digests: Callable[[], Digests]) -> None:
        """Compare the report of another node with this node's digests, or answer a `request`. Called inside `apply`."""
        index, theirs = decoded = DigestReport(*json.loads(report))
        if index == 0:
            if self._quiet is not None and entry.timestamp_ns >= self.due_ns:  # the next command reaches `compare`
                self._quiet.rest()
            return self._compare_at(entry, digests)
        if self.on_report is not None:
            self.on_report(node, decoded)
        if self.rows is not None and index == ANNOUNCEMENT:
            self.rows.receive(plain_index(entry.index), node, theirs)
        ours = self._digests_by_index.get(index)
        if ours is None:
            return
        was_in_doubt = self.is_in_doubt
        if node != self.node:
            self._is_requested = False
            self._compare_reports(node, index, ours, theirs)
        elif theirs.get(_MIGRATION_PART) == [*ours.get(_MIGRATION_PART, ())]:  # not one of the former build
            self._settle(node)
        if self.is_in_doubt != was_in_doubt:
            self.on_doubt()

    def _compare_reports(self, node: int, index: int, ours: Digests, theirs: Mapping[str, Any]) -> None:
        part = next((part for part, digest in sorted(ours.items()) if differs(digest, theirs.get(part))), None)
        match self.migrated, theirs.get(_MIGRATION_PART):
            case (count, at), [their_count, _, their_index] if their_count == count and their_index != at:
                if part is None:
                    self.migrated = count, max(at, their_index)
                    self._settle(node)
                elif self._loop is not None and their_index > at:
                    self._loop.call_soon(self._take_state, node, their_index)
            case _:
                self._settle(node)
        # An entry that only one node has applied is the cause of whatever else differs.
        described = self._compare_raised(node, index, ours, theirs)
        if described is None and part is not None:
            described = self.describe_part(part, ours[part], theirs[part])
        if described is not None:
            self.show_difference(node, described, index)
        elif self._differences.pop(node, None) is not None:
            self._end_difference(node, index=index)

    def _end_difference(self, node: int, **fields: int) -> None:
        self._update_status(node)
        if node not in self.differing_peers():
            _log.warning(
                "the replicas of node %d and node %d are equal again%s",
                self.node,
                node,
                self._where,
                extra={"aioraft": {"node": self.node, "peer": node, **fields}},
            )

    @property
    def _where(self) -> str:
        return "" if self._group is None else f" in group {self._group!r}"

    def _compare_raised(self, node: int, index: int, ours: Digests, theirs: Mapping[str, Any]) -> str | None:
        if self.raised is None:
            return None
        our_history = History.from_numbers(ours[RAISED_PART][2:])
        their_history = history_in(theirs)
        if self.rows is not None and their_history is not None:
            self.rows.handle_history(node, their_history)
        is_equal = has_equal_digest(ours, theirs)
        return self.raised.compare(node, index, our_history, their_history, has_equal_digest=is_equal)

    def show_tables(self, node: int, difference: tuple[str, int] | None) -> None:
        """Put into the status which tables differ on `node`, and as of which entry; or that none does."""
        if difference is not None:
            self._show(self._table_differences, node, *difference)
        elif self._table_differences.pop(node, None) is not None:
            self._end_difference(node)

    def show_difference(self, node: int, part: str, index: int) -> None:
        """Put into the status that `part` differs on `node`, as of the entry at `index`. Log it if it is news."""
        self._show(self._differences, node, part + self._where, index)

    def _show(self, differences: dict[int, str], node: int, part: str, index: int) -> None:
        if node not in differences:
            _log.error(
                "the replicas have diverged: %s is not the same on node %d and node %d, as of entry %d; do all nodes "
                "run the same program, does applying an entry depend only on the log and the state, and does a "
                "snapshot hold the whole state? Once they do, `aioraft repair --from NODE` resynchronizes the "
                "replicas",
                part,
                self.node,
                node,
                index,
                extra={"aioraft": {"node": self.node, "peer": node, "index": index, "part": part}},
            )
        differences[node] = f"{part} differs on node {node}, as of entry {index}"
        self._update_status(node)

    def _take_state(self, node: int, index: int) -> None:
        """If this fails, the difference stays reported, and the next comparison tries again."""
        self._doubt = self._doubt or PostMigrationCheck(self._ask_again)
        self._doubt.add([node])
        self._doubt.remind(asyncio.get_running_loop())
        if self._core is None or not (self._repair is None or self._repair.done()):
            return
        _log.warning(
            "node %d adopts the state of node %d, which ran the migrations later, after entry %d",
            self.node,
            node,
            index,
            extra={"aioraft": {"node": self.node, "peer": node, "index": index}},
        )
        with contextlib.suppress(NodeClosedError, FatalError):
            self._repair = self._core.repair(node, _REPAIR_TIMEOUT_S)
            ignore_failure(self._repair)

    def describe_part(self, part: str, ours: Sequence[int], theirs: Sequence[int]) -> str:
        """Return the name of the part, with the key of the row if exactly one row of a table differs."""
        if self._find_key is None or len(ours) < 3 or len(theirs) < 3:
            return part
        row, rest = divmod(ours[2] - theirs[2], ours[1] - theirs[1])
        key = None if rest else self._find_key(part, row)
        return part if key is None else f"{part}[{key!r}]"


def _most_certain(differences: Iterable[str]) -> str | None:
    """The status has room for one difference with each node. A doubt must not hide a confirmed one."""
    first_doubt = None
    for difference in differences:
        if not is_only_doubt(difference):
            return difference
        first_doubt = first_doubt or difference
    return first_doubt
