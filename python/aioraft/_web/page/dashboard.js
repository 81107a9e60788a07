// The page: receives the states of the nodes, and shows them a few times a second at most.

import { signIn } from "./access.js";
import { choose } from "./choices.js";
import { Contents } from "./contents.js";
import { bytes, clock, count, duration, latency, moment, perSecond } from "./format.js";
import { Groups } from "./groups.js";
import { Locks } from "./locks.js";
import { isClient } from "./names.js";
import { linear, logarithmic, Plot } from "./plot.js";
import { series } from "./series.js";
import { now_s, pageOf, Streams } from "./streams.js";
import { fill, text } from "./tables.js";
import { view } from "./view.js";

const LEADERSHIPS = 8;
const TIMERS = ["every", "cron"];
const ROLES = {
  candidate: "electing",
  "pre-candidate": "electing",
  learner: "no vote",
  forming: "waits",
};

const byId = (id) => document.getElementById(id);

const plots = [
  new Plot(byId("rate"), { lines: [{ key: "rate", name: "writes" }], scale: linear, show: perSecond, hasArea: true }),
  new Plot(byId("latency"), {
    lines: [{ key: "p50", name: "median" }, { key: "p99", name: "p99" }],
    scale: logarithmic,
    show: latency,
  }),
];
let span_s = 0;

function show() {
  const shown = view(streams);
  if (!shown) {
    if (streams.own.trouble) text(byId("verdict").querySelector(".detail"), streams.own.trouble);
    return;
  }
  text(byId("cluster"), shown.name);
  document.title = `${shown.verdict.headline} · ${shown.name}`;
  const icon = `icon-${shown.verdict.kind}.svg`;
  if (byId("icon").getAttribute("href") !== icon) byId("icon").setAttribute("href", icon);
  const verdict = byId("verdict").firstElementChild;
  verdict.className = shown.verdict.kind;
  text(verdict.querySelector(".headline"), shown.verdict.headline);
  text(verdict.querySelector(".detail"), shown.verdict.detail);
  text(byId("changes"), shown.changes && `In progress: ${shown.changes}`);
  for (const table of [showNodes, showMachine, showMembers, showLeaderships, showLocks]) table(shown);
  groups.show(shown.groups, shown.names, shown.hasFailedGroups);
  contents.show(shown);

  const data = series(streams.received, span_s, now_s());
  const marks = shown.leaderships.map(({ at, leader }) => ({ at, name: shown.names.short(leader).slice(0, 8) }));
  for (const plot of plots) plot.update(data, marks);
  const origin = shown.reporters.length ? `As reported by ${shown.names.all(shown.reporters)} at ${clock(now_s())}.` : "";
  text(byId("sources"), `aioraft ${shown.version}. ${origin}`);
  byId("figures").hidden = false; // show them only when all are filled, so that the layout does not jump
}

// Returns a cell with the node's name and id, or only the id if it has no name.
function nodeCell(id, names) {
  const name = names.short(id);
  return name === `node ${id}` ? name : { text: name, note: String(id), title: `${name}: node ${id}` };
}

function showNodes({ nodes, names }) {
  fill(byId("nodes"), nodes.map((node) => [
    nodeCell(node.id, names),
    { text: ROLES[node.role] ?? node.role ?? "–", className: node.role === "leader" ? "leader" : "" },
    // The end of a stall's reason names the entry. Other states stay on one line, so that a failover moves nothing.
    { text: node.health[1], title: node.health[1], className: `health ${node.health[0]}${node.isStalled ? " long" : ""}` },
    count(node.lag),
    count(node.applied),
    count(node.commit),
    count(node.term),
  ]), "This process is a client of the cluster, and has not discovered a node yet.");
}

