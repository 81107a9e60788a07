"""The schedule of faults, drawn from a seed before the run starts."""

from __future__ import annotations

import dataclasses
import itertools
import random

LEADER = 0
"""A placeholder for the node that leads when the fault begins."""
KINDS = (
    "killed",
    "closed",
    "frozen",
    "blocked",
    "partitioned",
    "cut one way",
    "stalled",
    "delayed",
    "broken",
    "slow disk",
    "failed disk",
)
KINDS_PER_PHASE = 4
LOCK_TTL_S = 2.0
"""Short enough that a lock is lost while its node is frozen or cut off, or its event loop is blocked."""
MEMBERSHIP_KINDS = ("replaced", "removed", "demoted")
"""Membership changes: a node is replaced, at once or after a while, or a voter is a learner for a while."""
CLIENT_KINDS = ("client killed", "client closed", "client frozen", "client blocked", "client cut off")
"""Faults of clients. A client is cut off from one node after the other."""
CLIENT_RESTART_S = 3.0
"""The time that a client gets to restart. Its next fault comes later, so that it hits a running process."""
CERTIFICATES = ("peer-0", "peer-1", "peer-2", "client")
"""The certificates of a run. One step renews all of them, one after the other. Replacing a CA takes three steps."""
RENEWAL = "certificate renewed"
RENEWAL_PAUSE_S = 10.0
"""The pause between two steps. It is longer than any handshake, even a delayed one of a frozen process: no handshake
may begin with the certificates of one step and end after the next step.
"""


@dataclasses.dataclass(frozen=True)
class Fault:
    """One fault. Its kind decides which fields are used.

    Nodes are identified by their slots (see `faults.Cluster`), and clients by the slots after those of the nodes.
    """

    at_s: float
    kind: str
    seconds: float
    """How long it lasts, or how long a process stays down."""
    nodes: tuple[int, ...] = ()
    """The victims. A network fault affects all traffic to and from them."""
    links: tuple[tuple[int, int], ...] = ()
    delay_s: float = 0.0
    """The delay of the traffic on `links`, or of each fsync."""
    breaks: bool = False
    """Whether the connections on `links` are broken at the end of the fault."""

    def __str__(self) -> str:
        nodes = ", ".join("the leader" if node == LEADER else f"node {node}" for node in self.nodes)
        links = " ".join(f"{one}>{other}" for one, other in self.links)
        delay = f", {self.delay_s * 1000:.0f} ms" if self.delay_s else ""
        end = ", then broken" if self.breaks else ""
        if self.kind == RENEWAL:
            return f"{self.at_s:6.1f} s  {self.kind}"
        return f"{self.at_s:6.1f} s  {self.kind}: {nodes or links} for {self.seconds:.1f} s{delay}{end}"


def draw_faults(seed: str, seconds: float, nodes: int, election_timeout_s: float) -> list[Fault]:
    """Return the faults of a run, in phases with pauses between them. Each phase has a few kinds and its own rate."""
    rng = random.Random(f"faults {seed}")
    generator = _FaultGenerator(rng, tuple(range(1, nodes + 1)), election_timeout_s)
    faults: list[Fault] = []
    deck: list[str] = []
    at_s = 1.0
    while at_s < seconds:
        end_s = at_s + rng.uniform(4.0, 10.0)
        every_s = rng.choice((0.4, 0.8, 1.5))
        if len(deck) < KINDS_PER_PHASE:  # each kind once, before any comes again
            deck += rng.sample(KINDS, len(KINDS))
        kinds, deck = deck[:KINDS_PER_PHASE], deck[KINDS_PER_PHASE:]
        for count, kind in enumerate(itertools.cycle(kinds)):
            if at_s >= seconds or (at_s >= end_s and count >= KINDS_PER_PHASE):
                break
            fault = generator.fault(at_s, kind)
            faults.append(dataclasses.replace(fault, seconds=min(fault.seconds, seconds - at_s)))
            at_s += rng.uniform(0.0, 2 * every_s)
        at_s = max(at_s, end_s) + rng.uniform(1.0, 2.0)
    return faults


