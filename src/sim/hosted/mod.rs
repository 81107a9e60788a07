//! Runs the nodes and clients of real applications, which talk to them through [`AppChannel`]s as to a driver.
//!
//! The caller owns the loop: it lets its applications run, causes faults, and calls [`Host::run_until`] in between.
//! Its *processes* are only numbers here. A machine has any number of them, one disk, and one node at a time.
//!
//! | file | content |
//! |---|---|
//! | `nodes`, `clients` | how they start and end, and what passes through their application channels |
//! | `captures` | the snapshots that applications write |
//! | `keepalives` | the clocks and the memory that nodes report to each other |
//! | `requests` | the requests with which nodes join |
//! | `faults` | the faults that the caller can cause |
//! | `loopback` | many nodes in one process, for tests that were written for real time |

mod captures;
mod clients;
mod faults;
mod keepalives;
mod loopback;
mod nodes;
mod requests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use self::captures::Captured;
pub(crate) use self::clients::HostedClient;
use self::keepalives::Keepalive;
use self::loopback::Loopback;
pub(crate) use self::nodes::HostedNode;
pub use self::requests::RequestEnd;
use crate::app_channel::{AppChannel, Status, Wake};
use crate::engine::Now;
use crate::plan::Plan;
use crate::world::clock::{Clock, MS, Time};
use crate::world::disk::Disk;
use crate::world::machine::{Machine, PORT};
use crate::world::network::{MachineId, ProcessId};
use crate::world::{RunFigures, ScheduledEvent, World};

/// A process of the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Its machine.
    pub machine: usize,
    /// Its number, which is never used again.
    pub pid: u64,
}

/// Where the node of a machine listens. No real network routes these addresses (RFC 5737).
pub fn address(machine: usize) -> SocketAddr {
    ([192, 0, 2, machine as u8], PORT).into()
}

/// An event that only real applications cause.
#[derive(Debug)]
pub(crate) enum HostedEvent {
    /// An application has called the node on this machine.
    NodeCalled(MachineId),
    /// An application has called this remote client.
    ClientCalled(usize),
    /// The file of a snapshot is complete, or has failed.
    Captured(ProcessId, Captured),
    /// A keepalive frame arrives.
    Keepalive(ProcessId, Keepalive),
    /// The request with this number ends, unless it has ended before.
    RequestEnds(u64, Box<RequestEnd>),
}

/// What applications have done since the last event. They never call the world itself, which may be running.
type Mailbox = Arc<Mutex<Vec<HostedEvent>>>;

/// Wakes a simulated node or client: puts the event for its machine or its number into the mailbox.
struct DriverWaker(Mailbox, fn(usize) -> HostedEvent, usize);

impl Wake for DriverWaker {
    fn wake(&self) {
        self.0.lock().push(self.1(self.2));
    }
}

/// What a world keeps about real applications.
#[derive(Default)]
pub(crate) struct Hosting {
    mailbox: Mailbox,
    loopback: Option<Loopback>,
    /// The work marks of the nodes that living processes have started (rule L4).
    work_marks: Vec<(Owner, Weak<dyn Send + Sync>)>,
    /// The machine that has sent each pending request, and the process that has got it.
    requests: BTreeMap<u64, (MachineId, Option<ProcessId>)>,
    last_request: u64,
    ended_requests: Vec<(u64, RequestEnd)>,
}

impl Hosting {
    /// Where the node of a machine listens.
    pub fn address(&self, machine: MachineId) -> SocketAddr {
        self.loopback.as_ref().and_then(|it| it.addresses.get(&machine).copied()).unwrap_or_else(|| address(machine))
    }
}

/// A world for real applications.
pub struct Host(World);

impl Host {
    /// A world without machines. The seed decides the speeds of its disks and links, and all small delays.
    pub fn new(seed: u64, record: bool) -> Self {
        let mut world = World::empty(&Plan::for_hosting(seed), record);
        (world.hosting, world.plan.nodes) = (Some(Hosting::default()), 0);
        Self(world)
    }

    /// Adds a machine with an empty disk, and returns its number.
    pub fn add_machine(&mut self) -> usize {
        let world = &mut self.0;
        world.machines.push(Machine::new(0, Clock::new(&mut world.rng), Disk::new(false)));
        world.plan.spares += 1;
        world.machines.len() - 1
    }

    /// The clocks of a machine at this time.
    pub fn clocks(&self, machine: usize, at: u64) -> Now {
        self.0.machines[machine].clock.now(at)
    }

    /// Runs until `until`, the end of a request, or an event after which `is_awaited`. Applications have worked until
    /// `from`, so their calls arrive then. Returns the time.
    pub fn run_until(&mut self, from: u64, until: u64, is_awaited: impl Fn() -> bool) -> u64 {
        let world = &mut self.0;
        loop {
            world.read_mailbox(from);
            let has_news = is_awaited() || !world.hosting().ended_requests.is_empty();
            let until = if has_news { from.max(world.now) } else { until.max(from) };
            if !world.step(until) {
                world.now = world.now.max(until);
                return world.now;
            }
        }
    }

    /// A hash of everything that has happened, and figures about it.
    pub fn summary(&self) -> (u64, RunFigures) {
        (self.0.trace.hash(), self.0.figures)
    }

    /// Ends the world. Returns what has happened, if `record` was set.
    pub fn into_transcript(self) -> Vec<String> {
        self.0.trace.into_lines()
    }
}

impl World {
    fn hosting(&mut self) -> &mut Hosting {
        self.hosting.as_mut().expect("the applications are real ones")
    }

    /// Creates the channel of a node or client. Each call of its application causes the event `called(number)`.
    fn new_app_channel(
        &mut self,
        applied: u64,
        status: Status,
        (called, number): (fn(usize) -> HostedEvent, usize),
        application: Box<dyn Wake>,
    ) -> AppChannel {
        AppChannel::new(
            applied,
            status,
            Box::new(DriverWaker(self.hosting().mailbox.clone(), called, number)),
            application,
        )
    }

    fn schedule_hosted(&mut self, at: Time, event: HostedEvent) {
        self.schedule(at, ScheduledEvent::Hosted(Box::new(event)));
    }

    /// Schedules what the applications have done, no earlier than `from`. Writing a snapshot's file takes a random
    /// time.
    fn read_mailbox(&mut self, from: Time) {
        let events = std::mem::take(&mut *self.hosting().mailbox.lock());
        for event in events {
            let takes = if matches!(event, HostedEvent::Captured(..)) { self.rng.u64(MS..50 * MS) } else { 0 };
            self.schedule_hosted(self.now.max(from) + takes, event);
        }
    }

    pub(crate) fn handle_hosted(&mut self, event: HostedEvent) {
        match event {
            HostedEvent::NodeCalled(machine) => self.wake_soon(machine),
            HostedEvent::ClientCalled(remote) => self.wake_remote(remote, self.now),
            HostedEvent::Captured(pid, captured) => self.store_capture(pid, captured),
            HostedEvent::Keepalive(pid, keepalive) => self.receive_keepalive(pid, keepalive),
            HostedEvent::RequestEnds(number, end) => self.end_request(number, *end),
        }
    }
}
