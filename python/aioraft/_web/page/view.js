// Combines the states of all nodes: one sentence about the cluster, then who leads, and the state of each node.

import { count } from "./format.js";
import { machineOf } from "./machine.js";
import { isClient, Names } from "./names.js";
import { hasEnded } from "./streams.js";
import { impairmentOf, verdict } from "./verdict.js";

const DEFAULT_CLUSTER_NAME = "default"; // the name of a cluster by default
const LAG_OF_A_BUSY_NODE = 5000; // entries; at tens of thousands of proposals a second, this many are in flight

export function view(streams) {
  const states = [...streams.received.values()].map(({ state }) => state);
  const live = states.filter(({ node }) => streams.live(node.id));
  const known = live.length ? live : states;
  if (!known.length) return null;

  // The newest term counts: a node that is cut off may still report the former leader.
  const newest = known.reduce((one, other) => (recency(other) > recency(one) ? other : one));
  const leader = newest.node.leader ?? null;
  const elected = leader == null ? null : streams.live(leader);
  const lead = elected?.node.role === "leader" ? elected : null; // it may have closed, or not know yet that it leads
  const reporter = lead ?? newest;
  const history = leaderships(known, streams);
  const members = membersOf(reporter);
  const names = new Names(members);
  const machine = machineOf({ streams, live, reporter, names }, members);
  const cluster = { streams, live, newest, leader, lead, reporter, history, names, machine };
  return {
    name: newest.node.cluster === DEFAULT_CLUSTER_NAME ? "aioraft" : newest.node.cluster,
    version: newest.node.version,
    names,
    verdict: verdict(cluster, members),
    changes: changes(cluster, members),
    nodes: members.map((member) => nodeOf(member, cluster)),
    members,
    machine,
    leaderships: history,
    locks: reporter.locks,
    clients: isClient(reporter.node.id) ? {} : (reporter.clients ?? {}), // a client knows of no others
    groups: reporter.node.groups,
    hasFailedGroups: live.some(({ node }) => node.groups?.failed),
    reporters: live.map(({ node }) => node.id).sort((one, other) => one - other),
  };
}

// Ranks a state by how current it is. Within a term, the leader ranks highest, then a node that knows the leader. A
// node that has ended ranks lowest.
function recency(state) {
  const { term, leader, role } = state.node;
  if (hasEnded(state)) return -1;
  return (term ?? 0) * 4 + (leader == null ? 0 : role === "leader" ? 3 : role === "client" ? 1 : 2);
}

function membersOf({ node }) {
  const { id, address, votes, metadata } = node;
  const own = isClient(id) ? [] : [{ id, address, votes, metadata }];
  return [...own, ...node.peers].sort((one, other) => one.id - other.id);
}

// Changes under way. They end by themselves, or wait for an operator.
function changes({ live, lead, names }, members) {
  const messages = [];
  const leaving = live.filter((state) => state.is_leaving).map(({ node }) => node.id);
  if (leaving.length) messages.push(`${names.all(leaving)} ${leaving.length > 1 ? "are" : "is"} shutting down`);
  for (const { id, votes, connected, matched, state } of lead?.node.peers ?? []) {
    const missing = matched == null ? 0 : lead.node.last_index - matched;
    if (state === "snapshot") messages.push(`${names.full(id)} is receiving a snapshot`);
    else if (!votes && !connected) messages.push(`${names.full(id)} was added, and has not joined`);
    else if (!votes && missing > LAG_OF_A_BUSY_NODE) {
      messages.push(`${names.full(id)} needs ${count(missing)} entries before it can vote`);
    }
  }
  const versions = [...new Set(live.map(({ node }) => node.version))].sort();
  if (versions.length > 1) messages.push(`a rolling upgrade: versions ${versions.join(" and ")} are running`);
  const forming = members.length && live.some(({ node }) => node.role === "forming");
  if (forming) messages.push("the initial members are waiting for each other");
  return messages.join("; ");
}