def draw_changes(seed: str, seconds: float, nodes: int) -> list[Fault]:
    """Return the membership changes of a run. The other faults of the seed do not depend on them."""
    rng = random.Random(f"members {seed}")
    changes: list[Fault] = []
    deck: list[str] = []
    at_s = rng.uniform(1.0, 3.0)
    while at_s < seconds:
        deck = deck or rng.sample(MEMBERSHIP_KINDS, len(MEMBERSHIP_KINDS))
        slot = LEADER if rng.random() < 0.3 else rng.randrange(1, nodes + 1)
        duration_s = min(rng.uniform(0.0, 3.0), seconds - at_s)
        changes.append(Fault(at_s, deck.pop(), duration_s, (slot,)))
        at_s += rng.uniform(2.0, 8.0)
    return changes


def draw_client_faults(seed: str, seconds: float, nodes: int, clients: int) -> list[Fault]:
    """Return the clients' faults, one at a time for each client. The other faults do not depend on them."""
    rng = random.Random(f"clients {seed}")
    faults: list[Fault] = []
    deck: list[str] = []
    at_s = rng.uniform(1.0, 3.0)
    available_at_s = dict.fromkeys(range(nodes + 1, nodes + clients + 1), at_s)
    while True:
        client = min(available_at_s, key=available_at_s.__getitem__)
        at_s = max(at_s, available_at_s[client])
        if at_s >= seconds:
            break
        deck = deck or rng.sample(CLIENT_KINDS, len(CLIENT_KINDS))
        match deck.pop():
            case "client cut off":
                faults += _cut_off(rng, at_s, client, nodes)
            case "client frozen" | "client blocked" as kind:
                faults.append(Fault(at_s, kind, rng.uniform(0.5, 3.0) * LOCK_TTL_S, (client,)))
            case kind:
                faults.append(Fault(at_s, kind, rng.uniform(0.0, 2.0), (client,)))
        available_at_s[client] = faults[-1].at_s + faults[-1].seconds + CLIENT_RESTART_S
        at_s += rng.uniform(1.0, 4.0)
    return [
        dataclasses.replace(fault, seconds=min(fault.seconds, seconds - fault.at_s))
        for fault in faults
        if fault.at_s < seconds
    ]


def _cut_off(rng: random.Random, at_s: float, client: int, nodes: int) -> list[Fault]:
    """Cut a client off from one node after the other, and finally from all nodes, including new ones."""
    every_s = rng.uniform(0.5, 4.0)
    isolated_at_s = at_s + (nodes - 1) * every_s
    end_s = isolated_at_s + rng.uniform(1.0, 12.0)
    cuts = []
    for count, node in enumerate(rng.sample(range(1, nodes + 1), nodes - 1)):
        start_s = at_s + count * every_s
        cuts.append(Fault(start_s, "client cut off", end_s - start_s, links=((client, node), (node, client))))
    # Break its connections, so that its node notices at once and does not keep its session alive.
    cuts.append(Fault(isolated_at_s, "broken", 0.0, (client,), breaks=True))
    cuts.append(Fault(isolated_at_s, "client cut off", end_s - isolated_at_s, (client,)))
    return cuts


def draw_renewals(seed: str, seconds: float) -> list[Fault]:
    """Return the times of the certificate renewals, which continue for the whole run."""
    rng = random.Random(f"certificates {seed}")
    renewals = []
    at_s = rng.uniform(0.0, 1.0)
    while at_s < seconds:
        renewals.append(Fault(at_s, RENEWAL, 0.0))
        is_step_over = len(renewals) % len(CERTIFICATES) == 0
        at_s += rng.uniform(0.0, 1.0) + RENEWAL_PAUSE_S * is_step_over
    return renewals


