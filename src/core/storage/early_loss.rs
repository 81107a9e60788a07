//! Warns when a log loses entries before their [`Retention`](super::Retention) is over (rule A4).

/// Why it has lost them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyLoss {
    /// They have reached their size.
    Size,
    /// The disk has too little free space.
    Disk,
    /// They take too much memory.
    Memory,
    /// Another node's snapshot has replaced the log.
    Snapshot,
}

/// The causes that this run has warned of. A limit stays reached, so once is enough.
#[derive(Default)]
pub struct EarlyLosses(Vec<EarlyLoss>);

impl EarlyLosses {
    /// The log has lost entries for this `cause`.
    pub fn note(&mut self, cause: EarlyLoss) {
        if self.0.contains(&cause) {
            return;
        }
        self.0.push(cause);
        let reason = match cause {
            EarlyLoss::Size => "it has reached log_retention_bytes: raise that, or make backups more often",
            EarlyLoss::Disk => "the disk has too little space for it: free some, or make backups more often",
            EarlyLoss::Memory => {
                "it would take over an eighth of the memory limit: raise that, or make backups more often"
            }
            EarlyLoss::Snapshot => {
                "a snapshot from another node has replaced a log: make a backup, unless another member has the history"
            }
        };
        tracing::warn!("this node's retained log is shorter than Config.log_retention, because {reason}");
    }
}

/// Warns that retained entries cannot be sent to a follower, unless they have just been deleted (rule A5).
pub fn warn_if_unreadable(error: &super::StorageError) {
    if !matches!(error, super::StorageError::Compacted { .. }) {
        tracing::warn!("a follower gets a snapshot, because retained log entries cannot be read: {error}");
    }
}
