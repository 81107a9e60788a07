// The dashboard's modules without a browser: what the page shows for the states that nodes send.
// `make test-dashboard` runs this file.

import assert from "node:assert/strict";
import { beforeEach, mock, test } from "node:test";

const PAGE = "../../python/aioraft/_web/page";
const START_MS = 1.8e12;
const HTTP = { 1: "http://a", 2: "http://b", 3: "http://c" };
const CLIENT = 2 ** 63 + 2 ** 12;

let sources = [];
globalThis.document = { hidden: false, addEventListener() {} };
globalThis.EventSource = class {
  constructor(url) {
    this.url = url;
    sources.push(this);
  }

  close() {}
};

const { Locks } = await import(`${PAGE}/locks.js`);
const { series } = await import(`${PAGE}/series.js`);
const { Streams } = await import(`${PAGE}/streams.js`);
const { view } = await import(`${PAGE}/view.js`);

beforeEach(() => {
  sources = [];
  mock.timers.reset();
  mock.timers.enable({ apis: ["Date", "setInterval", "setTimeout"], now: START_MS });
});

const now_s = () => Date.now() / 1000;

// The status of node `id` of three, which is not connected to those in `down`.
function node(id, { role = id === 1 ? "leader" : "follower", term = 1, leader = 1, down = [], commit = 100, members = [1, 2, 3] } = {}) {
  const peers = members.filter((other) => other !== id).map((other) => ({
    id: other,
    address: `10.0.0.${other}:7400`,
    votes: true,
    metadata: { http: HTTP[other] },
    connected: !down.includes(other),
    trouble: down.includes(other) ? "Connection refused" : null,
    matched: role === "leader" ? commit : null,
    state: role === "leader" ? "replicate" : null,
  }));
  const own = { id, address: `10.0.0.${id}:7400`, votes: true, metadata: { http: HTTP[id] }, cluster: "shop", version: "1" };
  return { ...own, role, term, leader, commit, python_applied: commit, last_index: commit, trouble: null, peers };
}

// The status of a client that node `host` serves.
function client(host, { leader = 1, trouble = null } = {}) {
  const peers = [1, 2, 3].map((id) => ({ ...node(id), votes: false, metadata: {}, connected: id === host, matched: null, state: null }));
  return { ...node(CLIENT), role: "client", leader, trouble, votes: false, metadata: {}, peers };
}

function say(source, status, { leaderships = [], now = now_s(), samples = [] } = {}) {
  const state = { now, node: status, locks: [], clients: {}, is_leaving: false, leaderships, latency_bounds_s: [0.001], samples };
  source.onmessage({ data: JSON.stringify(state) });
}

// Opens a page. Its own node sends the status `first`, and the other nodes send `others`.
function open(first, ...others) {
  const streams = new Streams("/raft/", () => {});
  say(sources[0], first);
  for (const status of others) say(sources.find(({ url }) => url.startsWith(HTTP[status.id])), status);
  return streams;
}

// Breaks the event stream from the page's own node, and returns the stream that replaces it.
function reconnect() {
  sources[0].onerror();
  mock.timers.tick(1000);
  return sources.findLast(({ url }) => url === "events");
}

const states = (streams) => Object.fromEntries(view(streams).nodes.map(({ id, health }) => [id, health]));

test("a client's page says who leads and which node serves it, and claims nothing of the others", () => {
  for (const host of [1, 2]) {
    const streams = open(client(host));
    const { verdict, nodes, members, reporters, names } = view(streams);
    assert.equal(verdict.kind, "well");
    assert.equal(verdict.headline, "Node 1 leads");
    assert.match(verdict.detail, new RegExp(`^Node 1 leads\\. Node ${host} serves this client\\.`));
    assert.deepEqual(states(streams)[host], ["well", "serves this client"]);
    assert.deepEqual(states(streams)[3], ["unknown", "not known here"]);
    assert.deepEqual(nodes.map(({ role }) => role), ["leader", null, null]);
    assert.deepEqual(members.map(({ votes }) => votes), [null, null, null]);
    assert.equal(names.all(reporters), "this client");
    sources = [];
  }
});

test("a voter that is short of memory is named before it refuses data", () => {
  const memory_trouble = "node 3 is at 90% of the threshold at which it rejects new data";
  const streams = open(...[1, 2, 3].map((id) => ({ ...node(id), memory_trouble })));
  const { kind, headline, detail } = view(streams).verdict;
  assert.deepEqual([kind, headline], ["late", "3 of 3 voters, and memory is low"]);
  assert.match(detail, /Node 3 is at 90%/);
  assert.deepEqual(Object.values(states(streams)).map(([health]) => health), ["well", "well", "late"]);
});

