// One sentence about the cluster, and the details that an operator needs next.

import { count, duration, moment } from "./format.js";
import { hasEnded, now_s } from "./streams.js";

// Why a connected member could not carry the cluster, by its `aioraft.Impairment`.
const IMPAIRMENTS = {
  "hung disk": "a write to its disk hangs",
  stalled: "its application is stalled",
  refused: "its build is rejected in a group",
  "catching up": "it is still catching up",
  starting: "its application is still starting",
  "cut off": "it has no connection to another voter",
};

const SEVERE_IMPAIRMENTS = ["hung disk", "stalled"];

// Returns {reason, isMigrating, text, isSevere} for an impaired, connected member; otherwise null. The member's own report comes
// first. A stalled member cannot send one, so its impairment comes from the node that reports on the cluster.
export function impairmentOf(id, { streams, reporter }) {
  const known = [streams.live(id)?.node, reporter.node.peers.find((peer) => peer.id === id)];
  const impaired = known.find((member) => member?.impairment in IMPAIRMENTS);
  if (!impaired) return null;
  const { impairment: reason, stall } = impaired;
  const running = reason === "stalled" && stall ? ` in ${stall}` : "";
  const isMigrating = reason === "stalled" && Boolean(stall?.startsWith("migration "));
  return { reason, isMigrating, text: IMPAIRMENTS[reason] + running, isSevere: SEVERE_IMPAIRMENTS.includes(reason) };
}

// Returns {kind, headline, detail}; `kind` is "well", "late" or "bad".
export function verdict(cluster, members) {
  const { streams, newest, live, leader } = cluster;
  if (!live.length) return withoutLiveNodes(streams);
  const ownDown = ownNodeDownText(cluster);
  if (newest.node.role === "client") return forClient(cluster, ownDown);
  if (hasEnded(newest)) return forEndedNodes(cluster, ownDown);
  return leader == null ? withoutLeader(cluster, members, ownDown) : withLeader(cluster, members, ownDown);
}

function withoutLiveNodes({ streams }) {
  const all = [...streams.values()];
  const last = "The data below is the nodes' last report.";
  // A process often starts its web server before its node, so it may answer although it has no node to report on.
  if (all.some(({ isUp }) => isUp)) {
    return { kind: "bad", headline: "No node has started", detail: `A process is responding, but its node is still starting. ${last}` };
  }
  const since = Math.max(...all.map(({ downSince }) => downSince));
  return {
    kind: "bad",
    headline: "No node is responding",
    detail: `Since ${ago(since)}. ${last} This page retries every second. `
      + 'If the processes are running, "aioraft status" shows whether they are stalled.',
  };
}

function ownNodeDownText({ streams: { own }, names }) {
  if (own.isUp) return "";
  const served = own.id == null ? "The node that served this page"
    : `${capitaliseLabel(names.full(own.id))}, which served this page,`;
  return ` ${served} has not responded since ${ago(own.downSince)}.`;
}

// A client knows who leads, and which node serves it.
function forClient({ newest: { node }, leader, history, names, machine }, ownDown) {
  const failedJobs = node.failed_jobs;
  const host = node.peers.find(({ connected }) => connected);
  const served = host ? ` ${capitaliseLabel(names.full(host.id))} serves this client.` : "";
  const note = " The nodes' own dashboards show their status.";
  if (leader == null) {
    return {
      kind: "bad",
      headline: host ? "No writes: no leader" : "This client is disconnected",
      detail: `${capitalised(node.trouble ?? "no node serves this client")}.${served}${note}${ownDown}`,
    };
  }
  const ofGroups = groupsHeadline(node.group_health);
  const ofMachine = machineTrouble(machine, names);
  const stalled = node.peers.filter(({ stall }) => stall);
  const ofStalls = stalled.length ? stalledHeadline(stalled.map(({ id }) => id), names) : "";
  return {
    kind: node.difference || ofGroups || ofStalls ? "bad" : ownDown || node.memory_trouble || failedJobs || ofMachine.detail ? "late" : "well",
    headline: `${capitaliseLabel(names.short(leader))} leads${node.difference ? ", and replicas have diverged" : ""}${ofGroups}`
      + ofStalls + ofMachine.headline + jobsHeadline(failedJobs),
    detail: `${leaderText({ leader, history, names }, node.term)}${sentence(node.difference)}${sentence(node.memory_trouble)}`
      + stalled.map(({ id, stall }) => ` ${capitaliseLabel(names.full(id))} is stalled in ${stall}.`).join("")
      + `${sentence(node.group_health?.trouble)}${ofMachine.detail}${jobsText(failedJobs)}${served}${note}${ownDown}`,
  };
}

