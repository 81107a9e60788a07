// Receives the state of every node, so that the page continues when the node that served it is gone.

const RETRY_MS = 1000;
const SILENCE_MS = 3500; // a node sends its state every second
const LOOK_MS = 10000;
const KEPT_S = 930; // a little more than the plots show
const OFFSETS = 60; // how many recent messages are used to estimate the offset of a node's clock
const CLOCK_SET_S = 1; // if the offset grows by more than this, a clock was set
const ENDED = ["closed", "stopped"];

// The time of this browser's clock, to which the times of all nodes are converted.
export const now_s = () => Date.now() / 1000;

// The URL of a member's dashboard: `admin` in its metadata, or the path of this one at its HTTP address.
export function pageOf({ metadata: { admin, http } }, mount) {
  const [url, path] = admin ? [admin, "/"] : [http, mount];
  return /^https?:\/\//.test(url) ? url.replace(/\/+$/, "") + path : null;
}

export class Streams {
  // `changed` is called whenever there is something new to show.
  constructor(mount, changed) {
    this.mount = mount;
    this.changed = changed;
    this.streams = new Map(); // by URL
    this.received = new Map(); // by node: its last state, when it came, and its samples, oldest first
    this.open("");
    // A browser opens at most six connections to one address, for all its tabs. So a hidden page keeps none open, and
    // only asks for the status now and then, for its title.
    document.addEventListener("visibilitychange", () => {
      for (const stream of this.streams.values()) {
        stream.end();
        this.connect(stream);
      }
    });
  }

  // The state of a node, or null if it does not answer.
  live(id) {
    // A URL may reach another node than before, behind a load balancer, or a process whose node has not started yet.
    const isSent = [...this.streams.values()].some(({ sends }) => sends === id);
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
    return this.running().filter(({ sends }) => this.live(sends).node.role !== "client").map(({ url }) => url);
  }

  running() {
    return [...this.streams.values()].filter(({ sends }) => this.runs(sends));
  }

  // Whether a node answers, and has not ended.
  runs(id) {
    const state = this.live(id);
    return state != null && !hasEnded(state);
  }

  open(url) {
    if (this.streams.has(url)) return;
    // `id` is the node whose state came last on this stream. `sends` is the same, but null while no state comes.
    const stream = { url, isUp: false, id: null, sends: null, downSince: now_s() };
    this.streams.set(url, stream);
    this.connect(stream);
  }

  connect(stream) {
    if (document.hidden) this.look(stream);
    else this.listen(stream);
  }

  listen(stream) {
    const source = new EventSource(`${stream.url}events`);
    stream.heardAt = Date.now();
    stream.offsets_s = [];
    const watching = setInterval(() => {
      if (Date.now() - stream.heardAt > SILENCE_MS) this.lose(stream);
    }, 500);
    stream.end = () => {
      source.close();
      clearInterval(watching);
    };
    source.onerror = () => this.lose(stream);
    source.onmessage = (event) => this.receive(stream, JSON.parse(event.data));
  }

  async look(stream) {
    const asking = new AbortController();
    let isOver = false;
    const silent = setTimeout(() => asking.abort(), SILENCE_MS);
    stream.end = () => {
      isOver = true;
      asking.abort();
    };
    try {
      const node = await (await fetch(`${stream.url}status`, { signal: asking.signal, cache: "no-store" })).json();
      if (isOver) return;
      const before = this.received.get(node.id)?.state;
      const nothing = { locks: [], clients: {}, leaderships: [], latency_bounds_s: [], is_leaving: false };
      this.take(stream, { ...(before ?? nothing), node, samples: [] });
      this.again(stream, LOOK_MS);
    } catch {
      if (!isOver) this.lose(stream);
    } finally {
      clearTimeout(silent);
    }
  }

  lose(stream) {
    stream.end();
    if (stream.isUp) {
      stream.isUp = false;
      stream.sends = null;
      stream.downSince = now_s();
      this.changed();
    }
    this.again(stream, RETRY_MS);
  }

  again(stream, later_ms) {
    const waiting = setTimeout(() => this.connect(stream), later_ms);
    stream.end = () => clearTimeout(waiting);
  }

  receive(stream, state) {
    stream.heardAt = Date.now();
    // The nodes' clocks may differ, so all times are converted to this browser's. The message with the least delay
    // gives the best offset. Only recent messages count, because clocks drift, and are set.
    const newest_s = stream.heardAt / 1000 - state.now;
    const isSet = newest_s - Math.min(...stream.offsets_s) > CLOCK_SET_S;
    stream.offsets_s = [...(isSet ? [] : stream.offsets_s), newest_s].slice(-OFFSETS);
    const offset_s = Math.min(...stream.offsets_s);
    for (const one of [...state.samples, ...state.leaderships]) one.at += offset_s;
    this.take(stream, state);
  }

  take(stream, state) {
    stream.isUp = true;
    const { id, trouble, error } = state.node;
    stream.trouble = trouble ?? error; // a node that has not started yet sends only this
    stream.sends = id ?? null;
    if (id != null) {
      stream.id = id;
      state.node.peers = peersOf(state.node);
      const samples = joined(this.received.get(id)?.samples ?? [], state.samples);
      this.received.set(id, { state, at: now_s(), samples });
      for (const peer of state.node.peers) {
        const url = pageOf(peer, this.mount);
        if (url && peer.id !== this.own.id) this.open(url);
      }
    }
    this.changed();
  }
}

export const hasEnded = ({ node }) => ENDED.includes(node.role);

// Returns what a node knows of the others, with null for what it cannot know: a client is connected to one node only, and
// does not know who votes; a closed node is connected to none.
function peersOf({ role, peers }) {
  if (role === "client") return peers.map((peer) => ({ ...peer, votes: null, connected: peer.connected || null }));
  return ENDED.includes(role) ? peers.map((peer) => ({ ...peer, connected: null })) : peers;
}

// Appends the newer samples without duplicates: after a reconnection, a node sends its earlier samples again.
function joined(samples, newer) {
  if (!newer.length) return samples;
  const oldest = newer.at(-1).at - KEPT_S;
  return [...samples.filter(({ at }) => at > oldest && at < newer[0].at - 0.5), ...newer];
}
