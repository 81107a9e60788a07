// Who holds locks. The nodes always send the first hundred. If there are more, or the user searches, the page asks
// one of the nodes.

const LISTED_MAX = 100;
const ASK_MS = 3000;

export class Locks {
  // `where` returns the URL of a node's pages. `changed` is called when there is an answer.
  constructor(input, where, changed) {
    Object.assign(this, { input, where, changed, answer: null, asked: null });
    input.addEventListener("input", () => this.ask());
    setInterval(() => { if (this.isAsking && !document.hidden) this.ask(); }, ASK_MS);
  }

  get text() {
    return this.input.value.trim();
  }

  // Returns {locks, found, held, more}: `found` is how many locks match the search, `held` how many there are.
  find(listed) {
    this.isAsking = this.text !== "" || listed.length >= LISTED_MAX;
    if (!this.isAsking) return { locks: listed, found: listed.length, held: listed.length, more: false };
    if (this.answer?.text === this.text) return this.answer;
    const words = this.text.toLowerCase();
    const locks = listed.filter((one) => `${one.kind} ${one.name} ${one.note}`.toLowerCase().includes(words));
    return { locks, found: locks.length, held: listed.length, more: listed.length >= LISTED_MAX };
  }

  async ask() {
    const text = this.text;
    this.changed();
    this.asked?.abort();
    this.asked = new AbortController();
    try {
      const answer = await fetch(`${this.where()}locks?search=${encodeURIComponent(text)}`, { signal: this.asked.signal });
      this.answer = answer.ok ? { ...await answer.json(), text } : null;
    } catch (error) {
      if (error.name === "AbortError") return;
      this.answer = null; // until a node answers, `find` searches the locks in the nodes' event streams
    }
    this.changed();
  }
}
