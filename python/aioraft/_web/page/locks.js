// The dashboard's list of held locks. The nodes' event streams always contain the first hundred. If there are more, or
// the user searches, the page requests the list from one of the nodes.

import { request } from "./access.js";

const LISTED_MAX = 100;
const REFRESH_MS = 3000;

export class Locks {
  // `nodeUrl` returns the URL of a node's pages. `onChange` is called when there is an answer.
  constructor(input, nodeUrl, onChange) {
    Object.assign(this, { input, nodeUrl, onChange, answer: null, abortController: null });
    input.addEventListener("input", () => this.ask());
    setInterval(() => { if (this.needsRequests && !document.hidden) this.ask(); }, REFRESH_MS);
  }

  get text() {
    return this.input.value.trim();
  }

  // Returns {locks, found, held, more}: `found` is how many locks match the search, `held` how many there are.
  find(listed) {
    this.needsRequests = this.text !== "" || listed.length >= LISTED_MAX;
    if (!this.needsRequests) return { locks: listed, found: listed.length, held: listed.length, more: false };
    if (this.answer?.text === this.text) return this.answer;
    const words = this.text.toLowerCase();
    const locks = listed.filter((one) => `${one.kind} ${one.name} ${one.note} ${one.group ?? ""}`.toLowerCase().includes(words));
    return { locks, found: locks.length, held: listed.length, more: listed.length >= LISTED_MAX };
  }

  async ask() {
    const text = this.text;
    this.onChange();
    this.abortController?.abort();
    this.abortController = new AbortController();
    try {
      const url = `${this.nodeUrl()}locks?search=${encodeURIComponent(text)}`;
      const answer = await request(url, { signal: this.abortController.signal });
      this.answer = answer.ok ? { ...await answer.json(), text } : null;
    } catch (error) {
      if (error.name === "AbortError") return;
      this.answer = null; // until a node answers, `find` searches the locks in the nodes' event streams
    }
    this.onChange();
  }
}
