//! The simulated application of a node. It does what Python code does in a real process: it applies entries in order,
//! reports its applied index, and ends its calls. Its event loop can lag behind or be blocked.

use std::sync::Arc;

use super::clock::MS;
use super::event::{ChangeEnded, Ended, MachineEvent};
use super::machine::{Application, Kept, Process, ToApplication};
use super::network::{MachineId, Place};
use super::objects::{self, decode, ObjectAction, Operation};
use super::operator::FIRST as CHANGES;
use super::state::ApplicationState;
use super::trace::{hash_of, mixed};
use super::world::{ScheduledEvent, World};
use crate::engine::{Applied, CallEnd, Failure, GroupId, Marker, Token, BOOTSTRAP, FIRST_GROUP};
use crate::port::{self, Completion, Request};
use crate::storage::snapshot::{Form, Head, SnapshotFile, SnapshotName, SnapshotStore};
use crate::storage::StorageError;

/// How many completions (messages from its node) the application handles in one turn of its event loop.
const TURN: usize = 64;

/// One in `REMEMBERED_EVERY` applied commands is remembered, and the newest `REMEMBERED_MAX` of these are kept: the
/// fault `Forgery::OldCommand` sends one of them again.
const REMEMBERED_EVERY: u64 = 8;
const REMEMBERED_MAX: usize = 500;

/// The token (the id of a pending call) of every read of `commits()`. Clients' calls have other tokens.
const READER: Token = 0;

impl World {
    pub(super) fn take_turn(&mut self, place: Place) {
        let is_awaited = self.with(place, |world, process| {
            if !process.application.is_due {
                return false;
            }
            let before = process.application.unapplied_bytes;
            for _ in 0..TURN {
                if process.application.is_poisoned {
                    break;
                }
                let Some(delivered) = process.application.completions.pop_front() else { break };
                world.take_delivered(place.machine, process, delivered);
            }
            process.application.is_due = !process.application.completions.is_empty();
            if process.application.is_due {
                let at = world.now + world.rng.u64(MS / 100..MS / 5);
                world.schedule(at, ScheduledEvent::Turn(place));
            }
            // As in a real process, the application wakes its node at once if it has room for more entries again, or if
            // the node waits for its applied index.
            let left = process.application.unapplied_bytes;
            world.plan.tuning.has_room_again(before, left) || process.node.is_closing() || process.awaits_application()
        });
        self.stop_poisoned(place.machine);
        if is_awaited == Some(true) {
            self.wake_soon(place.machine);
        }
    }

    /// When the node has ended, the application handles everything that the node has sent to it.
    pub(super) fn drain(&mut self, machine: MachineId, process: &mut Process) {
        while let Some(delivered) = process.application.completions.pop_front() {
            if process.application.is_poisoned {
                break;
            }
            self.take_delivered(machine, process, delivered);
        }
    }

    fn take_delivered(&mut self, machine: MachineId, process: &mut Process, delivered: ToApplication) {
        match delivered {
            ToApplication::Completion(FIRST_GROUP, completion) => self.take_completion(machine, process, completion),
            ToApplication::Completion(group, completion) => self.take_of_group(machine, process, group, completion),
            ToApplication::Capture(group, marker) => self.capture(machine, process, group, marker),
        }
    }