function nodeOf(member, cluster) {
  const { streams, names } = cluster;
  const own = streams.live(member.id)?.node;
  const reporter = cluster.reporter.node;
  const peer = reporter.peers.find(({ id }) => id === member.id);
  const unsent = peer?.connected && peer.matched != null ? Math.max(0, reporter.last_index - peer.matched) : null;
  const impairment = impairmentOf(member.id, cluster);
  const impaired = impairment && [impairment.isSevere ? "bad" : "late", impairment.text];
  const isStalled = impairment?.reason === "stalled";
  if (own) {
    // Entries that its disk lacks, as the leader knows, and entries that its application has not applied.
    const lag = (unsent ?? 0) + Math.max(0, own.commit - own.python_applied);
    // Running peers that this node is not connected to. A peer that is down is reported in its own row.
    const disconnected = own.peers.filter(({ id, connected }) => !connected && streams.runs(id)).map(({ id }) => id);
    const health = own.role === "stopped" ? ["bad", "has stopped: see its log"]
      : own.role === "closed" ? ["bad", "is closed"]
      : own.role === "forming" ? ["late", "waiting for the other initial members"]
      : own.leader == null && !impairment?.isSevere ? ["bad", "knows of no leader"]
      : impaired ? impaired
      : lag > LAG_OF_A_BUSY_NODE ? ["late", "catching up"]
      : disconnected.length ? ["late", `no connection to ${names.all(disconnected)}`]
      : own.difference ? ["bad", own.difference]
      : own.groups?.failed ? ["bad", `failed groups: ${count(own.groups.failed)}`]
      : own.memory_trouble?.includes(`node ${own.id} is`) ? ["late", "low on memory"]
      : own.out_of_reach ? ["late", own.out_of_reach]
      : own.certificates_trouble ? ["late", own.certificates_trouble]
      : streams.live(member.id).is_leaving ? ["late", "shutting down"]
      : ["well", "healthy"];
    return { id: member.id, role: own.role, term: own.term, commit: own.commit, applied: own.python_applied, lag, health, isStalled };
  }
  // The node does not answer this page: show what the leader, or another node, knows of it.
  const { health, isUp } = asReported(peer, reporter, cluster);
  const role = member.id === cluster.leader && isUp !== false ? "leader"
    : !isUp || member.votes == null ? null
    : member.votes ? "follower" : "learner";
  return { id: member.id, role, term: null, commit: null, applied: null, lag: unsent, health: (isUp && impaired) || health, isStalled };
}

function asReported(peer, reporter, { live, names }) {
  if (live.length && peer?.connected) {
    const by = reporter.role === "client" ? "serves this client" : `connected to ${names.short(reporter.id)}`;
    return { isUp: true, health: ["well", by] };
  }
  if (live.length && peer?.connected === null) return { isUp: null, health: ["unknown", "not known here"] };
  const trouble = peer?.trouble?.includes("Connection refused") ? "not running" : peer?.trouble;
  return { isUp: false, health: ["bad", trouble ?? "not responding"] };
}

// Merges the nodes' lists of leaders: each node remembers only those since its own start. Each leader gets `until`, the
// latest time at which any node still took it for the leader: Infinity if it still leads, null if that is not known.
function leaderships(known, streams) {
  const terms = new Map();
  for (const { node, leaderships: reported } of known) {
    for (const [place, { at, term, leader }] of reported.entries()) {
      if (leader == null) continue;
      const until = reported[place + 1]?.at ?? lastSeen(node, streams);
      const before = terms.get(term);
      terms.set(term, { term, leader, at: Math.min(at, before?.at ?? at), until: latest(until, before?.until) });
    }
  }
  const sorted = [...terms.values()].sort((one, other) => other.term - one.term);
  return sorted.map((one, place) => (place ? { ...one, until: Math.min(one.until ?? Infinity, sorted[place - 1].at) } : one));
}

function lastSeen({ id, role, leader }, streams) {
  if (role === "client" && leader == null) return null; // no node serves it
  return streams.live(id) ? Infinity : streams.received.get(id).at;
}

const latest = (one, other) => (one == null || other == null ? (one ?? other ?? null) : Math.max(one, other));
