// One sentence about the cluster, and the details that an operator needs next.

import { duration, moment } from "./format.js";
import { hasEnded, now_s } from "./streams.js";

// Returns {kind, headline, detail}; `kind` is "well", "late" or "bad".
export function verdict(cluster, members) {
  const { streams, newest, live, leader } = cluster;
  if (!live.length) return ofSilence(streams);
  const gone = ownIsGone(cluster);
  if (newest.node.role === "client") return ofClient(cluster, gone);
  if (hasEnded(newest)) return ofEnded(cluster, gone);
  return leader == null ? withoutLeader(cluster, members, gone) : withLeader(cluster, members, gone);
}

function ofSilence({ streams }) {
  const all = [...streams.values()];
  const last = "What is below is what the nodes said last.";
  // A web server often starts before its node.
  if (all.some(({ isUp }) => isUp)) {
    return { kind: "bad", headline: "No node has started", detail: `A process answers whose node is still starting. ${last}` };
  }
  const since = Math.max(...all.map(({ downSince }) => downSince));
  return { kind: "bad", headline: "No node answers", detail: `Since ${ago(since)}. ${last} This page tries again every second.` };
}

function ownIsGone({ streams: { own }, names }) {
  if (own.isUp) return "";
  const served = own.id == null ? "The node that served this page" : `${capital(names.full(own.id))}, which served this page,`;
  return ` ${served} has not answered since ${ago(own.downSince)}.`;
}

// A client knows who leads, and which node serves it.
function ofClient({ newest: { node }, leader, history, names }, gone) {
  const host = node.peers.find(({ connected }) => connected);
  const served = host ? ` ${capital(names.full(host.id))} serves this client.` : "";
  const note = " The nodes' own dashboards show how they are.";
  if (leader == null) {
    return {
      kind: "bad",
      headline: host ? "No writes: no leader" : "This client is cut off",
      detail: `${capitalised(node.trouble ?? "no node serves this client")}.${served}${note}${gone}`,
    };
  }
  return {
    kind: node.difference ? "bad" : gone ? "late" : "well",
    headline: `${capital(names.short(leader))} leads${node.difference ? ", and copies differ" : ""}`,
    detail: `${leads({ leader, history, names }, node.term)}${differs(node.difference)}${served}${note}${gone}`,
  };
}

// A node that has ended no longer knows the state of the others.
function ofEnded({ live, names }, gone) {
  const ids = live.map(({ node }) => node.id);
  return {
    kind: "bad",
    headline: `${capital(ids.length > 1 ? names.all(ids) : names.short(ids[0]))} ${ids.length > 1 ? "have" : "has"} stopped`,
    detail: `No node that runs answers this page, so the state of the cluster is not known here.${gone}`,
  };
}

function withoutLeader({ newest: { node, leaderships }, names }, members, gone) {
  const { voters, quorum } = votersOf(members);
  const led = leaderships.findLastIndex((one) => one.leader != null);
  const lost = leaderships[led + 1]?.at ?? now_s();
  const missing = members.filter(({ id, votes, connected }) => votes && id !== node.id && !connected).map(({ id }) => id);
  const reached = voters.length - missing.length;
  const since = `${capital(names.full(node.id))} has known no leader since ${ago(lost)}.`;
  return reached < quorum ? {
    kind: "bad",
    headline: `No writes: ${reached} of ${voters.length} voters up`,
    detail: `Start ${names.all(missing)} again: ${quorum} voters are needed. If their disks are lost, see "aioraft recover". ${since}${gone}`,
  } : {
    kind: "bad",
    headline: "No writes: no leader",
    detail: `One is elected within seconds. If not, look at the nodes' connections and clocks. ${since}${gone}`,
  };
}

function withLeader(cluster, members, gone) {
  const { streams, newest, leader, lead, names } = cluster;
  if (!lead && newest.node.peers.some(({ id, connected }) => id === leader && !connected)) {
    return {
      kind: "bad",
      headline: `No writes: ${names.short(leader)} led, and is gone`,
      detail: `The others are about to elect another leader.${gone}`,
    };
  }
  const { voters, quorum } = votersOf(members);
  const lacking = members.map(({ id }) => id).filter((id) => !follows(id, cluster));
  const [ended, astray, without] = [[], [], []];
  for (const id of lacking) {
    const state = streams.live(id);
    if (state && hasEnded(state)) ended.push(id);
    else if (state && state.node.leader == null) astray.push(id);
    else if (streams.own.isUp || id !== streams.own.id) without.push(id);
  }
  const differing = members.map(({ id }) => streams.live(id)?.node.difference).find(Boolean);
  const reached = voters.filter((id) => !lacking.includes(id)).length;
  const spare = Math.max(0, reached - quorum);
  const troubles = [
    differs(differing),
    ended.length ? ` ${capital(names.all(ended))} ${ended.length > 1 ? "have" : "has"} stopped.` : "",
    astray.length ? ` ${capital(names.all(astray))} ${astray.length > 1 ? "know" : "knows"} of no leader.` : "",
    without.length ? ` ${capital(names.all(without))} cannot be reached.` : "",
    gone,
  ].join("");
  const voting = `${reached} of ${voters.length} voters`;
  return {
    kind: differing ? "bad" : troubles ? "late" : "well",
    headline: differing ? `${voting}, and their copies differ`
      : reached === voters.length ? `${troubles ? "" : "Healthy: "}${voting}`
      : spare ? `${voting}: ${spare} more may fail`
      : `${voting}: one more failure stops writes`,
    detail: `${leads(cluster, newest.node.term)} Failures tolerated: ${spare}.${troubles}`,
  };
}

function votersOf(members) {
  const voters = members.filter(({ votes }) => votes).map(({ id }) => id);
  return { voters, quorum: Math.floor(voters.length / 2) + 1 };
}

// Whether a member follows the leader, so that its vote counts. The leader may be cut off from a node that this page
// can reach.
function follows(id, { streams, leader, lead, reporter }) {
  const own = streams.live(id)?.node;
  if (own && own.leader !== leader) return false;
  if (id === leader || (own && !lead)) return true;
  return reporter.node.peers.some((peer) => peer.id === id && peer.connected);
}

function leads({ leader, history, names }, term) {
  const began = history.find((one) => one.term === term);
  return `${capital(names.full(leader))} leads${began ? ` since ${ago(began.at)}` : ""}.`;
}

const differs = (difference) => (difference ? ` ${capitalised(difference)}.` : "");
const ago = (at_s) => `${moment(at_s)} (${duration(now_s() - at_s)})`;
const capitalised = (text) => text[0].toUpperCase() + text.slice(1);
const capital = (text) => (/^(node|this client)/.test(text) ? capitalised(text) : text); // names keep their first letter