// A node that has ended no longer knows the state of the others.
function forEndedNodes({ live, names }, ownDown) {
  const ids = live.map(({ node }) => node.id);
  return {
    kind: "bad",
    headline: `${capitaliseLabel(ids.length > 1 ? names.all(ids) : names.short(ids[0]))} `
      + `${ids.length > 1 ? "have" : "has"} stopped`,
    detail: `No running node is responding to this page, so the cluster's state is unknown.${ownDown}`,
  };
}

function withoutLeader({ newest: { node, leaderships }, names }, members, ownDown) {
  const { voters, quorum } = votersOf(members);
  const led = leaderships.findLastIndex((one) => one.leader != null);
  const lost = leaderships[led + 1]?.at ?? now_s();
  const missing = members.filter(({ id, votes, connected }) => votes && id !== node.id && !connected).map(({ id }) => id);
  const reached = voters.length - missing.length;
  const since = `${capitaliseLabel(names.full(node.id))} has had no leader since ${ago(lost)}.`;
  return reached < quorum ? {
    kind: "bad",
    headline: `No writes: ${reached} of ${voters.length} voters up`,
    detail: `Restart ${names.all(missing)}: a quorum needs ${quorum} voters. `
      + `If their disks are lost, see "aioraft recover". ${since}${ownDown}`,
  } : {
    kind: "bad",
    headline: "No writes: no leader",
    detail: `A leader should be elected within seconds. If not, check the nodes' connections and clocks. ${since}${ownDown}`,
  };
}

function withLeader(cluster, members, ownDown) {
  const { streams, newest, leader, lead, names } = cluster;
  if (!lead && newest.node.peers.some(({ id, connected }) => id === leader && !connected)) {
    return {
      kind: "bad",
      headline: `No writes: ${names.short(leader)} was the leader, and is unreachable`,
      detail: `The others are about to elect another leader.${ownDown}`,
    };
  }
  const { voters, quorum } = votersOf(members);
  const lacking = members.map(({ id }) => id).filter((id) => !follows(id, cluster));
  const [ended, leaderless, unreachable] = [[], [], []];
  for (const id of lacking) {
    const state = streams.live(id);
    if (state && hasEnded(state)) ended.push(id);
    else if (state && state.node.leader == null) leaderless.push(id);
    else if (streams.own.isUp || id !== streams.own.id) unreachable.push(id);
  }
  const differing = members.map(({ id }) => streams.live(id)?.node.difference).find(Boolean);
  const shortage = members.map(({ id }) => streams.live(id)?.node.memory_trouble).find(Boolean);
  const failedJobs = Math.max(...cluster.live.map(({ node }) => node.failed_jobs ?? 0));
  const impaired = voters.filter((id) => !lacking.includes(id) && impairmentOf(id, cluster));
  const stalled = members.map(({ id }) => id).filter((id) => impairmentOf(id, cluster)?.reason === "stalled");
  const stalledLearners = stalled.filter((id) => !voters.includes(id));
  const isSevere = [...impaired, ...stalled].some((id) => impairmentOf(id, cluster).isSevere);
  const ofMachine = machineTrouble(cluster.machine, names);
  const reached = voters.filter((id) => !lacking.includes(id) && !impaired.includes(id)).length;
  // The leader may run an older release, which does not report on groups.
  const groups = [cluster.reporter, ...cluster.live].find(({ node }) => node.leader === leader && node.group_health)?.node.group_health;
  const ofGroups = groupsHeadline(groups);
  const spare = Math.max(0, Math.min(reached - quorum, groups?.failures_tolerated ?? Infinity));
  const troubles = [
    sentence(groups?.trouble),
    sentence(differing),
    sentence(shortage),
    ended.length ? ` ${capitaliseLabel(names.all(ended))} ${ended.length > 1 ? "have" : "has"} stopped.` : "",
    leaderless.length
      ? ` ${capitaliseLabel(names.all(leaderless))} ${leaderless.length > 1 ? "know" : "knows"} of no leader.`
      : "",
    unreachable.length ? ` ${capitaliseLabel(names.all(unreachable))} cannot be reached.` : "",
    ...impaired.map((id) => ` ${capitaliseLabel(names.full(id))} is impaired: ${impairmentOf(id, cluster).text}.`),
    ...stalledLearners.map((id) => ` ${capitaliseLabel(names.full(id))} is a learner, and ${impairmentOf(id, cluster).text}.`),
    ofMachine.detail,
    jobsText(failedJobs),
    ownDown,
  ].join("");
  const voting = `${reached} of ${voters.length} voters`;
  const isOnlyMigrating = stalled.length > 0 && stalled.every((id) => impairmentOf(id, cluster).isMigrating);
  const headline = differing ? `${voting}, and their replicas have diverged${ofGroups}`
    : isOnlyMigrating ? `A slow migration is running on ${names.all(stalled)}${ofGroups}`
    : stalled.length ? `${voting}${stalledHeadline(stalled, names)}${ofGroups}`
    : ofGroups ? `${voting}${ofGroups}`
    : shortage && reached === voters.length ? `${voting}, and memory is low`
    : reached === voters.length ? `${troubles ? "" : "Healthy: "}${voting}`
    : spare ? `${voting}: ${spare} more may fail`
    : `${voting}: one more failure stops ${reached > quorum ? "some groups" : "writes"}`;
  return {
    kind: differing || ofGroups || isSevere ? "bad" : troubles ? "late" : "well",
    headline: headline + (isOnlyMigrating ? "" : ofMachine.headline) + jobsHeadline(failedJobs),
    detail: `${leaderText(cluster, newest.node.term)} Failures tolerated: ${spare}.${troubles}`,
  };
}

