//! Deliberate bugs that the simulator must find, to show that it would find real ones: see
//! docs/contributing/verification.md.
//!
//! Each bug is in the code where the real mistake would be made, as `mutants::on(Mutant::...)`. Without the feature
//! `mutants`, that is the constant `false`, and no bug is compiled in. docs/contributing/invariants.md explains the
//! rules, and what a *Ready* of raft-rs is.
//!
//! A *start* of a node is one run of its process, and its *boot number* counts these runs. A *claim* is a request for a
//! lock, granted or still waiting.

/// A deliberate bug. Each variant says what the code does wrong while the bug is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// A node acknowledges entries and votes before the fsync that makes them durable.
    AcknowledgeBeforeFsync,
    /// A Ready without data to write counts as durable at once, before the fsyncs of earlier Readies (rule P1).
    AnswerEmptyReadyAtOnce,
    /// The persist thread writes the tasks of a batch in reverse order (rule P1).
    PersistOutOfOrder,
    /// A Ready counts as durable as soon as the one before it is (rule P1).
    ConfirmOneTooMany,
    /// A new leader sends messages before its term and vote are durable (rule P2).
    SpeakBeforeTermIsDurable,
    /// The hard state is missing from the write of its Ready (rule P2).
    ForgetHardState,
    /// Cached entries are dropped although the Ready that wrote them is not durable yet (rule P3).
    CutCacheByIndex,
    /// A command that is in the log several times, because it was retried, is applied each time (rule S1).
    SkipSessionTable,
    /// A command is applied although its number is below the lowest one that its sender still waits for (rule S1).
    IgnoreFloor,
    /// Commands from an earlier start of their sender are applied (rule S2).
    IgnoreBoot,
    /// A node does not increase its boot number when it starts (rule S2).
    SameBootAgain,
    /// An idle leader sleeps past the time of its heartbeats.
    SleepThroughHeartbeats,
    /// A node takes a snapshot during a replay that its application has yet to check (rule E2).
    SnapshotBeforeCheck,
    /// A node takes the state of another one although its own application is further (rule E3).
    RepairGoesBack,
    /// A node that closes does not answer its pending calls.
    CloseWithoutAnswers,
    /// If a snapshot replaces the entry of a call, the call does not end at its deadline, but only when the application
    /// has caught up.
    OvertakenOutlivesDeadline,
    /// A node requests only one automatic membership change, and never another.
    ChangeOnlyOnce,
    /// A client gets its answer before the application of the node that serves it has applied the command.
    AnswerClientsEarly,
    /// A node writes its record (what it knows of itself and its peers) to disk only from time to time, even if a
    /// peer's handshake waits for that write.
    RecordOnlyWhenLate,
    /// Each retry of a command gets a new sequence number (rule S1).
    NewNumberForEachAttempt,
    /// A proposal whose deadline passes is reported as "not committed", though it may be in a log (rule S4).
    TimedOutMeansNotCommitted,
    /// After a lost connection, forwarded commands count as refused by the peer (rule S4).
    LostMeansRefused,
    /// A forwarded command that was lost is not sent again.
    NeverTryAgain,
    /// Calls do not end at their deadlines.
    IgnoreDeadlines,
    /// A node takes part in Raft before the cluster is formed (rule M1).
    UnformedTakesPart,
    /// A node considers the cluster formed as soon as it has connected to all initial members, before they have stored
    /// each other's identities (rule M1).
    FormInOneStep,
    /// A known node is admitted with another data directory (rule M1).
    AdmitWipedDisk,
    /// A node is admitted without a check of its boot number, so it may run on an old copy of its data directory (rule
    /// S2).
    AdmitOldDirectory,
    /// Claims on locks do not expire when the node that made them is silent (rule L1).
    ClaimsNeverLapse,
    /// After a node's process has exited, the leader also ends the claims of the node's later starts (rule L3).
    ReleaseForAnyStart,
    /// Each node that requests a lock gets it at once, although another node holds it.
    HoldTogether,
    /// Claims on locks are lost when a snapshot is restored (rule C2).
    SnapshotWithoutClaims,
    /// Entries are applied when they are appended, not when they are committed.
    ApplyBeforeCommit,
    /// A read barrier uses this node's own commit index, without a ReadIndex round (rule C6).
    BarrierWithoutReadIndex,
    /// A read barrier joins a ReadIndex round that began before the call (rule C6).
    JoinRoundInFlight,
    /// All ReadIndex rounds have the same context, so raft-rs merges them (rule C6).
    ReuseContext,
    /// A duplicated read request begins a round with the context of the original, whose answers confirm it (rule C6).
    TrustDuplicatedReads,
    /// A read barrier does not wait until the application has applied its index (rule C6).
    BarrierIgnoresCursor,
    /// A follower's read is answered before the leader has committed an entry of its term (rule C6).
    ReadBeforeOwnTerm,
    /// A leader and a follower confirm a read although they are a majority of only the new voters of a joint
    /// configuration (rule C6).
    ReadIgnoresOutgoingVoters,
    /// A leader and a learner confirm a read, as if they were two of three voters (rule C6).
    ReadCountsLearner,
    /// A new leader ignores the timestamps of entries that it has not applied yet: cluster time can go back.
    TimestampFromApplied,
    /// A new leader continues from the last timestamp in its log, however old that is: deadlines are late (rule T1).
    TimestampFromLastEntry,
    /// A follower adds the time before a message's arrival to the leader's time in it: deadlines are early (rule T1).
    CountTimeTwice,
    /// When the application reads entries from the log again, it also gets the duplicate commands that were skipped
    /// (rule C5).
    ForgetSkipped,
    /// When entries are read from the log for the application, the calls that wait for their results are forgotten
    /// (rule C1).
    LoseWaiters,
    /// The queue of entries for the application has no size limit (rule C1).
    UnboundedFresh,
    /// Sessions remember all sequence numbers for ever (rule S1).
    UnboundedSessions,
    /// An append message whose entries leave a gap in the log is passed to raft-rs.
    AdmitGap,
    /// A heartbeat that commits entries which this node does not have is passed to raft-rs.
    AdmitLostLog,
    /// An acknowledgement of entries that the leader does not have is passed to raft-rs.
    AdmitUnknownEntries,
    /// A rejection that arrives after the acknowledgement of the same entries is passed to raft-rs.
    AdmitStaleReject,
    /// A proposal message from a peer is passed to raft-rs.
    AdmitProposals,
    /// A node campaigns while it installs a snapshot.
    CampaignDuringInstall,
    /// When an installed snapshot contains a new term, commands that an earlier leader may have lost are not sent
    /// again.
    InstallBeginsNoTerm,
    /// A snapshot is restored without its sessions.
    SnapshotWithoutSessions,
    /// A snapshot does not list the duplicate commands that were skipped and are still in the log (rule C5).
    SnapshotWithoutSkipped,
    /// A log is compacted, but does not name the snapshot that replaces the removed entries (rule D1).
    NamelessSnapshot,
    /// A log is never compacted.
    NeverCompact,
    /// The installation of a snapshot clears the node's vote (rule D1).
    LoseVoteAtInstall,
    /// The application restores a snapshot before its installation is durable (rule D1).
    RestoreTooEarly,
    /// A durable state machine gets entries again that it already contains (rule D2).
    IgnoreDurable,
    /// A follower or a backup gets a metadata snapshot, which lacks the application's state (rule D5).
    SendMetadataSnapshot,
    /// A starting application restores a metadata snapshot, if the last entries before that were not for it (rule D5).
    RestoreMetadataSnapshot,
    /// A snapshot contains the sessions at the time when it is taken, not those at its index (rule C2).
    SessionsLaterThanCapture,
    /// A read request without a context is passed to raft-rs.
    AdmitEmptyRead,
    /// A call for a leadership transfer does not end when raft-rs gives up the transfer.
    IgnoreAbortedTransfer,
    /// The id of a removed member is given to a new one, though the removed node may still run.
    ReuseId,
    /// A learner gets a vote before it has caught up (Raft thesis 4.2.1).
    PromoteStaleLearner,
    /// A node that is added as a learner gets a vote.
    CountLearnersVote,
    /// A snapshot that is taken in a joint configuration lacks the outgoing voters.
    DropJointField,
    /// Commands from removed members are applied (rule S3).
    ApplyStrangersCommands,
    /// A joint configuration is never left.
    NeverLeaveJoint,
    /// A duplicate of a membership change takes effect again.
    ReapplyChange,
    /// A member's data directory can be replaced by another one (rule M1).
    BindAnyIdentity,
    /// Entries after an installed snapshot are kept, though the log does not hold the snapshot's last entry (rule D1).
    KeepStaleSuffix,
    /// A node that joins by name removes every disconnected member, not only the one with the same name.
    DisplaceAnybody,
    /// A closing voter does not wait until another member has its vote (rule V2).
    CloseWithoutHandOver,
    /// A drain ends at its deadline, although its groups are still moving (rule V3).
    HandOverIgnoresProgress,
    /// A voter that stays away is not replaced (rule V1).
    KeepLostVoters,
    /// Voters are chosen without regard to their zones.
    IgnoreZones,
    /// Votes do not return to seeds and to higher priorities.
    VotesNeverReturn,
    /// A closing seed hands its vote over without waiting for the other members (rule V4).
    SeedsCloseAtOnce,
    /// Initial members form a cluster although a member of one has reached them (rule M5).
    BootstrapBesideCluster,
    /// Initial members form a cluster before a living one has had the time to reach them (rule M5).
    BootstrapWithoutListening,
    /// A leader stays although a voter has a higher priority.
    IgnorePriority,
    /// A disconnected member is removed before `forget_after` has passed.
    ForgetAtOnce,
    /// A leader skips time at the request of a peer (rule T1).
    SkipTimeForPeers,
    /// Skipped time counts against the leases of live holders (rule L1).
    SkipTimeWithoutRenewal,
    /// A leader's timestamps do not follow skipped time, so nothing expires until they have caught up.
    TimestampsIgnoreSkip,
    /// A recovery from a lost quorum does not increase `incarnation`, the count by which former members detect that
    /// they must stop (rule M3).
    RecoverKeepsIncarnation,
    /// A recovery drops entries that are in the log but not known to be committed.
    RecoverDropsTail,
    /// A client's command is applied once for each node that proposes it.
    ApplyDuplicates,
    /// The sessions of clients are lost when a snapshot is restored (rule C2).
    SnapshotWithoutClients,
    /// The session of a silent client never expires.
    ClientsNeverLapse,
    /// Commands of clients whose sessions have ended are applied.
    ApplyForEndedClients,
    /// A client without a host reports a command that times out as "not committed", though a previous host has received
    /// it (rule S4).
    ClientForgetsLostHost,
    /// A client reports a command that its host refuses as "not committed", though a previous host may have proposed it
    /// (rule S4).
    ClientTrustsLastRefusal,
    /// A node declines a command that fails its check, though a previous host may have proposed it (rule S4).
    DeclineRetriedCommands,
    /// A client that closes reports the commands that it has sent as "not committed" (rule S4).
    ClientCloseMeansNotCommitted,
    /// After its session has expired, a client sends its commands again in the next one (rule S1).
    ClientRetriesInNextSession,
    /// A client continues its session in a recovered cluster (rule N1).
    ClientIgnoresRecovery,
    /// A client takes every cluster of the same name for its own (rule M11).
    ClientUsesAnyCluster,
    /// All commands with the same idempotency key are applied, not only the first.
    ForgetKeys,
    /// The fence of a command is checked when it is proposed, not at its entry (rule L5).
    FenceCheckedEarly,
    /// A process that has lost its presence does not join again.
    PresenceNeverReturns,
    /// The shards that remain after an even division get no holder (rule L6).
    ShardsWithoutRemainder,
    /// A process with too many shards gives up all of them (rule L6).
    ShardsAllMove,
    /// The release of a shard does not wake the processes that wait for one.
    FreeShardsUnnoticed,
    /// The keys of commands are lost when a snapshot is restored (rule C2).
    SnapshotWithoutKeys,
    /// A connection on which nothing arrives is kept open.
    KeepSilentConnections,
    /// After a restart, a node dials its peers only at the addresses in its log, though its options have newer ones.
    DialLoggedOnly,
    /// A member without a leader does not ask its seeds again (rule M10).
    SeedsOnlyAtStart,
    /// The result of a lock command is not reported again if the command is retried through another node, or if an
    /// installed snapshot contains it.
    LoseClaimAnswers,
    /// A follower treats a broken connection to its leader as the end of the leader's process.
    ForgetLostLeader,
    /// A node sends snapshots only to receivers that it can dial, so a receiver behind NAT never gets one.
    NeverAskToDialBack,
    /// A command that the leader refuses for good is proposed again and again.
    RetryRefused,
    /// Two calls that create the same group create two.
    CreateGroupTwice,
    /// A member gets several replicas of one group, and each is counted.
    PlaceTwiceOnOneHost,
    /// A node passes the messages of all groups other than the main log to the same replica, whichever group they
    /// belong to.
    MixUpGroups,
    /// A node that starts again forgets the logs of all groups but the main log.
    GroupsForgetLogs,
    /// The leader removes a member from the cluster while other groups still count its vote.
    RemoveFromClusterFirst,
    /// A replica of an idle group, which gets no ticks (rule G3), still gets none after an event should have woken it.
    HibernateThroughEvents,
    /// A group is removed from the table without a seal in its own log (rule G6).
    RemoveWithoutSeal,
    /// A new group begins its log at the same index as a removed one did (rule G7).
    GroupsReuseIndexes,
    /// A group's id is the plain index of the entry that created it, so a recovered cluster gives the ids of lost
    /// groups to new ones (rule N1).
    RecoverReusesGroupIds,
    /// A node frees the locks of its earlier run, although work under them goes on (rule L4).
    FreeEarlierLocks,
    /// A replica of a group that has moved away and back numbers its claims from 1 again (rule N1).
    RestartClaimNumbers,
    /// A former host leaves its group although it holds locks there (rule G8).
    WithdrawUnderLocks,
    /// A replica whose application has failed never gets the state of a healthy one (rule G9).
    NeverRebuild,
    /// An operator can release a lock by force before its holder has had it for its time to live (rule L1).
    ReleaseTooEarly,
    /// A backup has what its node has applied, which may lack commands that were acknowledged before the request.
    BackupWithoutReadIndex,
    /// Followers send every overdue command again, and the leader appends the duplicates: a slow cluster gets slower.
    ResendOverdue,
    /// A node sends each command at once, however many are in flight: under overload, all miss their deadlines.
    IgnoreSendBudget,
    /// The leader of an idle group keeps sending heartbeats (rule G3).
    NeverHibernate,
    /// A group does not hibernate while one of its members is down (rule G3).
    HibernateOnlyWithAll,
    /// Each group's log is compacted only by its own thresholds, however long all of them are together (rule P5).
    NoLogBudget,
    /// The logs of all groups but the main log are never compacted.
    CompactOnlyMainLog,
    /// A leader whose disk hangs goes on leading (rule H1).
    HungLeaderStays,
    /// A leader whose application is stalled goes on leading (rule H4).
    StalledLeaderStays,
    /// A node whose application hangs gives work to a peer as soon as that one resumes (rule H4).
    YieldToFirstResumed,
    /// A leader resends its probe, with the entries, at each heartbeat response (rule P7).
    ResendProbes,
    /// The election timeout runs while votes are being written (rule H2).
    ImpatientElections,
    /// Every connected voter counts towards the failures that the cluster tolerates (rule H3).
    CountEveryConnection,
    /// A node forgets which commands it has skipped once they are compacted, although its log retains them (rule A1).
    RetainWithoutSkipped,
    /// The tail of a backup also has the commands that replicas have skipped (rule A2).
    TailWithSkipped,
    /// Two voters that cannot reach each other both count towards the failures that the cluster tolerates (rule H3).
    OverlookPartialPartitions,
    /// Members do not compare which starts of their peers they have admitted (rule M9).
    OverlookClones,
    /// A node starts although its log ends before the position that its guard has recorded as durable (rule D3).
    IgnoreGuard,
    /// A node sends a damaged snapshot again and again, instead of replacing it (rule D11).
    ResendDamagedSnapshot,
}

