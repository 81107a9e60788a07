// Asks for the token if the server needs it, and adds it to the requests to all members. It stays in this page's memory.

import { text } from "./tables.js";

const SIGN_IN_MS = 15000;

let token = "";

// The token that has opened this page; empty if the page is open without one.
export const pageToken = () => token;

// A header consists of bytes.
export const bearer = (secret) => ({ Authorization: `Bearer ${String.fromCharCode(...new TextEncoder().encode(secret))}` });

export const request = (url, options) => fetch(url, { ...options, headers: token ? bearer(token) : {} });

export const openEvents = (url) => (token ? new EventsWithToken(url) : new EventSource(url));

// Shows `form`, and resolves once the server has accepted a token from it.
export function signIn(form) {
  const { promise, resolve } = Promise.withResolvers();
  const input = form.querySelector("input");
  form.hidden = false;
  input.focus();
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const given = input.value.trim();
    form.reset();
    const options = { headers: bearer(given), cache: "no-store", signal: AbortSignal.timeout(SIGN_IN_MS) };
    const answer = await fetch("status", options).catch(() => null);
    // A node that has not started answers with 503, but only if the token is right.
    if (answer?.ok || answer?.status === 503) {
      token = given;
      form.hidden = true;
      resolve();
    } else {
      text(form.querySelector("[role=alert]"), answer?.status === 401 ? "Invalid token." : "The node is not responding.");
    }
  });
  return promise;
}

// The part of `EventSource` that the dashboard uses. `EventSource` itself cannot send a header.
class EventsWithToken {
  #abortController = new AbortController();

  constructor(url) {
    const { signal } = this.#abortController;
    const onEnd = () => signal.aborted || this.onerror();
    this.#read(url, signal).then(onEnd, onEnd);
  }

  close() {
    this.#abortController.abort();
  }

  async #read(url, signal) {
    const answer = await request(url, { signal, cache: "no-store" });
    if (!answer.ok) return;
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let unfinished = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      const lines = (unfinished + part.value).split("\n");
      unfinished = lines.pop();
      // A node sends the data of an event on one line.
      for (const line of lines) if (line.startsWith("data:")) this.onmessage({ data: line.slice("data:".length) });
    }
  }
}