    fn take_completion(&mut self, machine: MachineId, process: &mut Process, completion: Completion) {
        match completion {
            completion if self.end_table_call(&completion) => {}
            Completion::GroupAdded { group, is_here: true, .. } if process.groups.applications.contains_key(&group) => {
            }
            Completion::GroupAdded { group, name, is_here: true, .. } => self.use_group(machine, process, group, name),
            Completion::GroupAdded { group, .. } => self.leave_group(process, group),
            Completion::GroupRemoved { group } => self.leave_group(process, group),
            Completion::Apply { entries, through, bytes } => {
                let taken = self.apply_to_guest(machine, &entries);
                for applied in &entries[..taken] {
                    self.apply(machine, process, applied);
                }
                if taken < entries.len() {
                    process.application.is_poisoned = true;
                    return;
                }
                process.application.unapplied_bytes -= bytes;
                process.application.applied = through;
                self.report(machine, &MachineEvent::Reached { through });
                let digest = process.application.state.digest;
                self.report(machine, &MachineEvent::ApplicationDigest { applied: through, digest });
                if let Some(last) = entries.last() {
                    self.keep(machine, process, (last.index, last.term));
                }
                self.resolve_barriers(process);
            }
            Completion::Query { token, payload, .. } => {
                let key = payload.as_slice().try_into().map(u64::from_le_bytes).expect("a client asks for a key");
                let answer = process.application.act(Operation { key, action: ObjectAction::Read });
                let (index, answer) = (process.application.applied, Some(word_of(answer)));
                process.queues.inbox.requests.push(Request::ApplicationAnswers(vec![port::ApplicationAnswer {
                    token,
                    index,
                    answer,
                }]));
            }
            Completion::Restore { file } => self.restore(machine, process, file),
            Completion::Ended(token, CallEnd::Barrier(index)) => {
                process.application.barriers.push((index, token));
                self.resolve_barriers(process);
            }
            Completion::Ended(token, CallEnd::Failed(ref failure)) if token >= CHANGES => {
                self.end_change(token, &change_ended(failure));
            }
            Completion::Ended(token, CallEnd::Answered { answer, .. }) => {
                self.lock_answered(machine, process, token, &answer)
            }
            Completion::Ended(token, CallEnd::Failed(ref failure))
                if self.lock_failed(machine, process, token, failure) => {}
            Completion::Ended(token, CallEnd::Changed { .. }) if process.node.ended().is_some() => {
                self.end_change(token, &ChangeEnded::Out);
            }
            Completion::Ended(token, CallEnd::Changed { index, ids }) => {
                self.end_change(token, &ChangeEnded::Done { index, ids })
            }
            Completion::Ended(token, CallEnd::Failed(_)) if self.end_transfer(token, false) => {}
            Completion::Ended(token, CallEnd::Transferred(_)) => {
                self.figures.transferred += 1;
                self.end_transfer(token, false);
            }
            Completion::Ended(token, CallEnd::Failed(failure)) => self.end_call(token, ended(&failure)),
            Completion::Range { token: READER, result: Ok((entries, through)) } => {
                let after = process.application.read_through;
                self.report(machine, &MachineEvent::Commits { after, through, entries: &entries });
                process.application.read_through = through;
                process.application.reads = false;
            }
            Completion::Range { token: READER, result: Err(begin) } => {
                // These entries are compacted: the reader continues where the log begins.
                self.figures.compacted += 1;
                process.application.read_through = begin;
                process.application.reads = false;
            }
            Completion::Range { .. }
            | Completion::Listening { .. }
            | Completion::Capture(_)
            | Completion::Ended(_, CallEnd::Snapshot(_))
            | Completion::Leadership(_)
            | Completion::Locks { .. }
            | Completion::Groups { .. }
            | Completion::Stopped { .. } => {}
        }
    }

    fn apply(&mut self, machine: MachineId, process: &mut Process, applied: &Applied) {
        self.figures.applied += 1;
        let application = &mut process.application;
        let payload = applied.command.payload();
        let decoded = decode(payload);
        let answer = decoded.and_then(|(_, operation)| application.act(operation));
        let outcome = mixed(hash_of(payload), answer.map_or(0, |answer| answer + 1));
        let state = &mut application.state;
        state.digest = mixed(state.digest, mixed(outcome, applied.index));
        state.digest = mixed(state.digest, applied.command.header().timestamp_ns);
        self.report(machine, &MachineEvent::Applied { applied });
        if applied.index % REMEMBERED_EVERY == 0 {
            self.applied.push_back((applied.command.header().origin, applied.index, applied.command.clone()));
            if self.applied.len() > REMEMBERED_MAX {
                self.applied.pop_front();
            }
        }
        if let Some(client) = applied.command.client_header() {
            // The client may ask this node for the result, even if another node proposed the command.
            process.queues.results.keep(client, applied.index, word_of(answer));
            let answer =
                applied.token.map(|token| port::ApplicationAnswer { token, index: applied.index, answer: None });
            process.queues.inbox.requests.extend(answer.map(|answer| Request::ApplicationAnswers(vec![answer])));
        } else if let Some(token) = applied.token {
            self.end_call(token, Ended::Answered { index: Some(applied.index), answer });
        }
    }

    /// A durable state machine saves what it has applied at once, with the index and term of the last entry (rule D2).
    fn keep(&mut self, machine: MachineId, process: &mut Process, through: (u64, u64)) {
        let Application { state, used, .. } = &mut process.application;
        let used = used.drain(..);
        if !self.plan.keeps_state {
            return;
        }
        match &mut self.machines[machine].storage.kept {
            Some(kept) => {
                kept.state.follow(state, used);
                kept.through = through;
            }
            nothing => *nothing = Some(Kept { state: state.clone(), through }),
        }
    }

    /// The application takes a snapshot of its state. The file is written while the application continues.
    fn capture(&mut self, machine: MachineId, process: &mut Process, group: GroupId, marker: Marker) {
        let Marker { index, term, meta } = marker;
        let Some(results) = process.results_of(group) else { return }; // it was removed
        let (applied, state) = match process.groups.applications.get(&group) {
            Some(application) => (application.final_state().0, application.to_bytes()),
            None => (process.application.applied, process.application.state.to_bytes()),
        };
        assert_eq!(applied, index, "a snapshot was asked for elsewhere than where it belongs");
        let meta = [meta.encode(), results.stored()].concat();
        let head = Head { group, index, term, form: Form::Bytes, meta };
        let takes = [MS, 20 * MS, 2000 * MS][self.rng.usize(0..3)];
        let at = self.now + self.rng.u64(0..takes);
        self.trace.note(self.now, &[17, machine as u64, index], || {
            format!("node {}: takes a snapshot at {index}", process.id)
        });
        self.schedule(at, ScheduledEvent::Captured(process.place, Box::new((head, state))));
    }