test("the headline mentions failed jobs", () => {
  const shown = (status, failedJobs) => {
    sources = [];
    return view(open({ ...status, failed_jobs: failedJobs })).verdict;
  };
  const { kind, headline, detail } = shown(node(1), 83);
  assert.deepEqual([kind, headline], ["late", "3 of 3 voters, and 83 jobs have failed"]);
  assert.match(detail, /aioraft failed --retry-all/);
  assert.match(shown(node(1, { down: [3] }), 1).headline, /stops writes, and 1 job has failed$/);
  assert.equal(shown(client(1), 2).headline, "Node 1 leads, and 2 jobs have failed");
  assert.equal(shown(node(1), 0).headline, "Healthy: 3 of 3 voters");
});

test("a connected voter that could not carry the cluster is named, and does not count", () => {
  const shown = (impairment) => {
    sources = [];
    const status = node(1);
    status.peers[1].impairment = impairment;
    const streams = open(status);
    return { ...view(streams).verdict, row: states(streams)[3] };
  };
  const { kind, headline, detail, row } = shown("hung disk");
  assert.deepEqual([kind, headline], ["bad", "2 of 3 voters: one more failure stops writes"]);
  assert.match(detail, /Failures tolerated: 0\. Node 3 is impaired: a write to its disk hangs/);
  assert.deepEqual(row, ["bad", "a write to its disk hangs"]);
  assert.deepEqual([shown("catching up").kind, shown("starting").kind, shown(null).kind], ["late", "late", "well"]);
});

test("the peers of a stalled leader, follower or learner say what it is running", () => {
  for (const [stalled, votes, voters] of [[1, true, 3], [3, true, 3], [3, false, 2]]) {
    sources = [];
    const status = node(stalled === 1 ? 2 : 1);
    Object.assign(status.peers.find(({ id }) => id === stalled), { votes, impairment: "stalled", stall: "entry 42" });
    const streams = open(status);
    const { kind, headline, detail } = view(streams).verdict;
    assert.deepEqual([kind, headline], ["bad", `2 of ${voters} voters, and node ${stalled} is stalled`]);
    assert.match(detail, /stalled in entry 42/);
    assert.deepEqual(states(streams)[stalled], ["bad", "its application is stalled in entry 42"]);
  }
});

test("a client shows a stalled member", () => {
  const status = client(1);
  Object.assign(status.peers.find(({ id }) => id === 3), { impairment: "stalled", stall: "a query" });
  const { kind, headline, detail } = view(open(status)).verdict;
  assert.deepEqual([kind, headline], ["bad", "Node 1 leads, and node 3 is stalled"]);
  assert.match(detail, /stalled in a query/);
});

const MACHINE = { folder_bytes: 9, undeclared_exceptions: 1, last_exception: "KeyError at entry 12", has_recent_exception: false, schedule_trouble: null };

test("a node and a client warn of problems with the state machine, but not of an old exception", () => {
  for (const status of [node(1), client(1)]) {
    const shown = (changes, versionOfNode3 = 1) => {
      sources = [];
      const peers = status.peers.map((peer) => ({ ...peer, known_version: peer.id === 3 ? versionOfNode3 : 1 }));
      return view(open({ ...status, peers, known_version: 1, machine: { ...MACHINE, ...changes } }));
    };
    assert.equal(shown({}).verdict.kind, "well");
    assert.equal(shown({}, null).verdict.kind, "well");
    assert.deepEqual(shown({}).machine.rows.map((row) => row.status?.folder_bytes), [9, undefined, undefined]);
    for (const [{ verdict }, detail] of [
      [shown({}, 2), /1 on nodes 1 and 2; 2 on node 3/],
      [shown({ has_recent_exception: true }), /KeyError at entry 12/],
      [shown({ schedule_trouble: "it raised TypeError" }), /TypeError/],
    ]) {
      assert.equal(verdict.kind, "late");
      assert.doesNotMatch(verdict.headline, /Healthy/);
      assert.match(verdict.detail, detail);
    }
  }
});

test("the state machine is shown if any node reports one, even if the leader's release does not", () => {
  assert.equal(view(open(node(1), { ...node(2), machine: null })).machine.exists, false);
  sources = [];
  const { machine, verdict } = view(open(node(1), { ...node(2), machine: MACHINE, machine_version: 2, known_version: 2 }));
  assert.deepEqual([machine.exists, machine.version, verdict.kind], [true, 2, "well"]);
});

