//! Hosts without an engine: they use the real transport, and share a log in memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use prost::Message as _;
use tokio::sync::Notify;

use crate::engine::coordination::ClaimAnswer;
use crate::engine::NodeId;
use crate::storage::memory;
use crate::storage::snapshot::SnapshotName;
use crate::transport::admin::messages::{ListedPeer, Status};
use crate::transport::client::answers::{encode_claims, encode_range};
use crate::transport::client::messages::{ClientAsk, ClientRequest, Problem, Reply, Requests};
use crate::transport::client::socket::ClientSocket;
use crate::transport::{
    DurableState, Events, Gate, Hello, Network, NetworkEvent, NetworkOptions, Refusal, RefusalCode, Role,
};

pub const CLUSTER: &str = "shop";

/// The state that all hosts share.
#[derive(Default)]
pub struct Cluster {
    /// Applied commands: session, number, payload.
    pub log: RefCell<Vec<(u64, u64, Vec<u8>)>>,
    results: RefCell<BTreeMap<(u64, u64), u64>>,
    /// Number of sessions so far. Only unexpired ones are in `living`.
    pub sessions: Cell<u64>,
    pub living: RefCell<Vec<u64>>,
    pub leader: RefCell<(NodeId, String)>,
    /// The peers that each host lists in its status.
    pub peers: RefCell<Vec<ListedPeer>>,
}

impl Cluster {
    /// Applies a command, unless it was applied before. Returns its index.
    fn apply(&self, session: u64, number: u64, payload: &[u8]) -> u64 {
        let mut log = self.log.borrow_mut();
        *self.results.borrow_mut().entry((session, number)).or_insert_with(|| {
            log.push((session, number, payload.to_vec()));
            log.len() as u64
        })
    }

    fn index(&self) -> u64 {
        self.log.borrow().len() as u64
    }

    pub fn payloads(&self) -> Vec<Vec<u8>> {
        self.log.borrow().iter().map(|(_, _, payload)| payload.clone()).collect()
    }
}

struct OpenGate(NodeId);

impl Gate for OpenGate {
    fn hello(&self, to: NodeId) -> Hello {
        Hello {
            cluster: CLUSTER.into(),
            lineage: 7,
            incarnation: 1,
            from: self.0,
            to,
            identity: u128::from(self.0),
            boot: 1,
            nonce: 1,
            earlier: Vec::new(),
            role: Role::Peer,
            advertise: String::new(),
            formation: Vec::new(),
            held: DurableState::default(),
            speaks_every_ms: 0,
            max_entry_bytes: 0,
            serves_groups: false,
            process: None,
            found_batches: Vec::new(),
        }
    }

    fn admit(&self, _: &Hello) -> Result<(), Refusal> {
        Err(Refusal::new(RefusalCode::NotAMember, "there are only clients here"))
    }

    fn admit_admin(&self, hello: &Hello, _: bool) -> Result<(), Refusal> {
        match hello.cluster == CLUSTER {
            true => Ok(()),
            false => Err(Refusal::new(RefusalCode::Cluster, format!("this is cluster {CLUSTER:?}"))),
        }
    }

    fn admit_snapshot(&self, _: NodeId, _: &SnapshotName) -> Result<(), Refusal> {
        Err(Refusal::new(RefusalCode::Snapshot, "there are only clients here"))
    }
}

/// A fault of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quirk {
    None,
    /// It applies commands, but sends no results.
    KeepsResults,
    /// It ignores proposals.
    Ignores,
    /// It ignores proposals, because its application hangs.
    Hangs,
    /// It ignores proposals, because it is cut off from the leader.
    LacksLeader,
}

/// A host with a task of its own.
pub struct Host {
    pub id: NodeId,
    pub address: SocketAddr,
    pub quirk: Cell<Quirk>,
    pub network: RefCell<Network>,
    cluster: Rc<Cluster>,
    events: Events,
    /// Sessions, by connection.
    open: RefCell<BTreeMap<u64, u64>>,
    following: RefCell<Vec<u64>>,
    /// All requests of clients except heartbeats and proposals.
    pub asked: RefCell<Vec<String>>,
    /// The number of received frames that contain nothing but `ClientRequest::AnsweredBelow`.
    pub floors_alone: Cell<usize>,
    /// Numbers of the received proposals, in order.
    pub proposed: RefCell<Vec<u64>>,
    /// Notified of each request.
    pub news: Rc<Notify>,
}

impl Host {
    pub fn start(id: NodeId, cluster: &Rc<Cluster>, options: NetworkOptions) -> Rc<Self> {
        let wake = Arc::new(Notify::new());
        let events = Events::new(wake.clone());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let snapshots = memory::open().snapshots;
        let network = Network::start(listener, id, Rc::new(OpenGate(id)), options, events.clone(), snapshots).unwrap();
        let host = Rc::new(Self {
            id,
            address: network.local_address(),
            quirk: Cell::new(Quirk::None),
            network: RefCell::new(network),
            cluster: Rc::clone(cluster),
            events,
            open: RefCell::default(),
            following: RefCell::default(),
            asked: RefCell::default(),
            floors_alone: Cell::new(0),
            proposed: RefCell::default(),
            news: Rc::default(),
        });
        tokio::task::spawn_local(Rc::clone(&host).serve(wake));
        host
    }