    /// Writes a snapshot's file, or simulates a full disk, and reports the outcome to the node.
    pub(super) fn captured(&mut self, place: Place, captured: &(Head, Vec<u8>)) {
        let (head, state) = captured;
        let fails = self.goes_wrong(20);
        let written = self.with(place, |world, process| {
            let outcome = match fails {
                true => Err("there was no room for it".into()),
                false => write_snapshot(world.machines[place.machine].storage.snapshots.as_ref(), head, state),
            };
            world.figures.snapshots += u64::from(outcome.is_ok());
            process.queues.captured.push((head.group, head.index, outcome));
        });
        if written.is_some() {
            self.wake_soon(place.machine);
        }
    }

    /// Replaces the application's state by that in a snapshot.
    fn restore(&mut self, machine: MachineId, process: &mut Process, file: Arc<dyn SnapshotFile>) {
        let SnapshotName { index, term, .. } = *file.name();
        process.queues.results.restore(&file.head().meta);
        let bytes = file.chunks().collect::<Result<Vec<_>, _>>().expect("the file is whole").concat();
        process.application.state = ApplicationState::from_bytes(&bytes).expect("an application wrote it");
        process.application.applied = index;
        self.figures.restored += 1;
        let digest = process.application.state.digest;
        self.trace.note(self.now, &[18, machine as u64, index, digest], || {
            format!("node {}: its application goes on from the snapshot at {index}", process.id)
        });
        self.report(machine, &MachineEvent::Restored { index });
        self.report(machine, &MachineEvent::ApplicationDigest { applied: index, digest });
        self.machines[machine].storage.kept = None;
        self.keep(machine, process, (index, term));
        self.resolve_barriers(process);
    }

    fn resolve_barriers(&mut self, process: &mut Process) {
        let application = &mut process.application;
        let waiting = std::mem::take(&mut application.barriers);
        for (index, token) in waiting {
            if index > application.applied {
                application.barriers.push((index, token));
            } else if let Some(key) = self.callers.workload.key_of(token) {
                let answer = application.act(Operation { key, action: ObjectAction::Read });
                self.end_call(token, Ended::Answered { index: None, answer });
            }
        }
    }

    /// The application continues to read `commits()`, or starts again from an earlier index.
    pub(super) fn read_commits(&mut self, place: Place) {
        let pause = self.rng.u64(100 * MS..1000 * MS);
        let max_bytes = [1, 300, 1 << 20][self.rng.usize(0..3)];
        let again = self.rng.u32(0..8) == 0;
        let begin = if again { self.rng.f64() } else { 1.0 };
        let asked = self.with(place, |_, process| {
            let application = &mut process.application;
            if !std::mem::replace(&mut application.reads, true) {
                application.read_through = (application.read_through as f64 * begin) as u64;
                let after = application.read_through.max(BOOTSTRAP.0);
                application.read_through = after;
                process.queues.inbox.requests.push(Request::ReadApplied { token: READER, after, max_bytes });
            }
        });
        if asked.is_some() {
            self.wake_soon(place.machine);
            self.schedule(self.now + pause, ScheduledEvent::Read(place));
        }
    }
}

fn write_snapshot(store: &dyn SnapshotStore, head: &Head, state: &[u8]) -> Result<SnapshotName, String> {
    let written = || {
        let mut writer = store.create(head)?;
        writer.write_chunk(state)?;
        writer.finish()
    };
    written().map(|file| *file.name()).map_err(|error: StorageError| error.to_string())
}

fn change_ended(failure: &Failure) -> ChangeEnded {
    match ended(failure) {
        Ended::NotCommitted => ChangeEnded::Refused,
        Ended::AppliedWithoutResult { index } => ChangeEnded::WithoutResult { index },
        Ended::Answered { .. } | Ended::Unknown | Ended::Lost => ChangeEnded::Unknown,
    }
}

pub(super) fn ended(failure: &Failure) -> Ended {
    match failure {
        Failure::TimedOutUnsent { .. } | Failure::Refused { .. } | Failure::ClosedUnsent => Ended::NotCommitted,
        Failure::TooLong { .. } | Failure::Snapshot { .. } | Failure::Transfer { .. } => Ended::NotCommitted,
        Failure::TimedOut | Failure::ChangeTimedOut { .. } | Failure::Unknown { .. } | Failure::Closed => {
            Ended::Unknown
        }
        Failure::AppliedWithoutResult { index } => Ended::AppliedWithoutResult { index: *index },
    }
}

/// Encodes an answer for clients.
fn word_of(answer: objects::Answer) -> Vec<u8> {
    answer.map_or(0, |answer| answer + 1).to_le_bytes().to_vec()
}

/// Decodes what [`word_of`] encoded.
pub(super) fn answer_of(word: &[u8]) -> objects::Answer {
    word.try_into().map(u64::from_le_bytes).expect("an application wrote a word").checked_sub(1)
}
