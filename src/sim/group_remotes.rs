//! How a *remote*, a simulated client without a replica, uses a Raft group other than the first group (the one that
//! every cluster has). The rest of a remote's code is in `remotes`.

use super::clock::MS;
use super::event::MachineEvent;
use super::network::{MachineId, FIRST_REMOTE};
use super::remotes::RemoteCallKind;
use super::world::World;
use crate::engine::GroupId;

impl World {
    /// Chooses the machine among `hosts` to which this client connects next. If the client has no group yet, this also
    /// chooses its group.
    pub(super) fn choose_group_host(&mut self, remote: usize, hosts: &[MachineId]) -> Option<MachineId> {
        let known = self.callers.remotes.all[remote].group;
        let groups_of = |machine: &MachineId| {
            let process = self.machines[*machine].process.as_ref();
            let groups = process.into_iter().flat_map(|process| process.groups.applications.keys());
            groups.map(|group| (*machine, *group)).collect::<Vec<_>>()
        };
        let is_wanted = |(_, group): &(MachineId, GroupId)| known.is_none_or(|known| known == *group);
        let found = hosts.iter().flat_map(groups_of).filter(is_wanted).collect::<Vec<_>>();
        let rng = &mut self.callers.remotes.rng;
        // The client may choose any machine. Its node may then answer that it has no replica, or that the group was
        // removed.
        if known.is_some() && (found.is_empty() || rng.u32(0..5) == 0) {
            return rng.choice(hosts).copied();
        }
        let (machine, group) = *rng.choice(&found)?;
        self.callers.remotes.all[remote].group = Some(group);
        Some(machine)
    }

    /// The client proposes a number to its group.
    pub(super) fn call_group_remotely(&mut self, remote: usize) {
        let Some(group) = self.callers.remotes.all[remote].group else { return };
        let number = self.callers.group_clients.next_number();
        let rng = &mut self.callers.remotes.rng;
        let deadline = (rng.u32(0..3) > 0).then(|| self.now + rng.u64(200..8000) * MS);
        self.figures.remote_calls += 1;
        self.trace.note(self.now, &[36, remote as u64, number, group], || {
            format!("remote {remote}: proposes {number} to group {group}, until {deadline:?}")
        });
        self.report(FIRST_REMOTE + remote, &MachineEvent::GroupCalled { group, number });
        self.begin_remote_call(remote, RemoteCallKind::Number { number }, number.to_le_bytes().to_vec(), deadline);
    }

    /// The group of this client was removed, with its sessions.
    pub(super) fn forget_group(&mut self, remote: usize) {
        let client = &mut self.callers.remotes.all[remote];
        (client.group, client.session) = (None, 0);
        self.abandon_calls(remote, |_| true);
    }
}
