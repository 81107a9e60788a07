"""
The extension module behind the `aioraft` package. Private: use `aioraft` instead.
"""

from . import _raw as _raw
from _typeshed import SupportsGetItem
from asyncio import AbstractEventLoop, Future
from collections.abc import Awaitable, Iterable
from typing import Any, Final, SupportsFloat, SupportsIndex, final

__all__ = ["AdminClient", "CallQueue", "Capture", "Chunks", "ClaimNumbers", "Claims", "DriverHandle", "Entry", "Faults", "GroupRoutes", "Groups", "LongAnswer", "Machines", "ProposalOptions", "QueryCaller", "ReadyItems", "RecordingCallback", "RowParts", "Rows", "TailEntries", "TrackedEntries", "World", "check_backup", "cluster_of_backup", "defer_sigterm", "drop_from_subjects", "end_by_sigterm", "import_errors", "inherited_files", "inspect", "is_sigterm_deferred", "leak", "lease_check_interval", "lease_initial_margin", "lease_length", "lease_renewal_due", "listeners", "machine_traces", "notice_fork", "open_backup", "order_replay", "plan_shards", "read_backup", "read_kernel_file", "recorded", "recover", "restore", "weigh_json", "weigh_msgpack", "_raw"]

@final
class AdminClient:
    """
    Sends an operator's requests to the node at `address` ("host:port"), in the cluster with the name `cluster`. Each
    request has its own connection. `tls` is an `aioraft.TLS`, for nodes with TLS. `endpoint` chooses one of the IP
    addresses of that host, as "ip:port". Private: the command `aioraft` uses this.

    Its methods but `join` and `identify` release the GIL and block for little more than `timeout` seconds. They raise
    `aioraft._binding._wire._admin.AdminError`, or the exception of a signal handler: Ctrl-C ends a call promptly, but
    the node completes a request that it has begun. May be used from any thread.
    """
    def __new__(cls, /, address: "str", *, cluster: "str", tls: Any | None = None, endpoint: "str | None" = None) -> AdminClient: ...
    def backup(self, /, file: "str", stale: "bool", groups: "bool", timeout: "float", group: "tuple[str, str] | None" = None) -> tuple[int, int, int, int, list[tuple[str, str]]]:
        """
        Write a backup to `file`. It contains everything that was committed before this call or, with `stale`, only what
        nodes have applied. Without `groups`, it contains only the cluster's own state and that of `group`. Once the
        backup is complete and durable, return its index, size, CRC-32, number of groups, and the kind and name of each
        group that it lacks. `timeout` applies separately to taking each snapshot, and to transferring each piece of it.
        """
    def backup_point_in_time(self, /, file: "str", base: "str", at: "int", is_index: "bool", timeout: "float", group: "tuple[str, str] | None" = None, has_groups: "bool" = True) -> tuple[tuple[int, int, int, int, list[tuple[str, str]]], int | None]:
        """
        Write a point-in-time backup to `file`, from the backup `base` and the members' logs. The target is `at`: a wall
        time in nanoseconds, or with `is_index` an index. With `group`, only that group is rolled forward to it, and
        without `has_groups` only the main log. Return what `backup` does, and the wall time of the backup's last entry,
        if that is known.

        If the log does not lead from `base` to that target, the `AdminError` has a `reach`.
        """
    def cancel_drain(self, /, timeout: "float") -> dict[str, Any]:
        """
        End the node's drain. Return its progress at once, as `drain` does.
        """
    def change(self, /, changes: "list[tuple[str, int, str, dict[str, str] | None]]", timeout: "float", force: "bool" = False) -> tuple[int, list[int]]:
        """
        Change the members, all of `changes` at once. Return the index of the change and the ids of the changed members,
        in order. `changes` and `force` are as for `DriverHandle.change_members`.
        """
    def clients(self, /, timeout: "float") -> tuple[list[tuple[int, int, tuple[str, int, int] | None]], bool]:
        """
        Return the cluster's clients, and whether there are more. Each client is (session id, nanoseconds since a node
        last reported it as connected, its connection to this node or None). The connection is (address, nanoseconds
        since it connected, nanoseconds since its last call).
        """
    def drain(self, /, leave: "bool", timeout: "float") -> dict[str, Any]:
        """
        Make the node hand its votes over. Return at once how far it is: "node", "finished", "failed" and "detail".
        """
    def entries(self, /, group: "int | None", after: "int", through: "int", timeout: "float") -> tuple[int, list[tuple[int, int, int, int | None, str, bool, bytes | None]]]:
        """
        Read at least one entry of a log after the index `after`, and none beyond `through`. Return the index of the last,
        and a row for each that has a time: its index, its wall time in nanoseconds, its node, the session of its client
        or None, its kind, whether it had no effect, and its payload if that is for an object or the state machine.
        """
    def find_entries(self, /, group: "int | None", since_ns: "int", timeout: "float") -> tuple[str, int, int, int | None]:
        """
        Find the entries of a log from the wall time `since_ns` on. `group` is the id of a group, or None for the cluster's
        own log. Return the address of the member to ask for them, the index after which they begin, and its last index.
        If no member's log reaches back that far, also return the time of the oldest entry.
        """
    def give_up(self, /) -> None:
        """
        End the pending calls of all threads promptly. Each raises `AdminError`.
        """
    def group_clients(self, /, timeout: "float") -> tuple[list[tuple[str, tuple[int, int, tuple[str, int, int] | None]]], bool]:
        """
        As `clients`, for the groups of which the node has a replica. Each session comes with its group, as "kind/name".
        """
    def group_locks(self, /, text: "str", timeout: "float") -> tuple[list[tuple[str, int, tuple[str, int, int, int | None, int, str]]], bool, bool]:
        """
        Return the holders of the groups' locks with `text` in their names, whether the node knows more, and whether
        other nodes have more than they have reported to it. Each is ("kind/name", the node from whose replica it was
        read, the holder as in `DriverHandle.locks`).
        """
    def groups(self, /, kind: "str", name: "str", timeout: "float") -> list[tuple[int, str, str, list[int], tuple[int | None, int, int, float, bool] | None]]:
        """
        Return all groups of this kind whose names contain `name`; empty strings match all. Each group is (id, kind,
        name, ids of the members, this node's replica or None). The replica is (id of the leader or None, bytes of its
        log, bytes of its snapshot, recent rate of applied commands per second, whether its state machine has failed on
        this node).
        """
    def identify(self, /, timeout: "float") -> Future[int]:
        """
        Ask for the identity of the node's data directory. As for `join`, that needs no operator's rights.
        """
    def join(self, /, name: "str", identity: "int", address: "str", metadata: "dict[str, str]", timeout: "float", known_version: "int" = 1) -> Future[tuple[int, dict[int, str]]]:
        """
        Ask the cluster to admit the node with this name, whose new data directory has this identity (a random number).
        The future has the node's id, and the addresses of the members by id. Repeated requests give the same id.
        `known_version` is that of its state machine.
        """
    def locks(self, /, most: "int", name: "str", timeout: "float", group: "tuple[str, str] | None" = None) -> tuple[list[tuple[str, int, int, int | None, int, str]], bool]:
        """
        Return at most `most` holders of locks as `DriverHandle.locks` does, and whether there may be more. If `name` is
        not empty, return only the holders of that lock.
        """
    def members(self, /, timeout: "float") -> dict[str, Any]:
        """
        Return the cluster's members as the node knows them, under "leader", "incarnation" and "members".
        """
    def recover_group_quorum(self, /, group: "tuple[str, str]", confirmed: "bool", timeout: "float") -> dict[str, Any]:
        """
        Recover a group's quorum without its lost replicas, or without `confirmed` only plan that. Return "node",
        "lost", "commit" and "last_index".
        """
    def release(self, /, name: "str", token: "int", with_others: "bool", timeout: "float", group: "tuple[str, str] | None" = None) -> None:
        """
        Take the lock `name` from the holder with the fencing token `token`. A client can only lose all its locks at
        once: if it has others, this fails unless `with_others` is set.
        """
    def remove_group(self, /, group: "tuple[str, str]", force: "bool", timeout: "float") -> None:
        """
        Remove a group with its state, and wait until it is gone. Without `force`, that needs the group's majority.
        """
    def repair(self, /, node: "int", source: "int", timeout: "float", group: "tuple[str, str] | None" = None) -> int:
        """
        Make the member `node` replace its state by that of `source`. Return the index of that state once it is restored,
        or 0 if `node` runs release 0.3.0, which answers earlier.
        """
    def snapshot(self, /, timeout: "float", group: "tuple[str, str] | None" = None) -> int:
        """
        Make the node take a snapshot. Return the snapshot's index once it is durable. In all methods, `group` is a
        group's kind and name; None means the cluster's own log.
        """
    def status(self, /, timeout: "float") -> dict[str, Any]:
        """
        Return the node's status under the names of `aioraft.Status`' fields, and "cluster", "address", "version" and
        "trouble".
        """
    def transfer_leader(self, /, to: "int | None", timeout: "float", group: "tuple[str, str] | None" = None) -> int:
        """
        Transfer leadership from this node to node `to`, or to the member with the most complete log. Return the new
        leader.
        """