function stalledHeadline(ids, names) {
  return ids.length > 1 ? `, and ${ids.length} members are stalled` : `, and ${names.short(ids[0])} is stalled`;
}

// Returns the end of the headline for the state machine's most urgent problem, and a detail sentence for each problem.
// Both are "" if there is none.
function machineTrouble({ isMigrating, scheduleTrouble, recentException, knownVersions, rows }, names) {
  const problems = [];
  if (isMigrating) {
    problems.push({ headline: ", and a migration is running", detail: " Calls wait for the migration, and a restart begins it again." });
  }
  if (scheduleTrouble) problems.push({ headline: ", and the schedule is failing", detail: sentence(scheduleTrouble) });
  if (recentException) {
    problems.push({
      headline: ", and a command has failed",
      detail: ` A command raised an undeclared exception in the last 5 minutes: ${recentException}.`,
    });
  }
  if (knownVersions.length > 1) {
    const membersWith = (version) => rows.filter((row) => row.knownVersion === version).map(({ id }) => id);
    const builds = knownVersions.map((version) => `${version} on ${names.all(membersWith(version))}`);
    problems.push({
      headline: ", and a deployment is incomplete",
      detail: ` The builds support different state machine versions: ${builds.join("; ")}.`,
    });
  }
  return { headline: problems[0]?.headline ?? "", detail: problems.map(({ detail }) => detail).join("") };
}

// The end of the headline if groups have failed or have no leader; otherwise "".
function groupsHeadline(health) {
  const part = (number, what) => (number ? `, and ${count(number)} ${number > 1 ? "groups have" : "group has"} ${what}` : "");
  return part(health?.leaderless, "no leader") + part(health?.failed, "failed");
}

// The end of the headline if queues have set jobs aside; otherwise "".
function jobsHeadline(failedJobs) {
  return failedJobs ? `, and ${count(failedJobs)} ${failedJobs > 1 ? "jobs have" : "job has"} failed` : "";
}

function jobsText(failedJobs) {
  return failedJobs ? ' Failed jobs stay in their queues: "aioraft failed --retry-all" retries them.' : "";
}

function votersOf(members) {
  const voters = members.filter(({ votes }) => votes).map(({ id }) => id);
  return { voters, quorum: Math.floor(voters.length / 2) + 1 };
}

// Whether a member follows the leader, so that its vote counts. It is not enough that the member answers this page:
// the leader may still be cut off from it.
function follows(id, { streams, leader, lead, reporter }) {
  const own = streams.live(id)?.node;
  if (own && own.leader !== leader) return false;
  if (id === leader || (own && !lead)) return true;
  return reporter.node.peers.some((peer) => peer.id === id && peer.connected);
}

function leaderText({ leader, history, names }, term) {
  const began = history.find((one) => one.term === term);
  return `${capitaliseLabel(names.full(leader))} leads${began ? ` since ${ago(began.at)}` : ""}.`;
}

const sentence = (text) => (text ? ` ${capitalised(text)}.` : "");
const ago = (at_s) => `${moment(at_s)} (${duration(now_s() - at_s)})`;
const capitalised = (text) => text[0].toUpperCase() + text.slice(1);
// Capitalises "node 3" and "this client", but not the names of nodes.
const capitaliseLabel = (text) => (/^(node|this client)/.test(text) ? capitalised(text) : text);
