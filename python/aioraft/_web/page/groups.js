// The groups of the cluster. There may be thousands, so the page requests only the first hundred. It asks one node, or
// all nodes if some groups have no replica on that node, or have failed.

import { request } from "./access.js";
import { choose } from "./choices.js";
import { bytes, count } from "./format.js";
import { fill, text } from "./tables.js";

const REFRESH_MS = 3000;
const SHOWN_MAX = 100;
const SORT_FIELDS = { rate: "commands_per_s", size: "size_bytes" };

export class Groups {
  // `nodeUrls` returns the URLs of the nodes that answer.
  constructor(section, nodeUrls) {
    Object.assign(this, { section, nodeUrls, names: null, answer: null, abortController: null, order: "rate" });
    this.search = section.querySelector("input[type=search]");
    this.search.addEventListener("input", () => this.refresh());
    choose(section.querySelector("fieldset"), (order) => {
      this.order = order;
      this.refresh();
    });
    setInterval(() => { if (!document.hidden) this.refresh(); }, REFRESH_MS);
  }

  // `counts` are the group counts in a node's status; a client has none. Without groups there is no table.
  show(counts, names, hasFailures) {
    const wasHidden = this.section.hidden;
    this.section.hidden = !counts?.known;
    this.names = names;
    this.asksAll = hasFailures || counts?.copies < counts?.known;
    if (wasHidden && !this.section.hidden) this.refresh();
    this.fill();
  }

  async refresh() {
    if (this.section.hidden) return;
    const query = new URLSearchParams({ search: this.search.value.trim(), order: this.order });
    this.abortController?.abort();
    const { signal } = (this.abortController = new AbortController());
    const urls = this.asksAll ? this.nodeUrls() : this.nodeUrls().slice(0, 1);
    const requests = urls.map(async (url) => (await request(`${url}groups?${query}`, { signal })).json());
    const answers = (await Promise.allSettled(requests)).map(({ value }) => value).filter((value) => value?.groups);
    if (signal.aborted || !answers.length) return; // the last answer stays
    const groups = mergeAnswers(answers, SORT_FIELDS[this.order]);
    this.answer = { groups, found: Math.max(...answers.map(({ found }) => found)) };
    this.fill();
  }

  fill() {
    if (!this.answer || !this.names) return;
    const { groups, found } = this.answer;
    fill(this.section.querySelector("table"), groups.map((group) => [
      group.name,
      group.kind,
      group.has_failed ? { text: `failed on node ${group.node}`, className: "health bad" }
        : group.leader == null ? "–" : this.names.short(group.leader),
      bytes(group.size_bytes),
      group.commands_per_s == null ? "–" : group.commands_per_s.toFixed(1),
    ]), "No group matches.");
    text(this.section.querySelector(".total"), count(found));
  }
}

// Merges the nodes' answers. For each group it prefers a node with a replica: only such a node has the group's figures.
// A failed replica comes before a working one.
function mergeAnswers(answers, sortField) {
  const rows = new Map();
  for (const group of answers.flatMap(({ groups }) => groups)) {
    const key = JSON.stringify([group.kind, group.name]);
    if (rows.get(key)?.node == null || group.has_failed) rows.set(key, group);
  }
  const groups = [...rows.values()];
  if (sortField) groups.sort((one, other) => (other[sortField] ?? -1) - (one[sortField] ?? -1));
  return groups.slice(0, SHOWN_MAX);
}
