//! The status of a client, and when its application gets a copy.

use std::ops::DerefMut;

use crate::app_channel::{PeerStatus, Status};

/// The status of a client that has not reached a node yet.
pub fn initial_status() -> Status {
    Status { role: "client", ..Status::default() }
}

/// The status of a client.
pub struct ClientStatus {
    status: Status,
    /// Whether it was edited since it was last published.
    is_edited: bool,
}

impl Default for ClientStatus {
    fn default() -> Self {
        Self { status: initial_status(), is_edited: false }
    }
}

impl ClientStatus {
    pub fn edit(&mut self) -> &mut Status {
        self.is_edited = true;
        &mut self.status
    }

    /// The members that the last host has reported.
    pub fn peers(&self) -> &[PeerStatus] {
        &self.status.peers
    }

    /// Why the last host holds the commands for its state machine, if it does.
    pub fn first_command_obstacle(&self) -> Option<&str> {
        self.status.first_command_obstacle.as_deref()
    }

    /// Updates the application's copy, which `lock` returns. `progress` is the number of pending proposals, and the
    /// index up to which the results are complete. It changes in almost every round, so it is copied by itself.
    pub fn publish<S: DerefMut<Target = Status>>(&mut self, progress: Option<(u64, u64)>, lock: impl FnOnce() -> S) {
        let status = &mut self.status;
        if let Some((pending_proposals, through)) = progress {
            status.pending_proposals = pending_proposals;
            status.applied = status.applied.max(through);
            status.commit = status.commit.max(through);
        }
        if std::mem::take(&mut self.is_edited) {
            lock().clone_from(status);
        } else if progress.is_some() {
            let mut copy = lock();
            (copy.pending_proposals, copy.applied, copy.commit) =
                (status.pending_proposals, status.applied, status.commit);
        }
    }
}