@final
class CallQueue:
    """
    A queue from any thread to an event loop, which watches its descriptor. Used by `aioraft.sync`.

    Its methods keep the GIL, and no signal handler can run in the middle of them.
    """
    def __new__(cls, /) -> CallQueue: ...
    def fileno(self, /) -> int:
        """
        Return the descriptor, which is readable from `put` until `take`.
        """
    def put(self, /, call: Any) -> None:
        """
        Add a call.
        """
    def take(self, /) -> list[Any]:
        """
        Remove and return all calls, in the order in which they were added.
        """

@final
class Capture:
    """
    A snapshot that the application is writing. Private: see `aioraft._binding._replica._snapshots`.

    May be used from any thread of its process. If the snapshot has failed or the node has ended, writes are ignored. If
    this is dropped before `finish`, the snapshot fails.
    """
    def fail(self, /, reason: "str") -> None:
        """
        End the snapshot with an error. `reason` becomes a part of the message of `SnapshotError`.
        """
    def finish(self, /) -> None:
        """
        End the snapshot after the last chunk.
        """
    @property
    def index(self, /) -> int:
        """
        The index whose state the snapshot contains.
        """
    @property
    def is_metadata_snapshot(self, /) -> bool:
        """
        Whether the state machine must make its state durable instead of writing it.
        """
    @property
    def is_over(self, /) -> bool:
        """
        Whether the snapshot was finished or has failed, or its node has ended.
        """
    def open(self, /, *, chunked: "bool") -> None:
        """
        Begin the snapshot. With `chunked`, a restore gets the same chunks again. Otherwise the chunks are parts of a
        single value. Call this once, before the first chunk.
        """
    def set_position(self, /, index: "int", term: "int") -> None:
        """
        Set the position of the state that a metadata snapshot refers to. Call this before `open`.
        """
    def wait_space(self, /) -> None:
        """
        Block until the buffer has free space, without the GIL. Do not call this on the event loop's thread.
        """
    def write(self, /, chunk: bytes) -> bool:
        """
        Write a chunk. A large one is kept alive and not copied. Never blocks. Returns False if the buffer is full: then
        wait with `DriverHandle.wait_capture_space` or `wait_space` before the next chunk.
        """

@final
class Chunks:
    """
    An iterator over the chunks of a snapshot. It reads each chunk from the file when it is needed. Private: see
    `aioraft._binding._replica._snapshots`.
    """
    def __iter__(self, /) -> Chunks:
        """
        Return this iterator.
        """
    def __next__(self, /) -> bytes:
        """
        The next chunk. Raises `FatalError` if the file is damaged, and ValueError once `restore` has returned.
        """

@final
class ClaimNumbers:
    """
    Numbers the claims of a node, of a client's session, or of one replica of a group. Private.
    """
    def __new__(cls, /) -> ClaimNumbers: ...
    def leave_over(self, /, claim: SupportsIndex) -> None:
        """
        Record a claim that may still be in the group's table, and that this replica can no longer release.
        """
    def next_claim(self, /) -> int:
        """
        Return the number of a new claim.
        """
    def take_left_over(self, /) -> list[int]:
        """
        Take the claims that earlier replicas have left over. This replica must release them.
        """

@final
class Claims:
    """
    The cluster's locks and timers, as one node or client uses them. Private: use `aioraft.Node.lock`,
    `aioraft.Node.election` and `aioraft.Node.every`.

    A claim is a request to hold the name of a lock, an election or a timer. The caller chooses its number, which must
    be unique since the node's start, also across the replicas of a group that the node has had. The node retries a
    command until it is applied; there is no deadline. A future resolves when the state machine on this node has applied
    everything up to the answer. So the new holder of a lock sees what earlier holders have written. Cancelling stops
    the waiting, not the work. Concurrent calls can take effect in any order.

    Futures fail with `NodeClosedError` or `FatalError` when the node ends, and with `AppliedWithoutResultError` if the
    node learns only from a snapshot that the command was applied. Methods raise these errors if they are known
    immediately, and `ReentrantCallError` inside `apply`.
    """
    def __new__(cls, /, handle: DriverHandle) -> Claims: ...
    def acquire(self, /, name: "str", claim: "int", permits: "int", ttl: "float", note: "str" = ...) -> Future[int]:
        """
        Claim `name`, which may have `permits` holders. The future resolves with the fencing token, or with 0 if the
        claim has to wait. The claim expires when this node has called neither `acquire` nor `renew` for `ttl` seconds
        of cluster time. Raises ValueError if `name` is empty or longer than 1,024 bytes, or `permits` or `ttl` is 0.
        `note` says who holds the lock and why; it has at most 1,024 bytes.
        """
    def close_session(self, /, client: "int") -> Future[int]:
        """
        On a node: end the session of a client whose process has exited, and free its locks (rule L4).
        """
    def finish(self, /) -> None:
        """
        Call this once the node has ended, and all work under its locks too. Until then, or until this process exits, a
        node that starts in the same data directory lets these locks expire instead of freeing them.
        """
    def finish_tick(self, /, claim: "int", at: "int") -> Future[None]:
        """
        Mark the tick that was due at `at` as done, if it is still the last one.
        """
    def keep_session(self, /) -> None:
        """
        Keep a client's locks after it has closed, as if it were killed. Call this if work under the locks goes on.
        Without this call, closing frees them at once. On a node this does nothing: closing keeps its remaining locks
        anyway.
        """
    def release(self, /, claim: "int") -> Future[None]:
        """
        End `claim`, whether it holds the name or waits. Does nothing if it has ended.
        """
    def renew(self, /) -> Future[None]:
        """
        Renew all claims of this node. The future resolves before all others that are ready, and does not wait for the
        state machine. So locks are renewed even if many entries wait to be applied.
        """
    def skip_time(self, /, by: "int", live_nodes: "list[int]", dead_clients: "list[int]") -> Future[int]:
        """
        For `aioraft.testing`: move cluster time forward by `by` nanoseconds. The claims of `live_nodes` are renewed,
        and all sessions but `dead_clients`. The future fails with `NotCommittedError` unless this node leads.
        """
    def tick(self, /, claim: "int", at: "int", replicated: "bool", done: "bool" = False, keep: "int" = 0) -> Future[tuple[int, int, bool, int, bool]]:
        """
        Claim a tick, one run of a timer, which is due at `at` (nanoseconds). `claim` must hold the timer's name. This
        succeeds if `at` is later than the last claimed tick. If `replicated` is true, cluster time must also have
        reached `at`. The future resolves with the last claimed tick: (at, fencing token, done, cluster time in
        nanoseconds, whether this call has claimed it). It fails with `LockLostError` if the claim does not hold the
        name. With `done`, the tick is also marked as done. The cluster remembers the last tick for `keep` nanoseconds
        of cluster time after the name's last claim has ended; 0 means for ever.
        """
    def wait_granted(self, /, claim: "int") -> Future[int]:
        """
        Wait until `claim` holds its name. The future resolves with the fencing token, or fails with `LockLostError` if
        the claim has ended.
        """
    def wait_holders(self, /, name: "str", seen: "list[int] | None") -> tuple[int, Future[list[tuple[int, int]]]]:
        """
        Wait until the fencing tokens of the holders of `name`, as this node knows them, differ from `seen`. With None,
        do not wait. Return a number for `DriverHandle.cancel_wait`, and a future that resolves with (node, fencing
        token) for each holder.
        """
    def wait_lost(self, /, claim: "int") -> Future[None]:
        """
        Wait until `claim` has expired or was released. The future then fails with `LockLostError`; it never resolves.
        """