#[cfg(feature = "mutants")]
impl Mutant {
    /// All bugs.
    pub const ALL: [Self; 150] = [
        Self::AcknowledgeBeforeFsync,
        Self::AnswerEmptyReadyAtOnce,
        Self::PersistOutOfOrder,
        Self::ConfirmOneTooMany,
        Self::SpeakBeforeTermIsDurable,
        Self::ForgetHardState,
        Self::CutCacheByIndex,
        Self::SkipSessionTable,
        Self::IgnoreFloor,
        Self::IgnoreBoot,
        Self::SameBootAgain,
        Self::NewNumberForEachAttempt,
        Self::TimedOutMeansNotCommitted,
        Self::LostMeansRefused,
        Self::NeverTryAgain,
        Self::IgnoreDeadlines,
        Self::UnformedTakesPart,
        Self::FormInOneStep,
        Self::AdmitWipedDisk,
        Self::AdmitOldDirectory,
        Self::ClaimsNeverLapse,
        Self::ReleaseForAnyStart,
        Self::HoldTogether,
        Self::SnapshotWithoutClaims,
        Self::ApplyBeforeCommit,
        Self::BarrierWithoutReadIndex,
        Self::JoinRoundInFlight,
        Self::ReuseContext,
        Self::TrustDuplicatedReads,
        Self::BarrierIgnoresCursor,
        Self::ReadBeforeOwnTerm,
        Self::ReadIgnoresOutgoingVoters,
        Self::ReadCountsLearner,
        Self::TimestampFromApplied,
        Self::TimestampFromLastEntry,
        Self::CountTimeTwice,
        Self::ForgetSkipped,
        Self::LoseWaiters,
        Self::UnboundedFresh,
        Self::UnboundedSessions,
        Self::AdmitGap,
        Self::AdmitLostLog,
        Self::AdmitUnknownEntries,
        Self::AdmitStaleReject,
        Self::AdmitProposals,
        Self::CampaignDuringInstall,
        Self::InstallBeginsNoTerm,
        Self::SnapshotWithoutSessions,
        Self::SnapshotWithoutSkipped,
        Self::NamelessSnapshot,
        Self::NeverCompact,
        Self::LoseVoteAtInstall,
        Self::RestoreTooEarly,
        Self::IgnoreDurable,
        Self::SendMetadataSnapshot,
        Self::RestoreMetadataSnapshot,
        Self::SessionsLaterThanCapture,
        Self::AdmitEmptyRead,
        Self::IgnoreAbortedTransfer,
        Self::ReuseId,
        Self::PromoteStaleLearner,
        Self::CountLearnersVote,
        Self::DropJointField,
        Self::ApplyStrangersCommands,
        Self::NeverLeaveJoint,
        Self::ReapplyChange,
        Self::BindAnyIdentity,
        Self::KeepStaleSuffix,
        Self::DisplaceAnybody,
        Self::CloseWithoutHandOver,
        Self::HandOverIgnoresProgress,
        Self::KeepLostVoters,
        Self::IgnoreZones,
        Self::VotesNeverReturn,
        Self::SeedsCloseAtOnce,
        Self::BootstrapBesideCluster,
        Self::BootstrapWithoutListening,
        Self::IgnorePriority,
        Self::ForgetAtOnce,
        Self::SkipTimeForPeers,
        Self::SkipTimeWithoutRenewal,
        Self::TimestampsIgnoreSkip,
        Self::RecoverKeepsIncarnation,
        Self::RecoverDropsTail,
        Self::ApplyDuplicates,
        Self::SnapshotWithoutClients,
        Self::ClientsNeverLapse,
        Self::ApplyForEndedClients,
        Self::ClientForgetsLostHost,
        Self::ClientTrustsLastRefusal,
        Self::DeclineRetriedCommands,
        Self::ClientCloseMeansNotCommitted,
        Self::ClientRetriesInNextSession,
        Self::ClientIgnoresRecovery,
        Self::ClientUsesAnyCluster,
        Self::ForgetKeys,
        Self::FenceCheckedEarly,
        Self::PresenceNeverReturns,
        Self::ShardsWithoutRemainder,
        Self::ShardsAllMove,
        Self::FreeShardsUnnoticed,
        Self::SnapshotWithoutKeys,
        Self::KeepSilentConnections,
        Self::DialLoggedOnly,
        Self::SeedsOnlyAtStart,
        Self::LoseClaimAnswers,
        Self::ForgetLostLeader,
        Self::NeverAskToDialBack,
        Self::RetryRefused,
        Self::SleepThroughHeartbeats,
        Self::CloseWithoutAnswers,
        Self::OvertakenOutlivesDeadline,
        Self::ChangeOnlyOnce,
        Self::AnswerClientsEarly,
        Self::RecordOnlyWhenLate,
        Self::CreateGroupTwice,
        Self::PlaceTwiceOnOneHost,
        Self::MixUpGroups,
        Self::GroupsForgetLogs,
        Self::RemoveFromClusterFirst,
        Self::HibernateThroughEvents,
        Self::RemoveWithoutSeal,
        Self::GroupsReuseIndexes,
        Self::RecoverReusesGroupIds,
        Self::FreeEarlierLocks,
        Self::RestartClaimNumbers,
        Self::WithdrawUnderLocks,
        Self::NeverRebuild,
        Self::SnapshotBeforeCheck,
        Self::RepairGoesBack,
        Self::ReleaseTooEarly,
        Self::BackupWithoutReadIndex,
        Self::ResendOverdue,
        Self::IgnoreSendBudget,
        Self::NeverHibernate,
        Self::HibernateOnlyWithAll,
        Self::NoLogBudget,
        Self::CompactOnlyMainLog,
        Self::HungLeaderStays,
        Self::StalledLeaderStays,
        Self::YieldToFirstResumed,
        Self::ResendProbes,
        Self::ImpatientElections,
        Self::CountEveryConnection,
        Self::RetainWithoutSkipped,
        Self::TailWithSkipped,
        Self::OverlookPartialPartitions,
        Self::OverlookClones,
        Self::IgnoreGuard,
        Self::ResendDamagedSnapshot,
    ];
}

#[cfg(feature = "mutants")]
thread_local! {
    static ON: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Whether this bug is on, on the current thread.
#[cfg(feature = "mutants")]
pub fn on(mutant: Mutant) -> bool {
    ON.get() == Some(mutant)
}

/// Whether this bug is on: never, in this build.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn on(_: Mutant) -> bool {
    false
}

/// Turns a bug on, on the current thread. `None` turns it off again.
#[cfg(feature = "mutants")]
pub fn set(mutant: Option<Mutant>) {
    ON.set(mutant);
}
