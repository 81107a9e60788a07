// The application's objects, queues, timers and builds. The page asks one node, or all if that one lacks some groups, or
// during a deployment: each node knows only its own waiting commands.

import { request } from "./access.js";
import { bytes, count, duration, moment } from "./format.js";
import { Rows } from "./rows.js";
import { fill, text } from "./tables.js";

const REFRESH_MS = 3000;
const SHOWN_MAX = 100;
const SHOWN_AT_FIRST = 12;
const LATE_S = 5;

const byId = (id) => document.getElementById(id);
const inGroup = (name, group) => (group ? `${name} in ${group}` : name);

export class Contents {
  // `nodeUrls` returns the URLs of the nodes that answer.
  constructor(nodeUrls) {
    Object.assign(this, { nodeUrls, cluster: null, answers: [], requests: 0, answered: 0, expanded: new Set() });
    this.rows = new Rows(byId("rows"), () => this.refresh());
    this.search = byId("objects").querySelector("input");
    this.search.addEventListener("input", () => this.refresh());
    for (const name of ["objects", "queues", "timers"]) {
      byId(name).querySelector(".more").addEventListener("click", () => {
        this.expanded.add(name);
        this.fill();
      });
    }
    setInterval(() => { if (!document.hidden) this.refresh(); }, REFRESH_MS);
  }

  show(cluster) {
    this.cluster = cluster;
    if (!this.requests) this.refresh();
  }

  async refresh() {
    if (!this.cluster) return;
    const number = ++this.requests;
    const query = new URLSearchParams({ search: this.search.value.trim() });
    const ask = async (urls) => {
      const signal = AbortSignal.timeout(REFRESH_MS);
      const answers = await Promise.allSettled(urls.map(async (url) => (await request(`${url}objects?${query}`, { signal })).json()));
      return answers.map(({ value }) => value).filter((value) => value?.objects); // a former release has no such list
    };
    const urls = this.nodeUrls();
    const answers = await ask(urls.slice(0, 1));
    const { groups, hasFailedGroups, members } = this.cluster;
    const lacksSome = !answers.length || hasFailedGroups || groups?.copies < groups?.known;
    const mayWait = () => answers[0].builds.length % members.length || deployment(answers).length;
    if (lacksSome || mayWait()) answers.push(...await ask(urls.slice(1)));
    document.body.classList.remove("awaits-contents");
    if (number < this.answered || !answers.length) return; // the last answer stays
    Object.assign(this, { answers, answered: number });
    this.fill();
  }

  fill() {
    const { at, shows_values } = this.answers[0];
    const link = (shown, object, part) => (shows_values ? { text: shown, onClick: () => this.rows.open(object, part) } : shown);
    this.fillList("objects", (it) => [link(inGroup(it.name, it.group), it, ""), it.kind, count(it.entries), bytes(it.size_bytes)]);
    this.fillList("queues", ({ jobs, ...it }) => [
      inGroup(it.name, it.group),
      count(jobs.waiting),
      count(jobs.running),
      count(jobs.delayed),
      jobs.failed ? link(count(jobs.failed), it, "failed") : "0",
      jobs.oldest_s ? duration(jobs.oldest_s) : "–",
    ]);
    this.fillList("timers", (it) => [
      inGroup(it.name, it.group),
      timerState(it, at),
      ...[it.last_at, it.next_at].map((tick) => (tick == null ? "–" : moment(tick))),
    ]);
    this.fillDeployment();
  }

  fillList(name, cellsOf) {
    const section = byId(name);
    const rows = merged(this.answers.map((it) => it[name]), (it) => [it.group, it.name, it.kind]);
    const found = Math.max(rows.length, ...this.answers.map((it) => it.found[name]));
    const mayLack = this.cluster.groups?.copies < this.cluster.groups?.known && this.answers.some((it) => it.found[name] > SHOWN_MAX);
    const shown = rows.slice(0, this.expanded.has(name) ? SHOWN_MAX : SHOWN_AT_FIRST);
    section.hidden = !found && !(name === "objects" && this.search.value);
    section.querySelector(".more").hidden = shown.length === Math.min(rows.length, SHOWN_MAX);
    fill(section.querySelector("table"), shown.map(cellsOf), "No object matches.");
    text(section.querySelector(".total"), `${shown.length < found ? `${shown.length} of ` : ""}${count(found)}${mayLack ? " or more" : ""}`);
  }

  fillDeployment() {
    const { names } = this.cluster;
    const builds = deployment(this.answers);
    byId("builds").hidden = !builds.length;
    fill(byId("builds").querySelector("table"), builds.map((it) => [it.build, names.all(it.nodes), it.differs]));
    const waiting = merged(this.answers.map((it) => it.waiting), (it) => [it.node, it.group, it.command]);
    byId("waiting").hidden = !waiting.length;
    fill(byId("waiting").querySelector("table"), waiting.slice(0, SHOWN_AT_FIRST).map((it) => [
      { text: inGroup(it.command, it.group), note: `at ${names.short(it.node)}` },
      it.reason,
      duration(it.waited_s),
    ]));
  }
}

// Each node has sorted its list, so the lists take turns.
function merged(lists, keyOf) {
  const rows = new Map();
  for (let place = 0; lists.some((list) => place < list.length); place++) {
    for (const row of lists.map((list) => list[place]).filter(Boolean)) {
      const key = JSON.stringify(keyOf(row));
      if (!rows.has(key)) rows.set(key, row);
    }
  }
  return [...rows.values()];
}

function timerState({ holder, is_running, next_at }, now_s) {
  const late = next_at != null && now_s - next_at > LATE_S ? `, ${duration(now_s - next_at)} late` : "";
  const state = holder == null ? "no process runs it" : `${is_running ? "runs" : "waits"} on ${holder}`;
  return { text: state + late, className: `health ${late ? "bad" : holder == null ? "late" : "well"}` };
}

// Returns {build, nodes, differs} for the cluster's own log and for each kind of group, where members differ.
function deployment(answers) {
  const reported = merged(answers.map((it) => it.builds), (it) => [it.group_kind, it.node]);
  return [...Map.groupBy(reported, (it) => it.group_kind)].flatMap(([kind, all]) => {
    const builds = [...Map.groupBy(all, (it) => it.build)];
    const objects = new Set(all.flatMap((it) => Object.keys(it.objects)));
    const differing = [...objects].filter((name) => all.some((it) => it.objects[name] !== all[0].objects[name]));
    const differs = inGroup(differing.join(", ") || "no command or type", kind);
    return builds.length > 1 ? builds.map(([build, its]) => ({ build, nodes: its.map((it) => it.node), differs })) : [];
  });
}
