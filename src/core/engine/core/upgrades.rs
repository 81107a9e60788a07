//! The engine's part in an upgrade of the state machine's version ([`crate::engine::versions`]): it begins the log of a new
//! cluster with upgrades, and stores what the application has made of each upgrade (rule E19).

use raft::eraftpb::MessageType;

use super::Engine;
use crate::engine::command::Command;
use crate::engine::leader_state::LeaderState;
use crate::engine::time::Now;
use crate::engine::versions::{self, Version, VersionHistory};
use crate::engine::Fault;

impl Engine {
    /// What became of the upgrades in this log, as far as this node knows. Its application may not have come that far.
    pub fn versions(&self) -> &VersionHistory {
        &self.replay.versions
    }

    /// The version of the state to which the application has been led so far.
    pub fn delivered_version(&self) -> Version {
        self.versions().at(self.applier.queue.delivered())
    }

    /// Sets the version to which the log upgrades before its first command, if this node becomes its first leader.
    pub fn set_founding_version(&mut self, version: Version) {
        self.founding_version = version;
    }

    /// The application has decided the upgrade at `index`. It gets no further entry until that is stored.
    pub fn handle_upgrade(&mut self, index: u64, versions: &VersionHistory, has_failed: bool) {
        self.replay.versions.adopt(versions);
        self.store_replay_record();
        if has_failed && index > self.raw.store().truncated_index() {
            // A member that is away must not get this entry. An older build would stop there, and one with a mended
            // `upgrade` would upgrade alone.
            self.snapshots.shortened_through = self.snapshots.shortened_through.max(index);
            self.snapshots.is_shortening = true;
        }
    }

    /// The log durably has the outcomes of all upgrades through `index`.
    pub fn handle_upgrades_stored(&mut self, index: u64) {
        self.applier.queue.continue_after_upgrade(index);
    }

    /// A durable state ends with the entry at `index`. If that is an upgrade, `upgrade` has stored its position, so it has
    /// succeeded. The last run may have ended before it could record that.
    pub(super) fn decide_upgrade_by_position(&mut self, index: u64) -> Result<(), Fault> {
        if index <= self.versions().decided_through().max(self.snapshots.newest_index()) {
            return Ok(());
        }
        let entry = self.raw.store().read(index, index + 1, 0)?.pop();
        let command = entry.and_then(|entry| Command::from_bytes(entry.data).ok());
        if command.as_ref().and_then(versions::asked_by) == Some(self.versions().newest() + 1) {
            self.replay.versions.decide(index, true);
            self.store_replay_record();
            self.applier.queue.pause_after_upgrade(index);
        }
        Ok(())
    }

    /// As the leader of a log without any command: appends the upgrades to the founders' version.
    pub(super) fn append_founding_upgrades(&mut self, leading: &mut LeaderState, now: Now) {
        let upgrades = (versions::FIRST + 1..=self.founding_version).map(versions::upgrade_to).collect::<Vec<_>>();
        if upgrades.is_empty() || !self.append(leading, upgrades, now) {
            return;
        }
        // raft-rs has prepared messages with only the term's first entry. That would be committed a round earlier, and
        // a read in between would see version 1. So these messages are replaced by ones that have the upgrades too.
        let raft = &mut self.raw.raft;
        raft.msgs.retain(|message| message.msg_type != MessageType::MsgAppend as i32);
        raft.mut_prs().iter_mut().for_each(|(_, progress)| progress.resume());
        raft.bcast_append();
    }
}