@final
class DriverHandle:
    """
    A node or a client of a cluster. Private: use `aioraft.Node`.

    It belongs to the event loop, thread and process that created it. Elsewhere its calls raise `WrongLoopError`.
    Any thread of the process may use `status`, `metrics`, `obstacle`, `leads` and `propose_for_thread`.
    A method that returns a future raises the errors that are known at the call; its future reports later ones.
    Cancelling a future stops the waiting, not the work. A `timeout` is in seconds; None waits for ever. Inside `apply`,
    calls that would wait for the node raise `ReentrantCallError`. A node that has stopped by itself raises
    `FatalError`, a closed or unstarted one `NodeClosedError`.

    `apply` runs on the loop's thread. All its calls share one copy of the context (`contextvars`) in which `start` was
    called: if `apply` sets a variable, only later calls of `apply` see it.

    `listen` is "host:port", or the file descriptor of a bound TCP socket, which the node duplicates. `config` has the
    attributes of `aioraft.Config`. With `batch` the entries go to `state_machine.apply_batch`, at most 256 in a call.
    With `objects` the state machine also gets the entries of replicated objects (`Entry.kind`). With `snapshots` the
    node takes snapshots of the state machine. `durable_applied` is the result of the state machine's method with that
    name, and `durable` says that it has that method. With `checks_replays` the node takes snapshots when it closes, and
    calls the methods of `state_machine.replay`, an `aioraft._binding._replica._checks._restart_replay_check.ReplayCheck`.
    `metadata_snapshots` says that the state machine has `make_durable`, so that the node takes metadata snapshots.
    """
    def __new__(cls, /, *, loop: AbstractEventLoop, node_id: "int", members: "dict[int, str]", cluster: "str", data_dir: "str | None", listen: "str | int", advertise: "str | None", config: Any, state_machine: Any, batch: "bool" = False, snapshots: "bool" = False, objects: "bool" = False, durable_applied: "tuple[int, int] | None" = None, faults: "Faults | None" = None, joins: "tuple[str, int | None] | None" = None, client_socket: "str | None" = None, metadata: "dict[str, str] | None" = None, own_socket: "bool" = False, durable: "bool" = False, checks_replays: "bool" = False, metadata_snapshots: "bool" = False, retention_memory_bytes: "int | None" = None, catch_up_entries: "int" = 0, machine_presence: "int" = 0, is_machine_unused: "bool" = False, seeds: "list[str] | None" = None) -> DriverHandle: ...
    def _dispatch(self, /) -> None:
        """
        Handle the driver's completions: committed entries and the results of calls. Called by the event loop.
        """
    def _echo_on_runtime(self, /, value: bytes) -> Any:
        """
        Passes `value` to Rust and back through pyo3-async-runtimes, to compare that with `propose` of the echo driver.
        """
    def _flush(self, /) -> None:
        """
        Send the batched proposals to the driver. Called by the event loop after the tasks that may add to the batch.
        """
    def _reap(self, /) -> None:
        """
        Join the driver's thread once it has ended. Called by the event loop until then.
        """
    def _resume(self, /, _ended: "object") -> None:
        """
        Have the event loop call `_dispatch` again. Called when the thread of a restore has ended.
        """
    def _use_echo(self, /) -> None:
        """
        Makes `start` run the echo driver instead of a node. It has no Raft, and is for tests and benchmarks.
        """
    def answer_wait(self, /, token: "int", answer: "bytes", index: "int | None" = None) -> None:
        """
        For nodes: send the encoded answer to a client's wait, or to a query that a thread has finished. `index` is that
        of the state from which it comes, by default the applied index.
        """
    @property
    def applied(self, /) -> int:
        """
        The last index that the state machine on this node has applied.
        """
    def begin_query(self, /, watched: "bytes | None" = None) -> None:
        """
        For nodes: a task calls the state machine's `query` next, and then `end_query`. `watched` is the query of a
        watch, whose clients stay at this node meanwhile.
        """
    def cancel_wait(self, /, number: "int") -> None:
        """
        End a `wait` or `Claims.wait_holders`, also at the host. Its future stays as it is.
        """
    def change_members(self, /, changes: "list[tuple[str, int, str, dict[str, str] | None]]", timeout: "float | None", force: "bool" = False) -> Future[tuple[int, list[int]]]:
        """
        Change the members, all of `changes` at once. Each is (action, id, address, metadata), with the action "add",
        "promote", "demote", "remove" or "update". Only "add" and "update" use the address and the metadata. With id 0,
        "add" lets the cluster choose the id. The future resolves with the index of the change and the ids of the
        changed members, or fails with `MembershipError` or `MembershipTimeoutError`. Without `force` the leader refuses
        a change after which it could not reach a majority.
        """
    def checkpoint(self, /) -> None:
        """
        Take a snapshot if a replay would apply a command, and keep the log. Does nothing if the node does not run.
        """
    def close(self, /, drain: "float") -> Future[None]:
        """
        Stop the node. A leader first transfers leadership, which takes at most half of `drain`. Pending calls get
        `drain` seconds to end, then fail with `NodeClosedError`. The future resolves when the driver's thread has
        ended, and never fails. May be called again; a shorter `drain` replaces the first. Never blocks. After `drain`
        seconds the node applies no more entries. If `apply` calls this with 0, the current entry is the last one.
        """
    @staticmethod
    def connect(*, loop: AbstractEventLoop, addresses: "list[str]", cluster: "str", session_ttl: "float", config: Any, state_machine: Any, group: "tuple[DriverHandle, int, str] | None" = None, keeps_host: "bool" = False) -> DriverHandle:
        """
        Create a client. It connects to one of the nodes at `addresses` ("host:port", or "unix:" and a path), and to
        another one when that fails. The future of `start` resolves when the cluster has opened the client's session.

        The nodes apply the client's commands. `state_machine.apply` only decodes their results: the `data` of each
        entry is a result that `aioraft._binding._wire._outcomes` has encoded. The session expires, and releases its locks, when the
        cluster has received nothing from the client for `session_ttl` seconds.

        With `group`, the client uses a group other than the main log. The tuple is (a node or client, the group's id,
        the group's name in errors). The new client runs on the thread of that node or client, and ends with it. With
        `keeps_host`, the client does not move to the leader.
        """
    def enable_failover(self, /, lineage: "int", peers: "list[str]", member: "int", question: "bytes") -> None:
        """
        For the client of a `client_socket`, and its groups: while that node cannot serve, use one of `peers` that has
        this `lineage`, knows `member`, and answers `question` with True. With a `lineage` of 0, use none any more.
        """
    def end_query(self, /) -> None:
        """
        See `begin_query`.
        """
    def first_call(self, /, digest: "bytes", duplicate: "int") -> tuple[int, bool, bytes | None] | None:
        """
        For nodes: what became of the first command with the key of this `digest`, of which the entry at index
        `duplicate` is a duplicate. Returns that command's index, whether `apply` has accepted it, and what
        `aioraft._binding._wire._idempotency_cache.keep` has made of its outcome, or None if that is not known.
        """
    @property
    def first_command_obstacle(self, /) -> str | None:
        """
        Why a command for a newly added state machine would wait now, as a sentence; otherwise None. Never waits.
        """
    @property
    def full(self, /) -> bool:
        """
        Whether the pending proposals have reached `Config.max_pending_proposals` or `max_pending_bytes`. `propose` does
        not check this.
        """
    def hand_over(self, /, leave: "bool", lend: "bool", timeout: "float") -> Future[tuple[int, list[int]]]:
        """
        Announce that this node closes, or with `leave` that it leaves permanently. The future resolves when other
        members have taken its votes, as far as they can, or fails with `MembershipError`. With `leave` it goes on after
        `timeout`, while it makes progress. With `lend`, it offers its vote until it returns.
        """
    @property
    def has_failed_upgrade(self, /) -> bool:
        """
        For nodes: whether `upgrade` has raised since the present version has taken effect, also in an earlier run.
        """
    @property
    def has_local_host(self, /) -> bool:
        """
        For clients: whether the session was last opened through a `client_socket`, and not through TCP.
        """
    def has_ready_peer_with_other_types(self, /, kind: "str", types: "int") -> bool:
        """
        Whether a connected peer has stated that it is ready with other `types` for the groups of this kind. A release
        that states nothing counts while it works. Never waits.
        """
    def has_replicas_through(self, /, index: "int") -> bool:
        """
        Return whether this node has the replicas of groups that were assigned to it through the entry at `index`, apart
        from groups that cannot send one. Never waits.
        """
    @property
    def has_unconfirmed_upgrade(self, /) -> bool:
        """
        Whether `upgrade` has changed the state, and the cluster has yet to confirm that. It must not be shown meanwhile.
        """
    def hung_peers(self, /) -> list[int]:
        """
        Return the peers whose event loop hangs. Never waits.
        """
    @property
    def is_applying(self, /) -> bool:
        """
        Whether the node still applies entries: it has not failed, and the `drain` timeout of `close` has not passed.
        """
    @property
    def is_machine_in_use(self, /) -> bool:
        """
        For nodes with a state machine: whether the cluster is known to have begun with it, or to have had a command for
        it. Never waits.
        """
    @property
    def is_refused(self, /) -> bool:
        """
        For nodes: whether a peer refuses this node as a clone, or as a removed member.
        """
    @property
    def is_replacing_voter(self, /) -> bool:
        """
        For nodes: whether this one has joined in place of a lost member, which still has the vote that this node has
        requested. Never waits.
        """
    def keep_dialling(self, /) -> None:
        """
        For clients: the application no longer waits for `start`, so a refusal by all nodes must not stop the client.
        """
    @property
    def leader_absence(self, /) -> tuple[float, bool] | None:
        """
        For how many seconds no leader has been known, and whether that is so since the start. None while one is known.
        """
    @property
    def leadership(self, /) -> tuple[int, int, int | None, int | None]:
        """
        The last known leadership: (version, term, leader, leading term). The version counts the changes. The leading
        term is None, except while this node leads and its state machine has applied everything that was committed
        before that term.
        """
    @property
    def leads(self, /) -> bool:
        """
        Whether this node leads, and has applied everything that was committed before. Any thread may ask.
        """
    @property
    def lineage(self, /) -> int:
        """
        For nodes: the number that distinguishes the cluster from others of its name; 0 until it has bootstrapped.
        """
    def locks(self, /, most: "int", name: "str | None" = None) -> Future[list[tuple[str, int, int, int | None, int, str]]]:
        """
        List the holders of locks, or of the lock `name`, as this node or a client's host knows them. The future
        resolves with at most `most` tuples, sorted by name: (name of the lock, id of the holding node or client,
        fencing token, nanoseconds since the lock was granted or None, number of waiting claims, the holder's note).
        """
    @property
    def log_bytes(self, /) -> int:
        """
        The size of the log's files at the last update of the status. Unlike `status`, this copies nothing.
        """
    @property
    def lowest_level(self, /) -> int:
        """
        The lowest level with which a member has last run; 0 if that is not known. Never waits, and copies no status.
        """
    def metrics(self, /) -> dict[str, Any]:
        """
        Return counters, latencies and queue lengths since the start, in the shape of `aioraft.Metrics`. A histogram is
        (bounds, counts, sum) in seconds, a snapshot in transfer (index, transferred bytes, total bytes). Never waits.
        """
    def note_seen(self, /, index: SupportsIndex) -> None:
        """
        For clients: no later query is answered from a state before `index`, which this process has read directly.
        """
    @property
    def obstacle(self, /) -> str | None:
        """
        For clients: why no node serves this client now, as a short text; None while one does. Never waits.
        """
    def pause_entries(self, /, slow_write: "Entry | None" = None) -> None:
        """
        For nodes: entries wait from now on (rule C10), because a thread applies `slow_write`. Without one, the database
        runs a checkpoint, or lacks file descriptors.
        """
    def pause_queries(self, /) -> None:
        """
        For nodes: the slow write is about to commit. Clients' queries wait until `resume_entries` (rule C12).
        """
    def peers_below(self, /, level: "int") -> list[int]:
        """
        The peers that are not known to run a release of this level or a higher one.
        """
    def peers_memory(self, /) -> list[dict[str, Any]]:
        """
        Return for each peer a dict with "id", "votes", "connected" and "memory": the fields of the
        `aioraft.MemoryStatus` that it has reported last, or None. Never waits.
        """
    def peers_upgrade_digests(self, /, kind: "str | None") -> list[tuple[int, int | None, list[int]]]:
        """
        For each connected peer: its id, and the digests of its `upgrade` and of each version's SQL, as for
        `peers_versions`. The first digest is None until the peer has stated its build.
        """
    def peers_versions(self, /, kind: "str | None") -> list[tuple[int, bool, int | None]]:
        """
        For each peer: its id, whether it votes, and the newest version that it knows of the node's own state machine,
        or of those of the groups of this `kind`. The version is None unless the peer is connected. Never waits.
        """
    def prepare_to_close(self, /) -> None:
        """
        Announce that `close` follows. From now on, a call fails with `NodeClosedError` if it cannot succeed because
        other nodes have closed. Does nothing if the node does not run.
        """
    def propose(self, /, data: bytes | bytearray | memoryview, timeout: "float | None", kind: "int" = 1, key: "bytes | None" = None, fence: "tuple[int, int, int] | None" = None) -> Future[Any]:
        """
        Propose a copy of `data`. The future resolves with the result of `apply` on this node.

        Raises TypeError if `data` is not bytes, and `ProposalTooLargeError`. The future fails with
        `ProposalTimeoutError` or `NotCommittedError` (not committed), `OutcomeUnknownError` (it may be applied),
        `ApplyError` or `AppliedWithoutResultError` (it is applied). `kind` becomes `Entry.kind`. Of all commands with
        the same `key`, which `aioraft._binding._wire._entries` encodes, only the first is applied; the others fail with
        `AppliedWithoutResultError`. `fence` has the owner, the number and the token of a claim: unless that holds at the
        command's entry, the future fails with `LockLostError`.
        """
    def propose_for_thread(self, /, call: "object", data: bytes | bytearray | memoryview, timeout: "float | None") -> bool:
        """
        Propose a copy of `data` for a thread that waits. Instead of resolving a future, the node calls
        `call.end(result, exception)` on the loop's thread. Any thread of the process may call this.

        Returns False while the node is `full`, and proposes nothing then.
        """
    def propose_in_task(self, data: bytes | bytearray | memoryview, timeout: "float | None", options: "ProposalOptions | None" = None, /) -> Awaitable[Any]:
        """
        Like `propose`, but cheaper. The calling task must await the returned object at once, and do nothing else with
        it. `Log.send` ends here.
        """
    def propose_many(self, /, items: Iterable[bytes | bytearray | memoryview], timeout: "float | None", options: "ProposalOptions | None" = None) -> Future[list[Any]]:
        """
        Propose each of `items`, in no particular order and not atomically. The future resolves with a list of the
        result or exception of each item, in order. If this raises, no item is proposed. All else is as for
        `propose_in_task`, but the options `key` and `unchecked` are ignored.
        """
    def propose_unless_full(self, data: bytes | bytearray | memoryview, timeout: "float | None", encode_result: "bool", /) -> Awaitable[Any] | None:
        """
        Like `propose_in_task` for the state machine, but returns None while the node is `full`, and proposes nothing
        then.
        """
    def query(self, /, question: "bytes", kind: "int", stale: "bool", timeout: "float | None") -> Future[Any]:
        """
        For clients: query the application on the host, the node that serves this client. `kind` selects its state
        machine or its replicated objects. The future resolves with the answer, decoded by the client's `apply`. It
        fails with `ReadTimeoutError`, or with `ApplyError` if that `apply` raises. Unless `stale` is set, the answer
        includes everything that was committed before this call.
        """
    def query_in_task(self, /, question: "bytes", kind: "int", stale: "bool", timeout: "float | None") -> Awaitable[Any]:
        """
        Like `query`, for a calling task that awaits the result at once: see `propose_in_task`. A cancelled query is not
        resent to another host.
        """
    def query_local(self, /, question: "bytes", stale: "bool", timeout: "float | None") -> Future[Any]:
        """
        As a `query` of the replicated objects, which waits until the host is a node behind a `client_socket`.
        """
    def read_applied(self, /, after: "int", max_bytes: "int") -> Future[tuple[list[Entry], int]]:
        """
        Read the applied entries after index `after` from the log, about `max_bytes` of them. The future resolves with
        (entries, the index up to which they are complete), or fails with `Compacted` if the log no longer has them.
        """
    def read_barrier(self, /, timeout: "float | None") -> Future[int]:
        """
        Wait until the state machine on this node has applied everything that was committed before this call. The future
        resolves with the read index, or fails with `ReadTimeoutError`.
        """
    def read_barrier_in_task(self, /, timeout: "float | None") -> Awaitable[int]:
        """
        Like `read_barrier`, for a calling task that awaits the result at once: see `propose_in_task`.
        """
    def read_index(self, /, timeout: "float | None") -> Future[int]:
        """
        For nodes: like `read_barrier`, but resolve as soon as the leader has confirmed the read index, without waiting
        for the state machine to apply it.
        """
    @property
    def rejected_through(self, /) -> int:
        """
        For nodes: the index through which the cluster has rejected all commands, before it had a state machine. Never
        waits.
        """
    def repair(self, /, source: "int", timeout: "float | None") -> Future[int]:
        """
        Replace the state by that of the member `source`. No entry is applied meanwhile. The future resolves with the
        index of that state once it is restored.
        """
    def report_durable_size(self, /, size_bytes: "int") -> None:
        """
        Report the size of the state for which a metadata snapshot is being taken (rule P6).
        """
    def resume_entries(self, /) -> None:
        """
        For nodes: end `pause_entries` and `pause_queries`.
        """
    def set_accepted(self, /) -> None:
        """
        Report that this node's application has passed all checks of its start. Only then do the members count the node.
        """
    def set_alarm(self, /, at: "float | None", *, of_schedule: "bool" = False) -> None:
        """
        Make the leader append an entry when cluster time reaches `at` seconds, even if nothing is proposed. None
        cancels this. `apply` may call it. The replicated objects have one alarm, and the state machine's scheduled
        command has another, `of_schedule`.
        """
    def set_difference(self, /, peer: "int", difference: "str | None") -> None:
        """
        Report in this node's status how the state of the node `peer` differs from its own. None: it does not differ.
        """
    def set_failed_jobs(self, /, in_common_logs: "int", in_led_groups: "int") -> None:
        """
        Report how many jobs have failed: in the logs that all nodes have, and in the other groups that this node leads.
        """
    def set_machine_status(self, /, machine: Any) -> None:
        """
        Report this node's state machines, an `aioraft.MachineStatus`, in its status.
        """
    def set_machine_used(self, /) -> None:
        """
        Report that the state machine has received a command or a state, so that no command for it waits any more.
        """
    def set_memory(self, /, memory: Any, trouble: "str | None") -> None:
        """
        Report this node's memory, an `aioraft.MemoryStatus`, in its status and to its peers. `trouble` becomes
        `Status.memory_trouble`.
        """
    def set_refused(self, /, is_refused: "bool") -> None:
        """
        Report whether this node's build is refused in any group. While it is, the members do not count the node.
        """
    def set_rejected_through(self, /, index: "int") -> None:
        """
        Report that the cluster has no state machine, and has rejected the commands for one up to this index.
        """
    def set_unswitched(self, /, logs: "int") -> None:
        """
        Report in `aioraft status` how many logs of this node wait for `aioraft switch`.

        Such a log keeps its ready-made objects in an older storage format, until an operator converts them with that
        command.
        """
    def snapshot(self, /, timeout: "float | None") -> Future[int]:
        """
        Take a snapshot, or wait for the one that is being taken. The future resolves with its index once it is durable,
        or fails with `SnapshotError` or `SnapshotTimeoutError`. Raises `SnapshotError` if the state machine does not
        support snapshots.
        """
    def start(self, /) -> Future[str]:
        """
        Start the driver, the thread that runs the node. The future resolves with the bound "host:port" once the node
        listens. It fails with `FatalError`, for example if the log cannot be opened, or `ConfigError`, for example if
        the directory belongs to another node. Raises RaftError if the node was started before. Cancelling does not stop
        the start; `close` does.
        """
    def stated_machines(self, /) -> list[tuple[int, int]]:
        """
        For each node that has connected to this run: its id, and the `MachinePresence` that it has stated last. Never
        waits.
        """
    def status(self, /) -> dict[str, Any]:
        """
        Return the fields of `aioraft.Status`, as of the last iteration of the driver's loop. Never waits. The role of a
        node is "stopped" after it has stopped by itself, and "closed" after it was closed; then it reports no leader
        and no connections.
        """
    @property
    def stopped(self, /) -> BaseException | None:
        """
        Why the node accepts no more calls: a `FatalError` if it stopped by itself, a `NodeClosedError` if it was
        closed, None before.
        """
    def store_check(self, /, digests: "object", is_in_doubt: "bool") -> None:
        """
        Store what `digests` returns, for the check of the next replay. It gets a digest of all results so far, and
        describes the present state. `is_in_doubt` comes back in `ReplayCheck.begin`. Does nothing if the node does not
        run, or its own replay is not checked yet.
        """
    def store_memo(self, /, name: "str", memo: "bytes") -> None:
        """
        Store `memo` in the log, in place of an earlier one of this name. The next run gets it in `begin` of its checks.
        It may be called inside `apply`, and while the node closes.
        """
    def time_out_query(self, /, token: "int", reason: "str") -> None:
        """
        For nodes: end a client's query with `ReadTimeoutError`.
        """
    @property
    def timestamp(self, /) -> float:
        """
        For a node whose state machine has `scheduled_command`: the `Entry.timestamp` of the last entry that it has been
        given in this run, or 0. No later entry has an earlier one.
        """
    def transfer_leader(self, /, to: "int | None", timeout: "float | None") -> Future[int]:
        """
        Transfer leadership from this node to `to`, or to the member with the most complete log. The future resolves
        with the id of the new leader, or fails with `TransferError` or `TransferTimeoutError`.
        """
    @property
    def version(self, /) -> int:
        """
        For nodes: the version of the state machine, as of `applied`.
        """
    def wait(self, /, question: "bytes", watched: "bytes | None" = None) -> tuple[int, Future[Any]]:
        """
        For clients: as a stale `query` of the replicated objects, which the host answers only once it has news. Return a
        number for `cancel_wait`, and the future. `watched` is the query that the host passes to `begin_query` for it.
        """
    def wait_applied(self, /, beyond: "int") -> Future[None]:
        """
        Wait until `applied` is greater than `beyond`, or until this node or client learns of a recovery of the cluster.
        """
    def wait_capacity(self, /) -> Future[None]:
        """
        Wait until the node is not `full`. The futures resolve in the order of the calls, a limited number at a time.
        Check `full` again afterwards.
        """
    def wait_capture_space(self, /, capture: Capture) -> Future[None]:
        """
        Wait until `capture`, a snapshot that is being written, has space for a chunk, or has ended. The future never
        fails.
        """
    def wait_entries(self, /, after: "int") -> Future[tuple[list[Entry], int] | None]:
        """
        As `wait_applied`, for a reader of the log. If this is a node that has applied exactly through `after`, the future
        resolves with what `read_applied` would then return. It resolves with None if the entries must be read from the
        log, as when they are large.
        """
    def wait_leadership(self, /, version: "int") -> Future[None]:
        """
        Wait until the version of `leadership` differs from `version`.
        """
    def watch_drain(self, /, recorded: "str | None") -> Future[tuple[int, list[int]]]:
        """
        Confirm that this drain is recorded: "closes", "leaves" or None. The future resolves when the node has another
        one. Its list is empty for none, or else says whether the node leaves.
        """