test("the panel names the latest migration, and those that are running or have failed", () => {
  const shown = (...statuses) => {
    sources = [];
    return view(open(...statuses));
  };
  const reporting = (status, migrations) => ({ ...status, machine: { ...MACHINE, migrations } });
  assert.deepEqual(shown(reporting(node(1), undefined)).machine.migrations, { latest: "", pending: "" });
  assert.match(shown(reporting(node(1), { latest: null })).machine.migrations.latest, /^No migration/);
  assert.match(shown(reporting(client(2), { failed: "b" })).machine.migrations.pending, /"b" has failed on node 2/);

  const lagging = [1, 3].map((id) => reporting(node(id, { commit: 99 }), { latest: "a", running: "b" }));
  const { machine, verdict } = shown(...lagging, reporting(node(2), { latest: "b" }));
  assert.match(machine.migrations.latest, /"b"/);
  assert.match(machine.migrations.pending, /"b" is running on nodes 1 and 3/);
  assert.deepEqual([verdict.kind, verdict.headline], ["late", "3 of 3 voters, and a migration is running"]);

  const stalled = lagging.map((status) => ({ ...status, impairment: "stalled", stall: 'migration "b" at entry 100' }));
  assert.equal(shown(...stalled).verdict.headline, "A slow migration is running on nodes 1 and 3");
  assert.match(shown(stalled[0], { ...stalled[1], stall: "a query" }).verdict.headline, /2 members are stalled/);
});

test("the verdict is that of the weakest group", () => {
  const well = { leaderless: 0, failed: 0, failures_tolerated: 1, commits_per_s: 0, trouble: null };
  const shown = (status, health) => {
    sources = [];
    return view(open({ ...status, group_health: { ...well, ...health } })).verdict;
  };
  assert.equal(shown(node(1), {}).headline, "Healthy: 3 of 3 voters");
  for (const status of [node(1), client(1)]) {
    const { kind, headline, detail } = shown(status, { leaderless: 2, failed: 1, trouble: "it names them" });
    assert.equal(kind, "bad");
    assert.match(headline, /, and 2 groups have no leader, and 1 group has failed$/);
    assert.match(detail, /It names them\./);
  }
  const weak = shown(node(1, { members: [1, 2, 3, 4, 5], down: [5] }), { failures_tolerated: 0 });
  assert.equal(weak.headline, "4 of 5 voters: one more failure stops some groups");
  assert.match(weak.detail, /Failures tolerated: 0/);
});

test("the plot of writes counts those of groups", () => {
  const streams = open(node(1));
  for (let second = 0; second < 30; second += 1) {
    mock.timers.tick(1000);
    say(sources[0], node(1), { samples: [{ at: now_s(), commit: second * 100, group_commits_per_s: 50, latencies: [0, 0] }] });
  }
  assert.deepEqual(new Set(series(streams.received, 20, now_s()).points.map(({ rate }) => Math.round(rate))), new Set([150]));
});

// The plots' points for nodes that commit 10 entries a second. Each function gives a node's `writes` at some second.
function plotted(...writesOfNodes) {
  const received = new Map(writesOfNodes.map((writesAt, place) => {
    const samples = Array.from({ length: 30 }, (_, at) => ({ at, commit: 10 * at, writes: writesAt(at), latencies: [1, 0] }));
    return [place + 1, { samples, state: { latency_bounds_s: [0.001] } }];
  }));
  return series(received, 20, 25).points;
}

const distinct = (points, key) => [...new Set(points.map((point) => point[key]))];

test("internal entries appear in neither plot", () => {
  const idle = plotted(() => 7, () => 500);
  assert.deepEqual([distinct(idle, "rate"), distinct(idle, "p50")], [[0], [null]]);
  const busy = plotted((at) => 4 * at, () => 500);
  assert.deepEqual([distinct(busy, "rate"), distinct(busy, "p50")], [[4], [0.0005]]);
});

test("a node that catches up, or a client, which does not count writes, shows at most the committed entries", () => {
  assert.deepEqual(distinct(plotted((at) => 9000 * at), "rate"), [10]);
  assert.deepEqual(distinct(plotted(() => undefined), "rate"), [10]);
});

test("a client that no node serves says so", () => {
  const { verdict } = view(open(client(null, { leader: null, trouble: "no node serves this client: refused" })));
  assert.equal(verdict.kind, "bad");
  assert.equal(verdict.headline, "This client is disconnected");
  assert.match(verdict.detail, /^No node serves this client: refused\./);
});

test("a node's state is old when its URL reaches another node", () => {
  const streams = open(node(1));
  say(reconnect(), node(2, { role: "leader", term: 2, leader: 2, down: [1] }));
  assert.deepEqual(states(streams)[1], ["bad", "not running"]);
  assert.equal(view(streams).verdict.headline, "2 of 3 voters: one more failure stops writes");
  assert.deepEqual(view(streams).reporters, [2]);
});

test("a node's state is old while its new process has not started it", () => {
  const streams = open(node(1));
  const source = reconnect();
  say(source, { trouble: "node 1 is not started" });
  assert.equal(view(streams).verdict.headline, "No node has started");
  assert.deepEqual(states(streams)[1], ["bad", "not responding"]);
  assert.deepEqual(streams.pages, []);
  say(source, node(1));
  assert.equal(view(streams).verdict.headline, "Healthy: 3 of 3 voters");
});