function showMachine({ machine, names }) {
  const panel = byId("machine");
  panel.hidden = !machine.exists;
  text(panel.querySelector(".total"), `version ${machine.version} is in effect`);
  text(byId("latest-migration"), machine.migrations.latest);
  text(byId("pending-migration"), machine.migrations.pending);
  text(byId("schedule"), machine.scheduleTrouble ?? "");
  const newestVersion = machine.knownVersions.at(-1);
  fill(panel.querySelector("table"), machine.rows.map(({ id, knownVersion, status }) => [
    nodeCell(id, names),
    { text: count(knownVersion), className: knownVersion < newestVersion ? "warning" : "" },
    bytes(status?.folder_bytes),
    count(status?.undeclared_exceptions),
    { text: status?.last_exception ?? "–", className: status?.has_recent_exception ? "warning" : "" },
  ]));
}

function showMembers({ members, names }) {
  fill(byId("members"), members.map((member) => {
    const page = pageOf(member, streams.mount);
    const { admin, http, name, ...others } = member.metadata;
    return [
      nodeCell(member.id, names),
      member.votes == null ? "–" : member.votes ? "yes" : "no",
      member.address,
      page ? { text: admin ?? http, href: page } : "–",
      Object.entries(others).map(([key, value]) => `${key}: ${value}`).join(", ") || "–",
    ];
  }));
}

function showLeaderships({ leaderships, names }) {
  fill(byId("leaderships"), leaderships.slice(0, LEADERSHIPS).map(({ at, term, leader, until }) => [
    moment(at),
    nodeCell(leader, names),
    until == null ? "–" : duration(Math.min(until, now_s()) - at),
    count(term),
  ]), "No leader has been seen since these nodes started.");
}

const lockName = ({ name, group }) => (group ? `${name} in ${group}` : name);

function showLocks({ locks: listed, clients, names }) {
  const { locks, found, held, more } = search.find(listed);
  const none = search.text ? "No lock, holder or client matches." : "Nothing is locked.";
  fill(byId("locks"), locks.map((lock) => [
    lockName(lock),
    TIMERS.includes(lock.kind) ? "timer" : lock.kind,
    (isClient(lock.holder) ? "client" : names.short(lock.holder)) + (lock.note ? `: ${lock.note}` : ""),
    lock.held_s == null ? "–" : duration(lock.held_s),
    count(lock.waiting),
  ]), none);
  const all = `${count(held)}${more ? " or more" : ""}`;
  text(byId("locks-total"), search.text ? `${count(found)} of ${all}` : all);

  const holding = new Map();
  for (const lock of locks.filter(({ holder }) => isClient(holder))) {
    // JavaScript rounds the 64-bit number `holder`, so the text is preferred. Older nodes send only the number.
    // Each group numbers its sessions by itself.
    const id = `${lock.holder_text ?? lock.holder} ${lock.group ?? ""}`;
    if (!holding.has(id)) holding.set(id, { note: lock.note, names: [] });
    holding.get(id).names.push(lockName(lock));
  }
  const rows = [...holding.values()].map((client) => [client.note || "a client", client.names.join(", ")]);
  fill(byId("clients"), rows, search.text ? none : "No client holds a lock.");
  text(byId("clients-total"), clients.sessions == null ? "" : `${count(clients.sessions)} known to the cluster`);
}

choose(byId("theme"), (value) => { document.documentElement.dataset.theme = value; });
if (document.documentElement.dataset.access === "locked") await signIn(byId("sign-in"));

let isRenderScheduled = false;
const streams = new Streams(document.documentElement.dataset.mount, () => {
  if (isRenderScheduled) return;
  isRenderScheduled = true;
  // Several nodes send their states at about the same time.
  setTimeout(() => { isRenderScheduled = false; show(); }, 100);
});
const search = new Locks(byId("search"), () => streams.page, () => show());
const groups = new Groups(byId("groups"), () => streams.pages);
const contents = new Contents(() => streams.pages);
choose(byId("span"), (value) => { span_s = Number(value); show(); });
setInterval(show, 1000); // durations grow even while no node sends anything
