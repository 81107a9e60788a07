// The groups of the cluster. There may be thousands, so the page requests only the first hundred. It asks one node, or
// all nodes if some groups have no copy on that one.

import { choose } from "./choices.js";
import { bytes, count } from "./format.js";
import { fill, text } from "./tables.js";

const ASK_MS = 3000;
const SHOWN = 100;
const FIGURES = { rate: "commands_per_s", size: "size_bytes" };

export class Groups {
  // `where` returns the URLs of the nodes that answer.
  constructor(section, where) {
    Object.assign(this, { section, where, names: null, answer: null, asked: null, order: "rate" });
    this.search = section.querySelector("input[type=search]");
    this.search.addEventListener("input", () => this.ask());
    choose(section.querySelector("fieldset"), (order) => {
      this.order = order;
      this.ask();
    });
    setInterval(() => { if (!document.hidden) this.ask(); }, ASK_MS);
  }

  // `counts` are those of a node's status; a client and older nodes have none. Without groups there is no table.
  show(counts, names) {
    const wasHidden = this.section.hidden;
    this.section.hidden = !counts?.known;
    this.names = names;
    this.areSpread = counts?.copies < counts?.known;
    if (wasHidden && !this.section.hidden) this.ask();
    this.fill();
  }

  async ask() {
    if (this.section.hidden) return;
    const query = new URLSearchParams({ search: this.search.value.trim(), order: this.order });
    this.asked?.abort();
    const { signal } = (this.asked = new AbortController());
    const urls = this.areSpread ? this.where() : this.where().slice(0, 1);
    const asked = urls.map(async (url) => (await fetch(`${url}groups?${query}`, { signal })).json());
    const answers = (await Promise.allSettled(asked)).map(({ value }) => value).filter((value) => value?.groups);
    if (signal.aborted || !answers.length) return; // the last answer stays
    this.answer = { groups: merged(answers, FIGURES[this.order]), found: Math.max(...answers.map(({ found }) => found)) };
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
    ]), "No group is like that.");
    text(this.section.querySelector(".total"), count(found));
  }
}

// Merges the nodes' answers. For each group it prefers a node with a copy: only such a node has the group's figures.
function merged(answers, figure) {
  const rows = new Map();
  for (const group of answers.flatMap(({ groups }) => groups)) {
    const key = JSON.stringify([group.kind, group.name]);
    if (rows.get(key)?.node == null) rows.set(key, group);
  }
  const groups = [...rows.values()];
  if (figure) groups.sort((one, other) => (other[figure] ?? -1) - (one[figure] ?? -1));
  return groups.slice(0, SHOWN);
}
