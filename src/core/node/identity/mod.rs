//! Who a node and its peers are: keeps out other clusters, rolled-back data directories and cloned nodes.
//!
//! | module | what it is |
//! |---|---|
//! | `peer_admission` | decides in the handshake which nodes and tools may connect |
//! | `node_record`, `peer_record` | what a data directory stores about its node, and about each peer |
//! | `record_writes` | when that record is written |
//! | `clones` | detects that members have admitted different clones of one node |

mod clones;
pub mod node_record;
pub mod peer_admission;
pub mod peer_record;
pub(super) mod record_writes;