@final
class Entry:
    """
    A committed command, as every node's state machine gets it. Entries are immutable and hashable, and can be compared
    and pickled.

    Construct one to test a state machine without a cluster: `Entry(1, 1, b"...")`. Raises ValueError if `timestamp` is
    negative or not finite. `timestamp_ns`, if given, replaces `timestamp`, and is exact to the nanosecond.
    """
    __match_args__: Final[tuple[str, str, str, str]]
    """
    The positional arguments of a `case Entry(...)` pattern.
    """
    def __eq__(self, other: object, /) -> bool:
        """
        Whether the other entry is the same in every field.
        """
    def __getnewargs_ex__(self, /) -> "tuple[tuple[int, int, bytes], dict[str, int | float | None]]":
        """
        The arguments that make an equal entry, for pickle and copy.
        """
    def __hash__(self, /) -> int:
        """
        Equal entries have equal hashes.
        """
    def __new__(cls, /, index: "int", term: "int", data: "bytes", timestamp: "float" = 0.0, *, wall_time: "float | None" = None, timestamp_ns: "int | None" = None, kind: "int" = 1, version: "int" = 1) -> Entry: ...
    def __repr__(self, /) -> str:
        """
        The entry without its data, which must not appear in logs and tracebacks.
        """
    @property
    def data(self, /) -> bytes:
        """
        The proposed data.
        """
    @property
    def index(self, /) -> int:
        """
        The entry's index in the log. Indexes grow from entry to entry, with gaps: the log also contains entries of the
        cluster itself. An index is never reused: it jumps after `aioraft recover` and `aioraft restore`, and a group
        that is created again begins beyond the removed one.
        """
    @property
    def kind(self, /) -> int:
        """
        1 for a proposal of `Node.propose`, the only kind that a plain state machine gets. Replicated objects also use 4
        for their calls, and 5 for their internal messages. An entry of kind 5 without data only says that time has
        passed. The entry that `upgrade` gets has the kind 12.
        """
    @property
    def term(self, /) -> int:
        """
        The term of the leader that appended the entry.
        """
    @property
    def timestamp(self, /) -> float:
        """
        Cluster time in seconds: the same on every node, and never less than that of an earlier entry. Only the
        difference between two timestamps has a meaning.
        """
    @property
    def timestamp_ns(self, /) -> int:
        """
        Cluster time in nanoseconds; see `timestamp`.
        """
    @property
    def version(self, /) -> int:
        """
        The version of the state machine that is in effect at this entry: 1 until the first upgrade. The entry that
        `upgrade` gets has the new version.
        """
    @property
    def wall_time(self, /) -> float | None:
        """
        The leader's wall clock in seconds since the Unix epoch, or None if it is unknown. It may jump: use `timestamp`
        for decisions.
        """

