// Receives the state of every node, so that the page continues when the node that served it is gone.

import { openEvents, request } from "./access.js";

const RETRY_MS = 1000;
const SILENCE_MS = 3500; // a node sends its state every second
const POLL_MS = 10000;
const KEPT_S = 930; // a little more than the plots show
const OFFSETS = 60; // how many recent messages are used to estimate the offset of a node's clock
const CLOCK_SET_S = 1; // if the offset grows by more than this, a clock has jumped
const ENDED = ["closed", "stopped"];

// The time of this browser's clock, to which the times of all nodes are converted.
export const now_s = () => Date.now() / 1000;

// The URL of a member's dashboard: `admin` in its metadata, or else `http` in its metadata followed by `mount`, the
// path of this dashboard.
export function pageOf({ metadata: { admin, http } }, mount) {
  const [url, path] = admin ? [admin, "/"] : [http, mount];
  return /^https?:\/\//.test(url) ? url.replace(/\/+$/, "") + path : null;
}

export class Streams {
  // `onChange` is called whenever there is something new to show.
  constructor(mount, onChange) {
    this.mount = mount;
    this.onChange = onChange;
    this.streams = new Map(); // by URL
    this.received = new Map(); // by node: its last state, when it came, and its samples, oldest first
    this.open("");
    // A browser opens at most six connections to one address, for all its tabs. So a hidden page keeps none open, and
    // only asks for the status now and then, to keep the tab's title up to date.
    document.addEventListener("visibilitychange", () => {
      for (const stream of this.streams.values()) {
        stream.end();
        this.connect(stream);
      }
    });
  }

  // The state of a node, or null if it does not answer.
  live(id) {
    // Look at which node each stream delivers now. Behind a load balancer, a URL may reach another node than before. It
    // may also reach a process whose node has not started yet.
    const isSent = [...this.streams.values()].some(({ liveId }) => liveId === id);
    return (isSent && this.received.get(id)?.state) || null;
  }

  get own() {
    return this.streams.get("");
  }

  // The URL of the pages of a node or client that can say who holds locks: preferably the one that served this page.
  get page() {
    return this.running()[0]?.url ?? "";
  }

  // The URLs of the pages of all nodes that can list groups, which clients cannot.
  get pages() {
    return this.running().filter(({ liveId }) => this.live(liveId).node.role !== "client").map(({ url }) => url);
  }

  running() {
    return [...this.streams.values()].filter(({ liveId }) => this.runs(liveId));
  }

  // Whether a node answers, and has not ended.
  runs(id) {
    const state = this.live(id);
    return state != null && !hasEnded(state);
  }

  open(url) {
    if (this.streams.has(url)) return;
    // `id` is the node whose state came last on this stream. `liveId` is the same, but null while no state comes.
    const stream = { url, isUp: false, id: null, liveId: null, downSince: now_s() };
    this.streams.set(url, stream);
    this.connect(stream);
  }

  connect(stream) {
    if (document.hidden) this.pollStatus(stream);
    else this.listen(stream);
  }

  listen(stream) {
    const source = openEvents(`${stream.url}events`);
    stream.receivedAt = Date.now();
    stream.offsets_s = [];
    const silenceTimer = setInterval(() => {
      if (Date.now() - stream.receivedAt > SILENCE_MS) this.onDisconnect(stream);
    }, 500);
    stream.end = () => {
      source.close();
      clearInterval(silenceTimer);
    };
    source.onerror = () => this.onDisconnect(stream);
    source.onmessage = (event) => this.receive(stream, JSON.parse(event.data));
  }

  async pollStatus(stream) {
    const abortController = new AbortController();
    let isCancelled = false;
    const timeoutTimer = setTimeout(() => abortController.abort(), SILENCE_MS);
    stream.end = () => {
      isCancelled = true;
      abortController.abort();
    };
    try {
      const response = await request(`${stream.url}status`, { signal: abortController.signal, cache: "no-store" });
      const node = await response.json();
      if (isCancelled) return;
      const before = this.received.get(node.id)?.state;
      const emptyState = { locks: [], clients: {}, leaderships: [], latency_bounds_s: [], is_leaving: false };
      this.storeState(stream, { ...(before ?? emptyState), node, samples: [] });
      this.reconnectAfter(stream, POLL_MS);
    } catch {
      if (!isCancelled) this.onDisconnect(stream);
    } finally {
      clearTimeout(timeoutTimer);
    }
  }

  onDisconnect(stream) {
    stream.end();
    if (stream.isUp) {
      stream.isUp = false;
      stream.liveId = null;
      stream.downSince = now_s();
      this.onChange();
    }
    this.reconnectAfter(stream, RETRY_MS);
  }

  reconnectAfter(stream, delay_ms) {
    const timer = setTimeout(() => this.connect(stream), delay_ms);
    stream.end = () => clearTimeout(timer);
  }

  receive(stream, state) {
    stream.receivedAt = Date.now();
    // The nodes' clocks may differ, so all times are converted to this browser's. The message with the least delay
    // gives the best offset. Only recent messages count, because clocks drift and jump.
    const newest_s = stream.receivedAt / 1000 - state.now;
    const clockJumped = newest_s - Math.min(...stream.offsets_s) > CLOCK_SET_S;
    stream.offsets_s = [...(clockJumped ? [] : stream.offsets_s), newest_s].slice(-OFFSETS);
    const offset_s = Math.min(...stream.offsets_s);
    for (const one of [...state.samples, ...state.leaderships]) one.at += offset_s;
    this.storeState(stream, state);
  }

  storeState(stream, state) {
    stream.isUp = true;
    const { id, trouble, error } = state.node;
    stream.trouble = trouble ?? error; // a node that has not started yet sends only this
    stream.liveId = id ?? null;
    if (id != null) {
      stream.id = id;
      state.node.peers = peersOf(state.node);
      const samples = mergeSamples(this.received.get(id)?.samples ?? [], state.samples);
      this.received.set(id, { state, at: now_s(), samples });
      for (const peer of state.node.peers) {
        const url = pageOf(peer, this.mount);
        if (url && peer.id !== this.own.id) this.open(url);
      }
    }
    this.onChange();
  }
}

export const hasEnded = ({ node }) => ENDED.includes(node.role);

// Returns what a node knows of the others, with null for what it cannot know: a client is connected to one node only,
// and does not know who votes; a closed node is connected to none.
function peersOf({ role, peers }) {
  if (role === "client") return peers.map((peer) => ({ ...peer, votes: null, connected: peer.connected || null }));
  return ENDED.includes(role) ? peers.map((peer) => ({ ...peer, connected: null })) : peers;
}

// Appends the newer samples without duplicates: after a reconnection, a node sends its earlier samples again.
function mergeSamples(samples, newer) {
  if (!newer.length) return samples;
  const oldest = newer.at(-1).at - KEPT_S;
  return [...samples.filter(({ at }) => at > oldest && at < newer[0].at - 0.5), ...newer];
}
