//! Follows the version of the user's state machine, and calls its `upgrade` at an upgrade (rules E19, E20).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use pyo3::prelude::*;

use super::{describe, ApplyFailed, ApplyOutcome, Machine};
use crate::bridge::entry::Entry;
use crate::engine::replay::Stop;
use crate::engine::versions::{self, OlderBuild, Version, VersionHistory};
use crate::port::{AppliedCommand, ReplayRequest};

/// The versions of one state machine.
pub struct Versions {
    /// The newest one that this build knows.
    pub known: Version,
    /// That of the state as it is now.
    current: AtomicU64,
    /// During a replay, this includes upgrades that the state has yet to reach.
    history: Mutex<VersionHistory>,
    /// `Replica.upgrade`, which gets the entry of an upgrade.
    pub(super) upgrade: Option<Py<PyAny>>,
}

impl Versions {
    pub(super) fn new(known: Version, upgrade: Option<Py<PyAny>>) -> Self {
        Self { known, current: AtomicU64::new(versions::FIRST), history: Mutex::default(), upgrade }
    }

    /// The version of the state as it is now.
    #[inline]
    pub fn current(&self) -> Version {
        self.current.load(Relaxed)
    }

    /// The state has this `version` from now on, because the node has started or has restored a snapshot.
    pub fn continue_with(&self, history: &VersionHistory, version: Version) {
        self.history.lock().adopt(history);
        self.current.store(version, Relaxed);
    }

    /// See [`VersionHistory::has_failed`].
    pub fn has_failed(&self) -> bool {
        self.history.lock().has_failed()
    }

    /// See [`VersionHistory::encode_for_snapshot`].
    pub fn encode_for_snapshot(&self, index: u64) -> Vec<u8> {
        self.history.lock().encode_for_snapshot(index)
    }

    /// The request to store the outcome of the upgrade at `index`.
    pub fn report(&self, index: u64, has_failed: bool) -> ReplayRequest {
        ReplayRequest::Upgrade { index, versions: self.history.lock().clone(), has_failed }
    }

    /// The request to store the outcomes of the upgrades in a snapshot's tail, if the log has had an upgrade.
    pub fn report_after_tail(&self) -> Option<ReplayRequest> {
        let index = self.history.lock().decided_through();
        (index > 0).then(|| self.report(index, false))
    }
}

/// What became of an upgrade.
pub struct Decided<'py> {
    /// The outcome for the call that has proposed it.
    pub outcome: ApplyOutcome<'py>,
    /// Whether `upgrade` has raised for it, now or in an earlier run.
    pub has_failed: bool,
}

impl Machine {
    /// Fails if this build is too old for a log with this `history`.
    pub fn check_version(&self, history: &VersionHistory) -> Result<(), ApplyFailed> {
        OlderBuild::check(self.versions.known, history.newest()).map_err(|older| ApplyFailed {
            message: older.to_string(),
            cause: None,
            stop: None,
        })
    }

    /// Applies an upgrade. It has no effect unless it asks for the next version: several nodes may propose the same one.
    pub fn upgrade<'py>(&self, py: Python<'py>, applied: &AppliedCommand) -> Result<Decided<'py>, ApplyFailed> {
        let (index, next) = (applied.index, self.versions.current() + 1);
        let is_next = versions::asked_by(&applied.command) == Some(next);
        let has_succeeded_before = self.versions.history.lock().has_succeeded_at(index);
        // An upgrade that has failed is not tried again in a replay: the code may have been mended or rolled back since.
        let is_tried = is_next && has_succeeded_before != Some(false);
        let outcome = if is_tried { self.upgrade(py, applied, next)? } else { Ok(()) };
        if let (Err(error), Some(true)) = (&outcome, has_succeeded_before) {
            return Err(self.not_repeated_error(py, index, next, error.clone_ref(py)));
        }
        let has_succeeded = is_tried && outcome.is_ok();
        self.versions.history.lock().decide(index, has_succeeded);
        if has_succeeded {
            self.versions.current.store(next, Relaxed);
        } else if is_next {
            self.versions.history.lock().note_failure(index);
            self.replay.on_raised(py, index)?;
        }
        Ok(Decided { outcome: outcome.map(|()| py.None().into_bound(py)), has_failed: is_next && !has_succeeded })
    }

    /// Calls `upgrade`. Its exceptions count as those of `apply` do.
    fn upgrade(&self, py: Python<'_>, applied: &AppliedCommand, version: Version) -> Result<PyResult<()>, ApplyFailed> {
        let upgrade = self.versions.upgrade.as_ref().filter(|_| version <= self.versions.known);
        let upgrade = upgrade.ok_or_else(|| self.unknown_version_error(applied.index, version))?;
        let entry = Entry::from_applied(py, applied, version);
        let entry = entry.map_err(|error| self.not_converted_error(applied.index, error))?;
        match upgrade.bind(py).call1((entry,)) {
            Ok(_) => Ok(Ok(())),
            Err(error) if self.is_result(py, applied, &error) => Ok(Err(error)),
            Err(error) => Err(self.not_applied_error(py, "upgrade", std::slice::from_ref(applied), error)),
        }
    }

    fn unknown_version_error(&self, index: u64, version: Version) -> ApplyFailed {
        let ((stopped, _), known) = (self.stop_phrases(), self.versions.known);
        let reason =
            format!("the state machine is upgraded to version {version}, and this build knows only version {known}");
        let message = format!(
            "at entry {index} {reason}, so {stopped}: start a build whose class has version={version}. If `upgrade` \
             has raised on the other nodes, and the version has stayed, take the state of one of them instead: \
             `aioraft replay DATA_DIR --from NODE`"
        );
        ApplyFailed {
            message,
            cause: None,
            stop: Some(Box::new(Stop { index, is_check: false, reason, batch_end: 0 })),
        }
    }

    fn not_repeated_error(&self, py: Python<'_>, index: u64, version: Version, error: PyErr) -> ApplyFailed {
        let (stopped, _) = self.stop_phrases();
        let message = format!(
            "upgrade({version}) raised {} in the replay of entry {index}, at which it has succeeded before, so \
             {stopped}. Its code was changed since, or a durable state has not stored the entry's position with it. \
             Mend the code, or take a peer's state: `aioraft replay DATA_DIR --from NODE`",
            describe(py, &error)
        );
        let reason = format!("upgrade({version}) raised in a replay");
        ApplyFailed {
            message,
            cause: Some(error),
            stop: Some(Box::new(Stop { index, is_check: false, reason, batch_end: 0 })),
        }
    }
}
