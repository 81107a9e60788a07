//! What nodes, clients and operators' tools send each other: types, and pure functions that encode and decode them.
//!
//! | module | what it is |
//! |---|---|
//! | [`wire`] | the frame format, and the frames between peers |
//! | [`handshake`] | what both sides check before anything else: [`Hello`], [`Refusal`], and the node's [`PeerAdmission`] |
//! | [`release`] | the release and the capabilities that each side states in the handshake |
//! | [`client`] | calls of clients, and their answers |
//! | [`admin`] | requests of operators' tools, and their answers |
//! | [`addresses`] | the known addresses of a peer |
//! | `memory`, `state_machine` | what a node reports about its memory, and about its state machines |
//! | `group_report` | what a node reports about its replicas |
//! | `events` | what the network reports to a node |

pub mod addresses;
pub mod admin;
pub mod client;
mod events;
mod group_report;
pub mod handshake;
mod memory;
pub mod release;
mod state_machine;
pub mod wire;

pub use self::addresses::{Addresses, Discovered, Source};
pub use self::client::Address;
pub use self::events::NetworkEvent;
pub use self::group_report::{AdmittedStart, GroupReport, Inquiry, LogEnd, ReplicaHealth};
pub use self::handshake::{DurableState, Hello, PeerAdmission, Refusal, RefusalCode, Role};
pub use self::memory::MemoryReport;
pub use self::release::{Capabilities, Capability, Release};
pub use self::state_machine::{MigrationReport, StateMachineReport};
pub use self::wire::Rejected;