    pub fn serve_at(&self, path: &Path) {
        self.network.borrow_mut().serve_clients(ClientSocket::bind(path).unwrap());
    }

    /// Closes all connections and the listener.
    pub fn kill(&self) {
        self.network.borrow_mut().shutdown();
    }

    /// Waits until `seen` returns true.
    pub async fn until(&self, mut seen: impl FnMut(&Self) -> bool) {
        while !seen(self) {
            self.news.notified().await;
        }
    }

    pub fn clients(&self) -> usize {
        self.open.borrow().len()
    }

    /// Sends the leader's id and address to every client.
    pub fn send_leader(&self) {
        let leader = self.cluster.leader.borrow();
        for connection in self.open.borrow().keys() {
            let answer = Reply::Leadership { term: leader.0, leader: leader.0, address: &leader.1 };
            self.network.borrow().send_to_client(*connection, answer);
        }
        self.network.borrow_mut().flush();
    }

    async fn serve(self: Rc<Self>, wake: Arc<Notify>) {
        let mut events = Vec::new();
        loop {
            wake.notified().await;
            self.events.take(&mut events);
            for event in events.drain(..) {
                match event {
                    NetworkEvent::Client { connection, requests } => self.answer(connection, &requests),
                    NetworkEvent::ClientLeft { connection, .. } => {
                        self.open.borrow_mut().remove(&connection);
                    }
                    _ => {}
                }
            }
            for connection in self.following.borrow().iter() {
                self.network.borrow().send_to_client(*connection, Reply::Applied(self.cluster.index()));
            }
            self.network.borrow_mut().flush();
            self.news.notify_one();
        }
    }

    fn answer(&self, connection: u64, requests: &Requests) {
        if requests.iter().all(|request| matches!(request, ClientRequest::AnsweredBelow(_))) {
            self.floors_alone.set(self.floors_alone.get() + 1);
        }
        let network = self.network.borrow();
        let reply = |answer: Reply<'_>| network.send_to_client(connection, answer);
        for request in requests.iter() {
            match request {
                ClientRequest::Open { session, .. } => self.open(connection, session, &reply),
                ClientRequest::AnsweredBelow(_) => {}
                ClientRequest::Propose { number, payload, .. } => {
                    self.proposed.borrow_mut().push(number);
                    let Some(session) = self.open.borrow().get(&connection).copied() else { continue };
                    if !matches!(self.quirk.get(), Quirk::Ignores | Quirk::Hangs | Quirk::LacksLeader) {
                        let index = self.cluster.apply(session, number, payload);
                        if self.quirk.get() == Quirk::None {
                            reply(Reply::Outcome { number, index, outcome: payload });
                        }
                    }
                }
                ClientRequest::Ask { call, ask: ClientAsk::Status, .. } => {
                    let commit = u64::from(self.quirk.get() == Quirk::Hangs);
                    let leader = u64::from(self.quirk.get() != Quirk::LacksLeader);
                    let peers = self.cluster.peers.borrow().clone();
                    let status = Status { id: self.id, term: 3, commit, leader, peers, ..Status::default() };
                    reply(Reply::Answered { call, index: 0, answer: &status.encode_to_vec() });
                }
                ClientRequest::Ask { call, ask, .. } => {
                    self.asked.borrow_mut().push(format!("{ask:?}"));
                    if self.quirk.get() != Quirk::Hangs {
                        self.answer_ask(call, &ask, &reply);
                    }
                }
                other => {
                    if other == ClientRequest::Follow {
                        self.following.borrow_mut().push(connection);
                    }
                    self.asked.borrow_mut().push(format!("{other:?}"));
                }
            }
        }
    }

    fn open(&self, connection: u64, session: u64, reply: &impl Fn(Reply<'_>)) {
        let mut living = self.cluster.living.borrow_mut();
        let session = match session {
            0 => {
                self.cluster.sessions.set(self.cluster.sessions.get() + 1);
                living.push(self.cluster.sessions.get());
                self.cluster.sessions.get()
            }
            known if living.contains(&known) => known,
            _ => return reply(Reply::Expired),
        };
        self.open.borrow_mut().insert(connection, session);
        reply(Reply::Open { session, applied: self.cluster.index(), payload_bytes_max: 1 << 20 });
    }

    fn answer_ask(&self, call: u64, ask: &ClientAsk<'_>, reply: &impl Fn(Reply<'_>)) {
        let index = self.cluster.index();
        let answer = match ask {
            ClientAsk::Barrier => Vec::new(),
            ClientAsk::Range { after, .. } => encode_range(&Err(*after + 1)),
            ClientAsk::WatchHolders { .. } => encode_claims(&ClaimAnswer::Holders(Vec::new())),
            ClientAsk::Query { payload: b"wrong", .. } => {
                return reply(Reply::Failed { call, problem: Problem::Refused, reason: "it is not known" });
            }
            ClientAsk::Query { payload, .. } => payload.to_vec(),
            // Never answered.
            ClientAsk::WatchClaim { .. } | ClientAsk::Locks { .. } | ClientAsk::Status => return,
        };
        reply(Reply::Answered { call, index, answer: &answer });
    }
}