class _FaultGenerator:
    def __init__(self, rng: random.Random, nodes: tuple[int, ...], election_timeout_s: float) -> None:
        self._random = rng
        self._nodes = nodes
        self._links = tuple(itertools.permutations(nodes, 2))
        self._election_timeout_s = election_timeout_s

    def fault(self, at_s: float, kind: str) -> Fault:
        rng = self._random
        match kind:
            case "killed":
                return Fault(at_s, kind, rng.uniform(0.0, 3.0), self._victims())
            case "closed":
                return Fault(at_s, kind, rng.uniform(0.0, 2.0), self._victims()[:1])
            case "frozen":
                # Long enough for an election, which a follower starts after up to twice the election timeout.
                return Fault(at_s, kind, rng.uniform(2.0, 6.0) * self._election_timeout_s, self._victims())
            case "blocked":
                return Fault(at_s, kind, rng.uniform(1.0, 2.0) * LOCK_TTL_S, self._victims())
            case "partitioned":
                return Fault(at_s, kind, rng.uniform(1.0, 6.0), links=self._partition(), breaks=rng.random() < 0.3)
            case "cut one way":
                return Fault(at_s, kind, rng.uniform(1.0, 6.0), links=self._one_way_cut(), breaks=rng.random() < 0.3)
            case "stalled":
                return Fault(at_s, kind, rng.uniform(0.1, 1.0), links=self._some_links())
            case "delayed":
                delay_s = rng.uniform(0.01, 0.4)
                return Fault(at_s, kind, rng.uniform(1.0, 5.0), links=self._some_links(), delay_s=delay_s)
            case "broken":
                return Fault(at_s, kind, 0.0, links=self._some_links(), breaks=True)
            case "slow disk":
                delay_s = rng.choice((0.02, 0.1, 0.5))
                return Fault(at_s, kind, rng.uniform(1.0, 5.0), self._victims(), delay_s=delay_s)
            case _:
                return Fault(at_s, kind, rng.uniform(1.0, 3.0), self._victims()[:1])

    def _victims(self) -> tuple[int, ...]:
        """Usually one node, often the leader; sometimes several nodes, or all."""
        count = self._random.choice((1, 1, 1, 1, len(self._nodes) // 2, len(self._nodes)))
        if count == 1 and self._random.random() < 0.5:
            return (LEADER,)
        return tuple(self._random.sample(self._nodes, count))

    def _partition(self) -> tuple[tuple[int, int], ...]:
        """A partition: two groups; two groups with one node that reaches both; one pair; or each node alone."""
        nodes = self._random.sample(self._nodes, len(self._nodes))
        at = self._random.randrange(1, len(nodes))
        match self._random.choice(("groups", "groups", "bridge", "pair", "all")):
            case "groups":
                groups = [nodes[:at], nodes[at:]]
            case "bridge":
                half = len(nodes) // 2
                groups = [nodes[:half], nodes[half + 1 :]]
            case "pair":
                groups = [nodes[:1], nodes[1:2]]
            case _:
                groups = [[node] for node in nodes]
        cut_links = [
            (one, other) for group in groups for one in group for rest in groups if rest is not group for other in rest
        ]
        return tuple(sorted(cut_links))

    def _one_way_cut(self) -> tuple[tuple[int, int], ...]:
        """A one-way cut: all traffic from a node; all traffic to it; a single link; or random links."""
        node = self._random.choice(self._nodes)
        match self._random.choice(("mute", "deaf", "single", "any")):
            case "mute":
                return tuple(link for link in self._links if link[0] == node)
            case "deaf":
                return tuple(link for link in self._links if link[1] == node)
            case "single":
                return (self._random.choice(self._links),)
            case _:
                return self._random_links()

    def _some_links(self) -> tuple[tuple[int, int], ...]:
        """The links to and from one node, random links, or all links."""
        node = self._random.choice(self._nodes)
        of_node = tuple(link for link in self._links if node in link)
        return self._random.choice((of_node, self._random_links(), self._links))

    def _random_links(self) -> tuple[tuple[int, int], ...]:
        return tuple(sorted(self._random.sample(self._links, self._random.randrange(1, len(self._links)))))