test("a voter that the leader does not reach does not count, even if this page reaches it", () => {
  for (const alone of [{ role: "pre-candidate", leader: null }, {}]) { // node 3 notices the loss only after a while
    const { verdict } = view(open(node(1, { down: [3] }), node(2, { down: [3] }), node(3, { ...alone, down: [1, 2] })));
    assert.equal(verdict.headline, "2 of 3 voters: one more failure stops writes");
    assert.match(verdict.detail, /Failures tolerated: 0\. Node 3 (knows of no leader|cannot be reached)\.$/);
    sources = [];
  }
});

test("a node that has ended says nothing of the others", () => {
  for (const role of ["closed", "stopped"]) {
    const streams = open(node(1, { role, leader: null, down: [2, 3] }));
    assert.equal(view(streams).verdict.headline, "Node 1 has stopped");
    assert.deepEqual(states(streams)[2], ["unknown", "not known here"]);
    assert.equal(streams.page, "");
    sources = [];
  }
});

test("a removed member whose process still runs causes no warning", () => {
  const members = [1, 2];
  const streams = open(node(1), node(2), node(3));
  say(sources[0], node(1, { members }));
  say(sources.find(({ url }) => url.startsWith(HTTP[2])), node(2, { members }));
  for (const role of ["follower", "stopped"]) {
    say(sources.find(({ url }) => url.startsWith(HTTP[3])), node(3, { role, leader: null, down: [1, 2] }));
    assert.equal(view(streams).verdict.headline, "Healthy: 2 of 2 voters");
  }
});

test("a leadership ends when the last node loses it", () => {
  const began = now_s() - 7200;
  const streams = open(node(1, { role: "follower", leader: null }), node(2, { leader: null }));
  const tell = (id, lost) => {
    const leaderships = [{ at: began, term: 1, leader: 3 }, ...(lost ? [{ at: lost, term: 1, leader: null }] : [])];
    say(sources.find(({ url }) => (id === 1 ? url === "events" : url.startsWith(HTTP[id]))), node(id, { role: "follower", leader: lost ? null : 3 }), { leaderships });
  };
  tell(1, began + 60);
  tell(2, null);
  assert.equal(view(streams).leaderships[0].until, Infinity);
  tell(2, began + 3600);
  assert.equal(view(streams).leaderships[0].until, began + 3600);
});

test("a leadership ends with the last state that any node sent", () => {
  const streams = open(node(1));
  say(sources[0], node(1), { leaderships: [{ at: now_s() - 60, term: 1, leader: 1 }] });
  const last = now_s();
  for (const source of sources) source.onerror();
  mock.timers.tick(60_000);
  assert.equal(view(streams).leaderships[0].until, last);
});

test("plots go on when a node's clock is set", () => {
  const streams = open(node(1));
  let commit = 0;
  const run = (seconds, ahead_s) => {
    for (let second = 0; second < seconds; second += 1) {
      mock.timers.tick(1000);
      commit += 100;
      const now = now_s() + ahead_s;
      say(sources[0], node(1, { commit }), { now, samples: [{ at: now, commit, latencies: [1, 0] }] });
    }
  };
  for (const ahead_s of [10, 0, 20]) run(20, ahead_s);
  const rates = series(streams.received, 50, now_s()).points.map(({ rate }) => Math.round(rate));
  assert.deepEqual(rates, rates.map(() => 100));
});

test("a client's plot of writes is steady, although it learns of them now and then", () => {
  const streams = open(client(1));
  for (let second = 0; second < 30; second += 1) {
    mock.timers.tick(1000);
    const commit = second - (second % 2) + 1; // as if it had learned of two seconds at once
    say(sources[0], client(1), { samples: [{ at: now_s(), commit: commit * 100, latencies: [0, 0] }] });
  }
  const rates = series(streams.received, 20, now_s()).points.map(({ rate }) => rate);
  for (const rate of rates) assert.ok(rate > 70 && rate < 130, `${rates}`);
});

test("an old answer to a search is not shown once no node answers it", async () => {
  const input = { value: "back", addEventListener() {} };
  const locks = new Locks(input, () => "", () => {});
  const found = { locks: [{ kind: "lock", name: "backup", note: "" }], found: 1, held: 1, more: false };
  mock.method(globalThis, "fetch", async () => ({ ok: true, json: async () => found }));
  await locks.ask();
  assert.equal(locks.find([]).found, 1);
  for (const answer of [async () => ({ ok: false, status: 503 }), async () => { throw new TypeError("no connection"); }]) {
    fetch.mock.mockImplementation(async () => ({ ok: true, json: async () => found }));
    await locks.ask();
    fetch.mock.mockImplementation(answer);
    await locks.ask();
    assert.equal(locks.find([]).found, 0);
  }
});