@final
class Faults:
    """
    Network faults between nodes of one process, for tests. Private: use `aioraft.testing.Cluster`.

    All nodes of a cluster share one object. May be called from any thread.
    """
    def __new__(cls, /, seed: "int") -> Faults: ...
    def crash(self, /, node: "int") -> None:
        """
        End `node` promptly, as if its process were killed. Its calls fail with `FatalError`.
        """
    def cut(self, /, source: "int", target: "int", is_cut: "bool" = True) -> None:
        """
        Drop everything that node `source` sends to node `target`, or stop doing so. Connections stay open.
        """
    def delay(self, /, source: "int", target: "int", seconds: "float") -> None:
        """
        Delay what node `source` sends to node `target` by `seconds`, and keep its order.
        """
    def drop(self, /, source: "int", target: "int", share: "float") -> None:
        """
        Drop this share, between 0 and 1, of the messages from node `source` to node `target`.
        """
    def hang(self, /, node: "int", hangs: "bool") -> None:
        """
        Stop the application of `node` from applying entries and answering calls, or let it continue.
        """
    def heal(self, /) -> None:
        """
        End all network faults.
        """

@final
class GroupRoutes:
    """
    Where a node's application finds each group. Any thread may use it. Private: use `aioraft.Node.groups`.
    """
    def __new__(cls, /) -> GroupRoutes: ...
    def claims_for_replica(self, /, group: SupportsIndex) -> ClaimNumbers:
        """
        Return the numbers for the claims of this node's newest replica of a group. Call this once for each replica.
        """
    def count(self, /, kind: str) -> int:
        """
        Return how many groups of this kind there are.
        """
    def name_of(self, /, group: SupportsIndex) -> tuple[str, str] | None:
        """
        Return the kind and name of a group, if it is known.
        """
    def of_kind(self, /, kind: str) -> list[tuple[int, str, bool]]:
        """
        Return the id and name of each group of this kind, oldest first, and whether this node has a replica.
        """
    def record(self, /, group: SupportsIndex, kind: str, name: str, has_replica: bool, is_leaving: bool) -> bool | None:
        """
        Record what `Groups.follow` has reported. Return True if this node's replica must be opened, False if it must be
        closed, and otherwise None.
        """
    def remove(self, /, group: SupportsIndex) -> tuple[str, str] | None:
        """
        Forget a removed group. Return its kind and name, if it was known.
        """
    def route(self, /, kind: str, name: str) -> tuple[int, bool, bool] | None:
        """
        Return None if the group is not known. Otherwise return its id, whether its calls go to a session instead of
        this node's replica, and whether that session tries this node first.
        """

