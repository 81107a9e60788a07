// The dialog with the keys and values of an object, or the failed jobs of a queue. A token that is entered here stays in
// this page's memory, and goes only to the server that the page came from.

import { bearer, pageToken } from "./access.js";
import { bytes, moment } from "./format.js";
import { text } from "./tables.js";

const LINE_MAX = 80;

export class Rows {
  // `onChange` is called after a job was retried.
  constructor(dialog, onChange) {
    Object.assign(this, { dialog, onChange, token: pageToken(), starts: [""], next: null, requests: 0 });
    const on = (selector, event, handle) => this.find(selector).addEventListener(event, handle);
    on(".close", "click", () => dialog.close());
    on("form", "submit", (event) => {
      event.preventDefault();
      this.token = this.find("form input").value.trim();
      event.target.reset();
      this.load();
    });
    on("input[type=search]", "input", () => this.load([""]));
    on("select", "change", (event) => this.open(this.object, event.target.value));
    on(".next", "click", () => this.load([...this.starts, this.next]));
    on(".previous", "click", () => this.load(this.starts.slice(0, -1)));
  }

  find(selector) {
    return this.dialog.querySelector(selector);
  }

  open(object, part) {
    Object.assign(this, { object, part, starts: [""] });
    text(this.find("h2"), object.group ? `${object.name} in ${object.group}` : object.name);
    text(this.find("[role=status]"), "");
    this.find("input[type=search]").value = "";
    this.find(".page").hidden = true;
    this.find("form").hidden = this.token !== "";
    if (!this.dialog.open) this.dialog.showModal();
    if (this.token) this.load();
    else this.find("form input").focus();
  }

  // Returns the answer; or shows what went wrong, and returns null.
  async post(path, fields) {
    const body = JSON.stringify({ object: this.object.name, group: this.object.group, ...fields });
    let trouble;
    try {
      const answer = await fetch(path, { method: "POST", headers: bearer(this.token), body });
      const content = await answer.text();
      if (answer.status === 401) this.token = "";
      this.find("form").hidden = this.token !== "";
      if (answer.ok) return JSON.parse(content, keepDigits);
      trouble = !this.token ? "Invalid token." : content.startsWith("{") ? JSON.parse(content).error : content;
    } catch {
      trouble = "The node that served this page is not responding: open another member's dashboard.";
    }
    text(this.find("[role=status]"), trouble);
    return null;
  }

  // `starts` are those of all pages up to the wanted one.
  async load(starts = this.starts, notice = "") {
    const request = ++this.requests;
    const search = this.find("input[type=search]");
    const page = await this.post("rows", { part: this.part, prefix: search.value, start: starts.at(-1) });
    if (!page || request !== this.requests) return;
    Object.assign(this, { starts, next: page.next });
    text(this.find("[role=status]"), notice || (page.rows.length ? "" : "Nothing was found."));
    search.hidden = !page.is_sorted;
    this.find("select").hidden = page.parts.length < 2;
    this.find("select").replaceChildren(...page.parts.map((it) => new Option(it, it, false, it === page.part)));
    this.find(".previous").disabled = starts.length < 2;
    this.find(".next").disabled = page.next == null;
    this.find("ul").replaceChildren(...page.rows.map((row) => this.itemOf(row)));
    this.find(".page").hidden = false;
  }

  itemOf(row, isAlone = false) {
    const item = element("li");
    const head = item.appendChild(element("div"));
    const notes = [bytes(row.size_bytes), row.attempts && `attempts: ${row.attempts}`, row.failed_at && `failed ${moment(row.failed_at)}`];
    head.append(element("b", typeof row.key === "string" ? row.key : JSON.stringify(row.key)), element("small", notes.filter(Boolean).join(" · ")));
    if ("error" in row) head.append(element("button", "Retry", { onclick: () => this.retry(row.key) }));
    if ("value" in row) item.append(element("pre", asText(row.value)));
    else if (isAlone) item.append(element("small", "This value cannot be shown here. Use aioraft export to read it."));
    else item.append(element("button", "Show the value", { onclick: () => this.enlarge(row, item) }));
    if (row.error) item.append(element("pre", row.error, { className: "error" }));
    return item;
  }

  async enlarge({ start, key }, item) {
    const page = await this.post("rows", { part: this.part, start, limit: 1 });
    if (!page) return;
    if (JSON.stringify(page.rows[0]?.key) === JSON.stringify(key)) item.replaceWith(this.itemOf(page.rows[0], true));
    else this.load(); // the row is gone
  }

  async retry(id) {
    const answer = await this.post("retry", { id });
    if (!answer) return;
    this.load(this.starts, answer.retried ? `Job ${id} is back in the queue.` : `Job ${id} was already retried or deleted.`);
    this.onChange();
  }
}

const element = (tag, textContent = "", more = {}) => Object.assign(document.createElement(tag), { textContent, ...more });

function asText(value) {
  const line = JSON.stringify(value, null, 1).replace(/\n */g, " ");
  return line.length > LINE_MAX ? JSON.stringify(value, null, 2) : line;
}

// JavaScript would round an id of 64 bits.
function keepDigits(_, value, context) {
  return Number.isInteger(value) && !Number.isSafeInteger(value) && context ? JSON.rawJSON(context.source) : value;
}
