//! The simulated operators of a cluster.
//!
//! | module | what it is |
//! |---|---|
//! | `membership` | changes the members, and adds machines |
//! | `autoscaler` | starts and stops the machines of a cluster that chooses its voters |
//! | `admin_tools` | requests of the admin protocol, such as backups and forced releases of locks |
//! | `point_in_time` | point-in-time backups from retained logs |

pub(super) mod admin_tools;
pub(super) mod autoscaler;
pub(super) mod membership;
pub(super) mod point_in_time;