@final
class Groups:
    """
    The groups of a cluster other than the main log, for a node or a client. Private: use `aioraft.Node.groups`.

    Its futures raise the same errors as those of `Claims`, the class for locks. A command is retried until it is
    applied, and takes effect once.
    """
    def __new__(cls, /, handle: DriverHandle) -> Groups: ...
    def create(self, /, kind: "str", name: "str", replicas: "int" = 0) -> Future[int]:
        """
        Create the group of this kind and name. The future resolves with its id, even if it already exists, or with 0 if
        there are too many groups. `replicas` members get a replica; 0 means all. Raises ValueError if `kind` or `name`
        is empty or longer than 255 bytes.
        """
    def follow(self, /, follower: Any, on_rebuilt: Any) -> None:
        """
        Call `follower` for each group that exists or is created, with its id, kind and name, whether this node has a
        replica, and whether that replica is moving to another node. `follower` is called again when these change. For a
        removed group, kind and name are None. `on_rebuilt` gets the id of a group whose failed replica can be opened
        again. Call `follow` only once.
        """
    def locks(self, /, most: "int") -> Future[tuple[list[tuple[str, int, tuple[str, int, int, int | None, int, str]]], bool, bool]]:
        """
        List at most `most` holders of locks in all groups, as `AdminClient.group_locks` does. Only for nodes.
        """
    def offer(self, /, kind: "str", replicas: "int") -> None:
        """
        From now on, clients of this node can use the groups of this kind. A group that they create has a replica on
        `replicas` members; 0 means all.
        """
    def open(self, /, group: "int", name: "str", state_machine: Any, batch: "bool" = False, snapshots: "bool" = False) -> DriverHandle:
        """
        Let `state_machine` apply the entries of a group, and return the `DriverHandle` for calls to it. `name` is the
        group's name in errors. Call this once each time this node gets a replica of the group. The group's
        `DriverHandle` ends with that of the node.
        """
    def remove(self, /, kind: "str", name: "str", force: "bool" = False) -> Future[int]:
        """
        Remove the group of this kind and name with its state. Without `force`, that needs the group's majority. The
        future resolves with its id once it is gone, or with 0 if there is no such group.
        """
    def state_build(self, /, kind: "str", version: "int", upgrade_digest: "int") -> None:
        """
        State to the other members that this build knows `version` for the groups of this kind, and a digest of its
        `upgrade`. The empty kind stands for the cluster's own log.
        """
    def state_ready(self, /, kind: "str", ready_types: "int") -> None:
        """
        State to the other members that this node is ready with these types of the objects in groups of this kind.
        """
    def table(self, /, kind: "str", name: "str", order: "str", most: "int") -> Future[tuple[list[tuple[int, str, str, list[int], tuple[int | None, int, int, float, bool] | None]], int]]:
        """
        List the groups of this kind whose names contain `name`; empty strings match all. The future resolves with at
        most `most` rows, like those of `AdminClient.groups`, and the total number of matches. `order` is "name",
        "size" or "rate": the largest or busiest groups come first.
        """
    def timers(self, /, most: "int") -> Future[list[tuple[int, str, int, bool, int, str | None, int]]]:
        """
        List at most `most` timers of this node's replicas, without waking any. Each is (id of the group, name of the
        lock, `at` of the last tick, whether that is done, `keep`, the holder's note or None, cluster time now).
        """
    def wait_removed(self, /, kind: "str", name: "str") -> Future[int]:
        """
        If the group of this kind and name is being removed, wait until it is gone.
        """

@final
class LongAnswer:
    """
    An encoded answer. Sending it leaves it empty. Its methods raise MemoryError. Private.
    """
    def __len__(self, /) -> int: ...
    def __new__(cls, /, expected_bytes: SupportsIndex) -> LongAnswer: ...
    def append(self, /, data: "bytes") -> None:
        """
        Add bytes at the end.
        """
    def prepend(self, /, data: "bytes") -> None:
        """
        Add bytes at the beginning.
        """

@final
class Machines:
    """
    The machines, disks and network of this thread's simulation. Private: use `aioraft.testing.World`.

    Times are virtual nanoseconds. Each reading of the clock that times a slice of work advances it by `clock_step`.
    """
    def __new__(cls, /, seed: SupportsIndex, clock_step: SupportsIndex, record: bool) -> Machines: ...
    def add(self, /) -> tuple[int, str]:
        """
        Add a machine, and return its number and the address of its node.
        """
    def block_link(self, /, one: SupportsIndex, other: SupportsIndex, is_blocked: bool) -> None:
        """
        Block the link from one machine to the other, or end one such block.
        """
    def break_connections(self, /, one: SupportsIndex, other: SupportsIndex) -> None:
        """
        Break all connections between two machines.
        """
    def close(self, /) -> list[str]:
        """
        End the simulation. With `record`, return its events, one line each.
        """
    def delay_link(self, /, one: SupportsIndex, other: SupportsIndex, delay: SupportsIndex) -> None:
        """
        Delay each packet from the node on one machine to that on the other by up to `delay`.
        """
    def drain(self, /, address: str, leave: bool | None) -> Any:
        """
        Send one request of `aioraft drain`; with None, of `--cancel`. Return a future of whether it has finished,
        whether it has failed, and the detail.
        """
    def enter(self, /, machine: SupportsIndex, pid: SupportsIndex, now: SupportsIndex) -> tuple[int, int]:
        """
        Let this process run from `now` on. Return its machine's steady clock and wall clock.
        """
    def kill(self, /, machine: SupportsIndex, pid: SupportsIndex, loses_power: bool) -> None:
        """
        End the node and the clients of a process at once.
        """
    def pause(self, /, machine: SupportsIndex, until: SupportsIndex) -> None:
        """
        Suspend the node and the clients on a machine.
        """
    def run_until(self, /, now: SupportsIndex, until: SupportsIndex) -> tuple[int, list[int]]:
        """
        Run from `now` until `until`, or until a process has work. Return the time, and the descriptors of
        `loop.add_reader` that have become readable. Those are negative.
        """
    def shift_wall_clock(self, /, machine: SupportsIndex, by: SupportsIndex) -> None:
        """
        Set the wall clock of a machine forward or back.
        """
    def slow_disk(self, /, machine: SupportsIndex, fsync: SupportsIndex, until: SupportsIndex) -> None:
        """
        Let each fsync on a machine take this long.
        """
    def summary(self, /) -> tuple[int, int, int, int]:
        """
        Return a hash of all packets and entries so far, and the numbers of applied commands, of elected leaders, and of
        restored snapshots.
        """
    def use_loopback(self, /) -> None:
        """
        Let machine 0 run any number of nodes, at the addresses and in the directories that they are given.
        """

