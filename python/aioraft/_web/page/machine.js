// What the nodes report about the application's state machine. Nodes of 0.3.0 send no `machine` in their status.

import { hasEnded } from "./streams.js";

// Returns the cluster's version, a row for each member, and the problems that the verdict reports.
export function machineOf({ streams, live, reporter }, members) {
  const running = live.filter((state) => !hasEnded(state)).map(({ node }) => node);
  const rows = members.map(({ id }) => rowOf(id, running));
  return {
    // Includes nodes that no longer answer, so that the panel does not disappear during an outage.
    exists: [...streams.received.values()].some(({ state }) => state.node.machine),
    // A lagging member may not have applied the latest upgrade yet.
    version: Math.max(...[reporter.node, ...running].map((node) => node.machine_version ?? 1)),
    knownVersions: [...new Set(rows.map((row) => row.knownVersion).filter(Boolean))].sort((one, other) => one - other),
    rows,
    recentException: running.find((node) => node.machine?.has_recent_exception)?.machine.last_exception,
    scheduleTrouble: running.map((node) => node.machine?.schedule_trouble).find(Boolean),
  };
}

// If a member does not answer this page, its peers still know its version, and its clients have its `machine`.
function rowOf(id, running) {
  const own = running.find((node) => node.id === id);
  const asPeer = running.flatMap((node) => node.peers).find((peer) => peer.id === id && peer.known_version);
  const client = running.find(({ role, peers }) => role === "client" && peers.some((peer) => peer.id === id && peer.connected));
  return { id, knownVersion: (own ?? asPeer)?.known_version, status: (own ?? client)?.machine };
}
