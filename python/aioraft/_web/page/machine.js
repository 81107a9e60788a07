// What the nodes report about the application's state machine.

import { hasEnded } from "./streams.js";

// Returns the cluster's version, a row for each member, and the problems that the verdict reports.
export function machineOf({ streams, live, reporter, names }, members) {
  const running = live.filter((state) => !hasEnded(state)).map(({ node }) => node);
  const rows = members.map(({ id }) => rowOf(id, running));
  return {
    // Includes nodes that no longer answer, so that the panel does not disappear during an outage.
    exists: [...streams.received.values()].some(({ state }) => state.node.machine),
    // A lagging member may not have applied the latest upgrade yet.
    version: Math.max(...[reporter.node, ...running].map((node) => node.machine_version ?? 1)),
    knownVersions: [...new Set(rows.map((row) => row.knownVersion).filter(Boolean))].sort((one, other) => one - other),
    rows,
    migrations: migrationsOf(running, rows, names),
    isMigrating: rows.some(({ status }) => status?.migrations?.running != null),
    recentException: running.find((node) => node.machine?.has_recent_exception)?.machine.last_exception,
    scheduleTrouble: running.map((node) => node.machine?.schedule_trouble).find(Boolean),
  };
}

// Returns the sentences about a `Database`'s latest migration, and about those that are running or have failed.
function migrationsOf(nodes, rows, names) {
  const reporters = nodes.filter((node) => node.machine?.migrations);
  if (!reporters.length) return { latest: "", pending: "" };
  // A lagging member may not have run the latest migration yet.
  const mostCurrent = reporters.reduce((one, other) => (other.python_applied > one.python_applied ? other : one));
  const { latest } = mostCurrent.machine.migrations;
  const membersByEvent = new Map();
  for (const { id, status } of rows) {
    const { running, failed } = status?.migrations ?? {};
    if (running == null && failed == null) continue;
    const event = running == null ? `"${failed}" has failed` : `"${running}" is running`;
    membersByEvent.set(event, [...(membersByEvent.get(event) ?? []), id]);
  }
  return {
    latest: latest == null ? "No migration has been applied." : `The latest migration is "${latest}".`,
    pending: [...membersByEvent].map(([event, ids]) => `Migration ${event} on ${names.all(ids)}.`).join(" "),
  };
}

// If a member does not answer this page, its peers still know its version, and its clients have its `machine`.
function rowOf(id, running) {
  const own = running.find((node) => node.id === id);
  const asPeer = running.flatMap((node) => node.peers).find((peer) => peer.id === id && peer.known_version);
  const client = running.find(({ role, peers }) => role === "client" && peers.some((peer) => peer.id === id && peer.connected));
  return { id, knownVersion: (own ?? asPeer)?.known_version, status: (own ?? client)?.machine };
}
