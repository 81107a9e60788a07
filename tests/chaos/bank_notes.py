"""Records the transactions of the bank, and checks that they are strictly serializable.

Each transaction that writes also appends the name of its run to a *journal*, without reading that. The checker need not
search for a serial order: it executes the runs in the journal's order, and compares what they have read.

- Each transaction has read what those before it wrote, and comes after all that ended before its call. The final
  accounts and the number of mails must match.
- A run that only read, or conflicted, saw one state that existed during its call.
- Each outcome is true. No request is applied twice, no mail is delivered twice, and no holder of a lock writes after
  its successor.
"""

from __future__ import annotations

import collections
import dataclasses
import pathlib
from collections.abc import Container, Iterator
from typing import Any, Literal, TypeAlias

import msgspec

Account: TypeAlias = tuple[int, str]
"""The balance, and the run that has written it. So no value is written twice."""
Accounts: TypeAlias = dict[str, Account]

EACH_PER_S_MIN = 0.05


class Run(msgspec.Struct, tag=True):
    """One run of a transaction's function, or a single command. It is recorded before it is proposed."""

    name: str
    request: str
    """The same for all calls with one idempotency key."""
    began_ns: int
    """When its call began."""
    ran_ns: int = 0
    keys: dict[str, Account | None] = {}
    prefixes: dict[str, Accounts] = {}
    pages: list[tuple[str, int, bool, list[str]]] = []
    """The prefix, the limit, whether it is reversed, and the keys."""
    counts: dict[str, int] = {}
    """These four are what it has read, before its first write."""
    writes: dict[str, Account | None] = {}
    """A run that changes accounts also puts its name into the outbox."""
    delivers: str | None = None
    token: int | None = None

    @property
    def is_read_only(self) -> bool:
        return not self.writes and self.delivers is None and self.token is None

    def misread(self, accounts: Accounts) -> str | None:
        """Describe a read that does not fit this state, if there is one."""
        for key, seen in self.keys.items():
            if seen != accounts.get(key):
                return f"the key {key} as {seen}, which was {accounts.get(key)}"
        for prefix, listed in self.prefixes.items():
            actual = {key: account for key, account in accounts.items() if key.startswith(prefix)}
            if listed != actual:
                what = "a phantom under" if actual.keys() - listed.keys() else "other accounts under"
                return f"{listed}, and missed {what} {prefix!r}: {actual}"
        for prefix, limit, reverse, keys in self.pages:
            if keys != (page := sorted((key for key in accounts if key.startswith(prefix)), reverse=reverse)[:limit]):
                return f"the page {keys}, and missed a phantom in its range: {page}"
        for prefix, count in self.counts.items():
            if count != sum(key.startswith(prefix) for key in accounts):
                return f"a count of {count}, and missed a phantom under {prefix!r}"
        return None


class End(msgspec.Struct, tag=True):
    """The end of a call, unless its outcome is unknown."""

    request: str
    at_ns: int
    outcome: Literal["ok", "applied", "refused"]
    runs: list[str]
    """For "ok", the run whose result it has returned; otherwise all its runs."""


class Closing(msgspec.Struct, tag=True):
    """The state, as a process has read it after its last call."""

    journal: list[str]
    accounts: Accounts
    mails: int


def check_bank(folder: pathlib.Path, seconds: float, clients: Container[int] = ()) -> tuple[dict[str, int], list[str]]:
    """Return counts of what the bank did in a run of `seconds`, and the first problems of each kind."""
    decode = msgspec.json.Decoder(Run | End | Closing).decode
    # A process may be killed in the middle of its last line.
    notes: list[Any] = [decode(line) for path in folder.iterdir() for line in path.read_bytes().split(b"\n")[:-1]]
    return check_notes(notes, seconds, clients)