@final
class ProposalOptions:
    """
    How `DriverHandle.propose_in_task` and `propose_many` propose a command. It is immutable, so most proposals share
    a constant. Private.

    - `kind` becomes `Entry.kind`. It is unused with a `key`, because such a command has a kind of its own.
    - `key`: of all commands with the same key, only the first is applied, and the others fail with
      `AppliedWithoutResultError`. `aioraft._binding._wire._entries` encodes it.
    - `unchecked`: a client's host checks the command first, and may fail it with `DeclinedError`.
    - `fence`: the owner, the number and the token of a claim. Unless that claim holds its lock at the command's entry,
      the call fails with `LockLostError`.
    - `term`: a node appends the command only while it leads in this term, and otherwise the call fails with
      `LockLostError`.
    - `encode_result`: a node passes the result through `aioraft._binding._wire._outcomes.copy_result` before it applies
      another entry.
    """
    def __new__(cls, /, *, kind: "int" = 1, key: "bytes | None" = None, unchecked: "bool" = False, fence: "tuple[int, int, int] | None" = None, term: "int | None" = None, encode_result: "bool" = False) -> ProposalOptions: ...
    def fenced(self, /, fence: "tuple[int, int, int] | None", term: "int | None") -> ProposalOptions:
        """
        Return a copy with this `fence` and `term`. Where one is None, the copy keeps the present value.
        """

@final
class QueryCaller:
    """
    The client of a query or a wait. Any thread may use this, even while the event loop is blocked. Private.
    """
    def has_given_up(self, /) -> bool:
        """
        Whether the deadline has passed, or the client has cancelled the call or disconnected.
        """
    @property
    def token(self, /) -> int:
        """
        The pending call, for `DriverHandle.answer_wait`.
        """

@final
class ReadyItems:
    """
    The numbers of a queue's items, by descending priority and then ascending. Private.
    """
    def __deepcopy__(self, /, _memo: "dict[int, Any]") -> ReadyItems: ...
    def __len__(self, /) -> int: ...
    def __new__(cls, /) -> ReadyItems: ...
    def add(self, /, number: SupportsIndex, priority: SupportsIndex) -> None:
        """
        Add an item.
        """
    def discard(self, /, number: SupportsIndex, priority: SupportsIndex) -> None:
        """
        Remove an item, if it is there.
        """
    def nth(self, /, position: SupportsIndex) -> tuple[int, int] | None:
        """
        Return the number and the priority of the item at this position, or None.
        """
    def pop(self, /) -> int:
        """
        Remove the first item, and return its number. Raises IndexError if there is none.
        """

@final
class RecordingCallback:
    """
    Calls `function`. An exception is appended to the list `raised`, and then raised as usual. Private.
    """
    def __call__(self, /, *arguments: "object") -> Any: ...
    def __new__(cls, /, function: "object", raised: "list[BaseException]") -> RecordingCallback: ...

@final
class RowParts:
    """
    The rows that a table had at one moment. It may be read in any thread. Private.
    """
    def read(self, /) -> tuple[list[Any], list[bytes]] | None:
        """
        Return the next keys and their values, or None at the end.
        """

@final
class Rows:
    """
    The rows of a `Table`. With `is_list`, their keys are consecutive numbers. Private.
    """
    def __deepcopy__(self, /, _memo: "dict[int, Any]") -> Rows: ...
    def __len__(self, /) -> int: ...
    def __new__(cls, /, *, is_list: bool = False) -> Rows: ...
    def count(self, /, prefix: str) -> int:
        """
        Return how many keys begin with `prefix`.
        """
    def cut(self, /, position: SupportsIndex, *, moves_earlier: bool) -> None:
        """
        Remove a row. To close the gap, the earlier keys increase by one, or the later ones decrease.
        """
    def digest(self, /) -> tuple[int, int]:
        """
        Return the sum of the rows' checksums, and the sum of each checksum times its row's number.
        """
    def emptied(self, /) -> Rows:
        """
        Return empty rows of the same kind.
        """
    def extend(self, /, keys: "list[Any]", values: "list[bytes]") -> None:
        """
        Store a part of a snapshot.
        """
    def find(self, /, value: bytes) -> int | None:
        """
        Return the first key that has this value, or None.
        """
    def first_due(self, /, now: SupportsFloat | SupportsIndex) -> Any | None:
        """
        Return the lowest key with the earliest time, or None if that is after `now`.
        """
    def first_time(self, /) -> float | None:
        """
        Return the earliest time, or None.
        """
    def free(self, /) -> None:
        """
        Remove all rows, and free their memory before returning.
        """
    def get(self, /, key: Any) -> bytes | None:
        """
        Return the value, or None.
        """
    def has(self, /, key: Any) -> bool:
        """
        Return whether the key has a value.
        """
    def index_times(self, /) -> None:
        """
        From now on, keep the rows sorted by their values too, which are times.
        """
    def insert(self, /, position: SupportsIndex, value: bytes, *, moves_earlier: bool) -> None:
        """
        Add a row. To open a gap, the keys up to `position` decrease by one, or those from there on increase.
        """
    def last_time(self, /, until: SupportsFloat | SupportsIndex, count: SupportsIndex) -> float | None:
        """
        Return the last of the `count` earliest times that is not after `until`, or None.
        """
    def newest(self, /, count: SupportsIndex) -> list[Any]:
        """
        Return the `count` keys that were added last, the newest first.
        """
    def page(self, /, cursor: SupportsIndex, limit: SupportsIndex) -> tuple[list[Any], int]:
        """
        Return up to `limit` keys in the table's order, and the cursor for the next ones. The first cursor is 0.
        """
    def place(self, /, key: Any) -> int | None:
        """
        Return the number by which this row is sorted in the table's order, or None.
        """
    def put(self, /, key: Any, value: bytes) -> bool:
        """
        Store a value; return whether the key is new.
        """
    def remove(self, /, key: Any) -> bool:
        """
        Remove a row; return whether it was there.
        """
    def size(self, /) -> tuple[int, int]:
        """
        Return the number of rows, and the bytes of their keys and encoded values.
        """
    def snapshot(self, /) -> RowParts:
        """
        Return the present rows, which later changes do not affect.
        """
    def sorted_keys(self, /, prefix: str, after: "str | int | None", limit: SupportsIndex, end: "str | int | None" = None, reverse: "bool" = False) -> list[Any]:
        """
        Return the first `limit` keys after `after` and before `end` that begin with `prefix`, in ascending order, or with
        `reverse` in descending order. Numbers follow all text, and have the empty prefix.
        """
    def under(self, /, prefix: str) -> RowParts:
        """
        Return the rows whose keys begin with `prefix`, in the table's order. Later changes do not affect them.
        """

@final
class TailEntries:
    """
    An iterator over the entries in the tail of a backup. Private: see `read_backup`.
    """
    def __iter__(self, /) -> TailEntries:
        """
        Return this iterator.
        """
    def __next__(self, /) -> Entry:
        """
        The next entry. Raises `RaftError` if the file cannot be read.
        """

@final
class TrackedEntries:
    """
    An iterator over the entries of `apply_batch`, which reports each one to the node as progress. Private.

    With `is_exact`, the caller applies each entry before it takes the next, and calls `stop` if it leaves its loop
    early. An exception or a stall is then attributed to that entry. Outside of a node, it only iterates.
    """
    def __iter__(self, /) -> TrackedEntries: ...
    def __new__(cls, /, entries: "object", is_exact: "bool" = True) -> TrackedEntries: ...
    def __next__(self, /) -> Any: ...
    def stop(self, /) -> None:
        """
        The code that follows belongs to no single entry.
        """

