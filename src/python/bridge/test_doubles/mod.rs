//! Replacements for the driver, the network and whole machines, for `aioraft.testing` and for our own tests.
//!
//! | module | what it is |
//! |---|---|
//! | `network_faults` | `Faults`: partitions and delays between the real nodes of a test |
//! | `simulated_hosts` | `Machines`: simulated machines, on which whole applications run |
//! | `simulated_cluster` | `World`: a simulated cluster with Python state machines |
//! | `echo_driver` | a driver without Raft, to test and measure the Python classes alone (feature `echo`) |

#[cfg(feature = "echo")]
pub mod echo_driver;
pub mod network_faults;
pub mod simulated_cluster;
pub mod simulated_hosts;
