# Alerts for Prometheus (`rule_files`) and the default `Config`. docs/operations/troubleshooting.md has the remedies.
# They work with scrape intervals of up to one minute, so each range is at least three minutes long.
groups:
  - name: aioraft
    rules:
      - alert: RaftHasNoLeader
        expr: max by (cluster) (aioraft_has_leader) == 0
        for: 15s
        annotations: {summary: "The cluster has no quorum, so nothing can be committed: start the nodes that `aioraft status` names."}
      - alert: RaftNodeIsCutOff
        expr: aioraft_has_leader == 0 and on (cluster) max by (cluster) (aioraft_has_leader) == 1
        for: 1m
        annotations: {summary: "This node is partitioned from the leader. If another node fails, the quorum may be lost."}
      - alert: RaftNodeIsLost
        expr: max by (cluster, peer) (aioraft_peer_connected{node!~"client.*"}) == 0
        for: 1m
        annotations: {summary: "No node is connected to this member: it is down, partitioned or hung. Restart or replace it."}
      - alert: RaftMemberDoesNotCount
        expr: max by (cluster, member, reason) (aioraft_member_impaired{reason!~"disconnected|stalled"}) == 1
        for: 5m
        annotations: {summary: "This member is connected but impaired, so it adds no fault tolerance. Do not stop another member: `aioraft status` shows why."}
      - alert: RaftMemberIsStalled
        expr: max by (cluster, member) (aioraft_member_impaired{reason="stalled"}) == 1
        for: 30s
        annotations: {summary: "This member's application is making no progress. `aioraft status` shows what it is running: docs/operations/recovery.md#a-command-hangs."}
      - alert: RaftNoNodeAnswers # a command that hangs blocks every node's event loop, and /metrics with it
        expr: >
          group by (cluster) (last_over_time(aioraft_up{node!~"client.*"}[1d]))
          unless on (cluster) aioraft_up{node!~"client.*"}
        for: 1m
        annotations: {summary: "All nodes are down, unreachable or stalled. Run `aioraft status`, which also works on stalled nodes: docs/operations/recovery.md#a-command-hangs."}
      - alert: RaftScheduleFails
        expr: max by (cluster) (aioraft_machine_schedule_failing) == 1
        for: 1m
        annotations: {summary: "Scheduled commands are late or do not run. `aioraft status` shows why, and the leader's log has the details."}
      - alert: RaftCommandsFail # not the counter: that also grows when a restarted node replays old entries
        expr: max by (cluster) (aioraft_machine_has_recent_exception) == 1
        annotations: {summary: "apply raised an undeclared exception, which `aioraft status` names. Fix the bug, or declare an expected one with raises=."}
      - alert: RaftNodeStandsStill # unless: RaftMemberIsStalled reports that node already
        expr: >
          aioraft_commit_index > aioraft_applied_index and changes(aioraft_applied_index[3m]) == 0
          unless on (cluster, node) label_replace(max without (node) (aioraft_member_impaired{reason="stalled"}), "node", "$1", "member", "(.*)")
        for: 1m
        annotations: {summary: "The node's event loop is blocked, or apply does not return: the node votes, but serves no calls."}
      - alert: RaftStateDiffers
        expr: max by (cluster) (aioraft_state_differs) == 1
        annotations: {summary: "Replicas have diverged after applying the same log. See docs/operations/recovery.md#replica-divergence."}
      - alert: RaftGroupHasNoLeader # min: a node that is partitioned misses all leaders
        expr: min by (cluster) (aioraft_groups_leaderless) > 0
        for: 1m
        annotations: {summary: "Calls to the groups that `aioraft status` names time out. Start the nodes that host their replicas."}
      - alert: RaftGroupHasFailed
        expr: max by (cluster) (aioraft_groups_failed) > 0
        annotations: {summary: "A group's state has failed. `aioraft status` names the group, and the node whose log has the cause."}
      - alert: RaftDiskFillsUp
        expr: aioraft_disk_free_bytes / aioraft_disk_bytes < 0.15
        for: 1m
        annotations: {summary: "Disk space is low, and a node stops when its disk is full. Free some space, or enlarge the volume."}
      - alert: RaftMemoryFillsUp
        expr: aioraft_memory_fill_ratio >= 0.85
        for: 1m
        annotations: {summary: "Memory usage is near the limit, at which commands that add data are rejected. Delete data, or raise the memory limit or max_state_bytes."}
      - alert: RaftHistoryIsShort # max: a member that is partitioned sees only its own retained log
        expr: max by (cluster) (aioraft_history_ratio) < 0.9
        for: 10m
        annotations: {summary: "No member's retained log covers log_retention. Take a backup now; the nodes' log output has the cause."}
      - alert: RaftCertificateExpires
        # A short-lived certificate always expires within 7 days. Only its node knows its lifetime, and warns in the last 30 %.
        expr: aioraft_certificates_expire_timestamp_seconds - time() < 7 * 86400 unless aioraft_certificates_warning == 0
        for: 5m
        annotations: {summary: "A certificate expires soon, or its renewal is unusable: `aioraft status` shows which. Replace the files: docs/operations/security.md."}
      - alert: RaftDiskIsSlow # the limit is half of Config.election_timeout, in seconds
        expr: histogram_quantile(0.99, sum by (cluster, node, le) (rate(aioraft_fsync_duration_seconds_bucket[5m]))) > 0.5
        for: 5m
        annotations: {summary: "Fsync latency exceeds half of the election timeout, which causes leader changes."}
      - alert: RaftLeaderChangesOften
        expr: increase(aioraft_leader_changes_total[1h]) > 10
        annotations: {summary: "There are more leader changes than restarts explain: check the disks, the network, and the CPU available to the nodes."}
      - alert: RaftApplicationIsBehind
        expr: >
          aioraft_queue_length{queue="unapplied"} > 10000
          unless on (cluster, node) label_replace(max without (node) (aioraft_member_impaired{reason="stalled"}), "node", "$1", "member", "(.*)")
        for: 5m
        annotations: {summary: "apply is too slow, or the event loop is blocked."}
      - alert: RaftOutcomesAreUnknown
        expr: increase(aioraft_proposals_total{outcome="unknown"}[5m]) > 0
        annotations: {summary: "Callers got OutcomeUnknownError: their commands may or may not be applied."}
      - alert: RaftSnapshotsFail
        expr: increase(aioraft_snapshots_total{event="failed"}[1h]) > 0
        annotations: {summary: "Snapshots are failing, and the log grows until one succeeds. The aioraft.snapshot logger has the traceback."}
      - alert: RaftLocksAreLost
        expr: increase(aioraft_locks_lost_total[15m]) > 0
        annotations: {summary: "Locks were lost: the event loop was blocked for longer than a lock's ttl, or there was no quorum."}
      - alert: RaftLimitIsMet
        expr: sum by (cluster, node, limit) (increase(aioraft_limit_refusals_total[15m])) > 100
        annotations: {summary: "A limit is rejecting or delaying requests. docs/reference/guarantees.md#limits explains each limit."}
      - alert: RaftBacklogGrows
        expr: >
          deriv((sum by (cluster, group_kind, object) (aioraft_jobs{state="waiting"}))[15m:]) > 0
          and max by (cluster, group_kind, object) (aioraft_oldest_job_age_seconds) > 300
        for: 5m
        annotations: {summary: "Jobs arrive faster than they are processed: start more workers, or check the workers' logs for errors."}
      - alert: RaftJobsHaveFailed
        expr: sum by (cluster, group_kind, object) (aioraft_jobs{state="failed"}) > 0
        for: 1m
        annotations: {summary: "Jobs exhausted their attempts and were dead-lettered. `aioraft failed NAME` shows why, and `aioraft failed --retry-all` retries them."}
      - alert: RaftTimerHasStopped # last_over_time: the cluster forgets a timer that no process runs
        expr: time() - last_over_time((min by (cluster, group_kind, timer) (aioraft_timer_next_tick_timestamp_seconds))[1h:]) > 300
        for: 1m
        annotations: {summary: "No process runs this timer, or its handler hangs. `aioraft objects` shows which."}