def check_notes(notes: list[Any], seconds: float, clients: Container[int] = ()) -> tuple[dict[str, int], list[str]]:
    runs = {note.name: note for note in notes if isinstance(note, Run)}
    ends = [note for note in notes if isinstance(note, End)]
    closings = [note for note in notes if isinstance(note, Closing)]
    order = _Order([runs[name] for name in max((closing.journal for closing in closings), key=len)])
    checks = order.reads(), order.closings(closings), order.outcomes(runs, ends), order.times(runs, ends)
    problems = [problem for found in (*checks, order.fences(), order.deliveries()) for problem in list(found)[:5]]
    answers = collections.Counter(end.request for end in ends if end.outcome == "ok")
    counts = {
        "transactions": len(order.runs),
        "transactions of clients": sum(int(run.name.split(".")[0]) in clients for run in order.runs),
        "audits": sum(run.is_read_only and bool(run.prefixes) for run in runs.values()),
        "rejected runs": sum(bool(run.writes) and run.name not in order.places for run in runs.values()),
        "repeated requests": sum(count > 1 for count in answers.values()),
        "delivered mails": sum(run.delivers is not None for run in order.runs),
        "fenced writes": sum(run.token is not None for run in order.runs),
        "writes fenced off": sum(run.token is not None and run.name not in order.places for run in runs.values()),
    }
    least = int(EACH_PER_S_MIN * seconds)
    return counts, problems + [f"the bank had only {count} {what}" for what, count in counts.items() if count < least]


@dataclasses.dataclass
class _Order:
    """The committed runs, executed one after the other. Each method yields the violations of one property."""

    runs: list[Run]

    def __post_init__(self) -> None:
        self.places = {run.name: place for place, run in enumerate(self.runs, 1)}
        self._states: list[Accounts] = [{}]
        for run in self.runs:
            self._states.append({key: it for key, it in (self._states[-1] | run.writes).items() if it is not None})

    def reads(self) -> Iterator[str]:
        for run, before in zip(self.runs, self._states, strict=False):
            if misread := run.misread(before):
                yield f"{run.name} has committed, though it read {misread}"

    def closings(self, closings: list[Closing]) -> Iterator[str]:
        for closing in closings:
            runs = self.runs[: len(closing.journal)]
            mails = sum(bool(run.writes) - (run.delivers is not None) for run in runs)
            if closing.journal != [run.name for run in runs]:
                yield "two processes have read different journals"
            elif (found := (closing.accounts, closing.mails)) != (expected := (self._states[len(runs)], mails)):
                yield f"whole transactions leave the accounts and mails {expected}, but the bank has {found}"

    def outcomes(self, runs: dict[str, Run], ends: list[End]) -> Iterator[str]:
        applied = collections.Counter(run.request for run in self.runs)
        yield from (f"the request {request} is applied twice" for request, count in applied.items() if count > 1)
        for end in ends:
            has_committed = any(name in self.places for name in end.runs)
            if end.outcome == "refused":
                if has_committed:
                    yield f"the request {end.request} is refused and applied"
            elif not (has_committed or runs[end.runs[0]].is_read_only if end.outcome == "ok" else applied[end.request]):
                yield f"the request {end.request} is acknowledged and lost"

    def times(self, runs: dict[str, Run], ends: list[End]) -> Iterator[str]:
        """A run comes after all that ended before its call. One that did not commit must have seen one state too: it
        gets the earliest place that fits, which leaves the most room for later runs.
        """
        events = [(run.began_ns, False, run.name) for run in runs.values()]
        events += [(run.ran_ns, True, run.name) for run in runs.values() if run.name not in self.places]
        events += [(end.at_ns, True, end.runs[0]) for end in ends if end.outcome == "ok"]
        places, reached = dict(self.places), 0
        for _, is_end, name in sorted(events):
            if is_end:
                reached = max(reached, places.get(name, 0))
            elif name not in places:
                fitting = (at for at in range(reached, len(self._states)) if not runs[name].misread(self._states[at]))
                if (place := next(fitting, None)) is None:
                    yield f"{name} saw a state that did not exist during its call"
                else:
                    places[name] = place
            elif places[name] <= reached:
                yield f"{name} took effect before its call began"

    def fences(self) -> Iterator[str]:
        newest = 0
        for run in self.runs:
            if run.token is not None and run.token < (newest := max(newest, run.token)):
                yield f"{run.name} wrote with the token {run.token} after the next holder, with {newest}"

    def deliveries(self) -> Iterator[str]:
        outbox = set[str]()
        for run in self.runs:
            if run.writes:
                outbox.add(run.name)
            if run.delivers is not None:
                if run.delivers not in outbox:
                    yield f"{run.name} delivered the mail {run.delivers}, which was not in the outbox"
                outbox.discard(run.delivers)