@final
class World:
    """
    A simulation of a cluster, for about a minute of virtual time. Private: use `aioraft.testing.Simulation`.

    Raises ValueError unless there are 2 to 9 nodes.
    """
    def __new__(cls, /, seed: "int", nodes: "int") -> World: ...
    def run(self, /, guest: Any, record: "bool" = False) -> dict[str, Any]:
        """
        Run the simulation, and return figures about it.

        `guest` provides the commands and the state machines. `guest.command(now)` returns the next command, as bytes;
        `now` is virtual time in nanoseconds. `guest.start(now, node)` is called when a node starts, and returns its
        state machine, called `replica` below. Before the simulation applies entries, it sets `replica.now`. Like a
        node, it calls `replica.apply(entry)`, or `replica.apply_batch(entries)` if `replica.is_batch`.
        `replica.settle(value, error)` gets the result of each entry, in order. `replica.refuse(message, error)` is
        called if the node stops because it could not apply the next entry.

        Exceptions of `guest`, `settle`, `refuse` and signal handlers end the simulation and are raised here. The same
        holds if `apply` raises a BaseException that is not an Exception, such as KeyboardInterrupt. Raises RaftError
        for a fault of aioraft itself.
        """
    @property
    def seed(self, /) -> int:
        """
        The seed of all random choices.
        """
    @property
    def transcript(self, /) -> list[str]:
        """
        The events of the last `run` with `record`, one line each.
        """

def check_backup(file: "str") -> dict[str, Any]:
    """
    Make all checks of the backup `file` that `restore` makes, and write nothing. Return its "index", "former", "groups",
    "groups_without_copy" and "has_tail", as `restore` does. Private: use `aioraft restore --check`.

    Releases the GIL. Raises RaftError if the backup could not be restored.
    """

def cluster_of_backup(file: "str") -> str | None:
    """
    Return the name of the cluster in the backup `file`; None if it has none, or cannot be read. Private.
    """

def defer_sigterm(seconds: "int") -> int | None:
    """
    Let SIGTERM end this process only after `seconds`, unless the signal has a handler. Return a descriptor from which
    one byte can be read once it has arrived; None if nothing was changed. Raises OSError. Private.
    """

def drop_from_subjects(items: Rows, by_subject: Rows, dropped: Rows) -> Any:
    """
    Take the oldest of a topic's `items` out of `by_subject`, and make it the newest row of `dropped`. Return its
    position. Private.
    """

def end_by_sigterm() -> None:
    """
    End this process now, as SIGTERM does. Private.
    """

def import_errors() -> None:
    """
    Look up all exceptions that the extension module raises. Private.

    PyO3 would look each one up when it is first raised, and a fork by another thread at that moment would
    leave the child unable to raise it.
    """

def inherited_files() -> list[tuple[int, tuple[int, int]]]:
    """
    Return the descriptor, device and inode of each regular file that this process has inherited through a fork. It may
    have closed some since. Private.
    """

def inspect(data_dir: "str", group: "tuple[str, str] | None" = None) -> dict[str, Any]:
    """
    Return what a data directory contains, under the keys of `aioraft._cli._disk._data_dir.Report`. Private: use `aioraft
    inspect`. `group` selects a group (a further Raft log) by its kind and name. If the directory has that group, the
    report describes its log instead of the cluster's own log.

    Changes nothing, keeps no lock, and releases the GIL while it reads the whole directory. Raises RaftError if it is
    not a data directory or cannot be read; damage is part of the report.
    """

def is_sigterm_deferred() -> bool:
    """
    Whether `defer_sigterm` is in force in this process. Private.
    """

def leak(object: Any) -> None:
    """
    Keep an object, and all that it refers to, from being freed, even when the interpreter ends. Private.
    """

def lease_check_interval(ttl: SupportsFloat | SupportsIndex) -> float:
    """
    Return the seconds between two checks of the leases, of which the shortest has this `ttl`.
    """

def lease_initial_margin(ttl: SupportsFloat | SupportsIndex, delay: SupportsFloat | SupportsIndex, renewals: SupportsIndex) -> float:
    """
    Return how many seconds of a lease must remain when work under it begins. `delay` is the expected delay of the
    event loop, and `renewals` counts those that the claim has waited for.
    """

def lease_length(ttl: SupportsFloat | SupportsIndex) -> float:
    """
    Return for how many seconds a holder relies on a lock with this `ttl`, from before it sent a renewal.
    """

def lease_renewal_due(ttl: SupportsFloat | SupportsIndex, delay: SupportsFloat | SupportsIndex, renewed_at: SupportsFloat | SupportsIndex, sent_at: SupportsFloat | SupportsIndex) -> float:
    """
    Return when to renew. The newest applied command was sent at `renewed_at`, and the last renewal at `sent_at`. All
    are in seconds.
    """

def listeners(port: SupportsIndex) -> str:
    """
    Return the process that listens on this TCP port, such as "process 4711 (python3)", or "" if this user has no right
    to see it.
    """

def machine_traces(data_dir: "str") -> dict[str, Any] | None:
    """
    Return what a state machine has left in a data directory, or None if that has no log. Private.

    Releases the GIL. Raises the same errors as `recorded`.
    """

def notice_fork() -> None:
    """
    If this process is a fork that no handler has reported, as a worker of uWSGI is, mark the nodes and clients of its
    parent as foreign, and close their files. Private.
    """

def open_backup(file: "str", group: "tuple[str, str] | None") -> tuple[Chunks | None, bool, int, TailEntries | None]:
    """
    As `read_backup`, for a state machine. Return its state, unless the log begins without one; whether `snapshot` has
    returned that as chunks; its version; and the entries that follow it. Private: use `aioraft.replay_backup`.
    """

def order_replay(data_dir: "str", groups: "list[int | None]", *, skip: "int | None" = None, source: "int | None" = None) -> None:
    """
    Store an order for the next replay of these groups in a data directory; None is the main log. With `skip`, the node
    skips that entry. With `source`, it takes the state of that node. With neither, it accepts the result of its replay.
    Private: use `aioraft replay`.

    Releases the GIL. Raises RaftError if it cannot be done; nothing has changed then.
    """

def plan_shards(me: SupportsIndex, members: SupportsGetItem[int, SupportsIndex], holders: SupportsGetItem[int, SupportsIndex | None], own: SupportsGetItem[int, SupportsIndex]) -> tuple[list[int], list[int], bool] | None:
    """
    Return the shards that the member `me` gives up, those that it takes, and whether it needs more. None if it is not
    among the `members`.
    """

def read_backup(file: "str", group: "tuple[str, str] | None" = None) -> tuple[Chunks, TailEntries | None, int, int]:
    """
    Check every byte of a backup, and open one group in it: by default the main log. Return the chunks of the
    application's state; the entries that follow that state, if it is a point-in-time backup; the cluster time after
    those in nanoseconds; and how many other groups the cluster had. Private: use `aioraft export`.

    Releases the GIL. Raises RaftError if the backup is incomplete or damaged, and ConfigError if it lacks the group.
    """

def read_kernel_file(path: "str") -> str | None:
    """
    Return the text of a file in /proc or /sys, or None if it cannot be read. This keeps the GIL: otherwise the event
    loop would wait for a busy thread at each of the system calls. Private.
    """

def recorded(data_dir: "str") -> dict[str, Any] | None:
    """
    Return "id", "cluster", "identity" and "stage" of the node to which a data directory belongs, or None if no node has
    been started there. Private.

    Releases the GIL. Raises what the start of a node there would raise: ConfigError if it cannot be a data directory,
    FatalError if it cannot be read.
    """

def recover(data_dir: "str", *, foresee: "bool", copies: "str | None" = None) -> dict[str, Any]:
    """
    Make the node of a data directory the only member of its cluster. With `foresee`, change nothing, and return what
    this would do. A copy of the directory is kept in the directory `copies`; with None, beside the directory. The
    result has the keys of `aioraft recover --json`. Private: use `aioraft recover`.

    Releases the GIL. Raises RaftError if it cannot be done; nothing has changed then.
    """

def restore(file: "str", data_dir: "str", *, id: "int", cluster: "str", is_bare: "bool" = False) -> dict[str, Any]:
    """
    Write the state in the backup `file` into an empty directory, for the only member of a new cluster. Return what
    `aioraft restore --json` prints. If the file `is_bare`, it has only the application's state. Private: use
    `aioraft restore`.

    Releases the GIL. Raises ConfigError if the directory is not empty or cannot be written, and RaftError for anything
    else; nothing has changed then.
    """

def weigh_json(data: "bytes") -> int:
    """
    Return the weight of a JSON document. Private.
    """

def weigh_msgpack(data: "bytes") -> tuple[int, int, int]:
    """
    Weigh one value in MessagePack. Return its weight, its number of items (of pairs for a map, 0 if it is no
    container), and the weight of the heaviest item, key or value directly in it. Private.
    """
