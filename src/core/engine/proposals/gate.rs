//! The *gate* of this release: the point in a log from which the release's rules apply (rules R1, R2).
//!
//! Once all members have [`feature_level::OWN`], the leader stamps each write that it appends with that level. The
//! first stamp raises the format of every directory that stores it, and so ends the possibility of a rollback. A
//! replica decides by the stamp alone which rules an entry follows, so it needs no state for that, and neither does a
//! tool that reads only a part of the log.

use crate::engine::Engine;
use crate::state::command::Command;
use crate::state::feature_level;

impl Engine {
    /// Whether this replica has applied a stamped entry, or a snapshot after one.
    pub fn is_gate_open(&self) -> bool {
        self.applier.state.gate_level >= feature_level::OWN
    }

    /// Records whether the gate is open, or all members of the cluster have this release's level. Only the node knows
    /// the latter.
    pub fn set_may_open_gate(&mut self, may_open: bool) {
        self.peers.may_open_gate = may_open;
    }

    /// Stamps the writes that this leader is about to append. While the gate must stay shut, it removes instead what
    /// the previous release cannot read. Other commands do not open the gate: an idle cluster appends those too.
    pub(super) fn pass_gate(&self, commands: &mut [Command]) {
        if self.peers.may_open_gate {
            let writes = commands.iter_mut().filter(|command| command.kind().has_result());
            writes.for_each(|command| command.set_level(feature_level::OWN));
        } else {
            commands.iter_mut().for_each(Command::downgrade);
        }
    }
}
