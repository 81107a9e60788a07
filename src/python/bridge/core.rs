//! `Core`: the Python class of a node or a client.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use pyo3::exceptions::{PyBaseException, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3::PyTraverseError;

use super::calls::{Call, ProposalList, SentProposal, Waiter};
use super::capture::Capture;
use super::changes::{self, ChangeRow};
use super::clock::{instant, now_ns};
use super::cursor_waiters::CursorWaiters;
use super::entry::Entry;
use super::errors::{
    self, NodeClosedError, ProposalTooLargeError, RaftError, ReentrantCallError, SnapshotError, WrongLoopError,
};
use super::faults::Faults;
use super::fresh_entries::FreshEntries;
use super::futures::Futures;
use super::groups::{self, GroupCores};
use super::leadership::LeadershipView;
use super::lifecycle::{Phase, Refusal};
use super::listen_at::ListenAt;
use super::locks::LockRow;
use super::logging::{LogQueue, Logs, RaftDrain, Subscriber};
use super::loop_waker::{LoopWaker, LoopWakerHandle};
use super::machine::Machine;
use super::metrics;
use super::outbox::OutboxAction;
use super::owner::{self, ForeignThread, Owner};
use super::payload::Prefix;
use super::settings::{duration, Settings};
use super::start::{start, JoinOptions, NodeOptions, Start};
use super::state::{CursorResult, CursorWaiter, State};
use super::task_future::TaskFuture;
use super::{drain, payload, status};
use crate::driver::client::{self, Address, ClientDialer};
use crate::engine::command::{Command, CommandKind};
use crate::engine::policy::Departure;
use crate::engine::{epoch, versions};
use crate::exit::PythonCall;
use crate::hints::{AnyDict, AwaitableOf, Data, EventLoop, FutureOf, Items, Nothing};
use crate::ids::{GroupId, NodeId};
use crate::logging::Loggers;
use crate::port::measures::Limit;
use crate::port::{
    Activity, ApplicationAnswer, Fatal, PeerStatus, Port, Proposal, ReplayRequest, Request, Roaming, Status, Token,
    Wake, Work, UNCHECKED_TOKEN,
};

/// A node or a client of a cluster. Private: use `aioraft.Node`.
///
/// It belongs to the event loop, thread and process that created it. Elsewhere every method raises `WrongLoopError`,
/// except `status`, `metrics`, `obstacle`, `leads` and `propose_for_thread`, which any thread of the process may call.
/// A method that returns a future raises the errors that are known at the call; its future reports later ones.
/// Cancelling a future stops the waiting, not the work. A `timeout` is in seconds; None waits for ever. Inside `apply`,
/// calls that would wait for the node raise `ReentrantCallError`. A node that has stopped by itself raises
/// `FatalError`, a closed or unstarted one `NodeClosedError`.
///
/// `apply` runs on the loop's thread. All its calls share one copy of the context (`contextvars`) in which `start` was
/// called: if `apply` sets a variable, only later calls of `apply` see it.
///
/// `listen` is "host:port", or the file descriptor of a bound TCP socket, which the node duplicates. `config` has the
/// attributes of `aioraft.Config`. With `batch` the entries go to `state_machine.apply_batch`, at most 256 in a call.
/// With `objects` the state machine also gets the entries of replicated objects (`Entry.kind`). With `snapshots` the
/// node takes snapshots of the state machine. `durable_applied` is the result of the state machine's method with that
/// name, and `durable` says that it has that method. With `checks_replays` the node takes snapshots when it closes, and
/// calls the methods of `state_machine.replay`, an `aioraft._binding._replica._checks._replay.ReplayCheck`.
/// `bookmarks` says that the state machine has `make_durable`.
#[pyclass(frozen, weakref, module = "aioraft._core")]
pub struct Core {
    pub(super) owner: Owner,
    pub(super) identity: CoreIdentity,
    /// Set only for a client of a group. The first value is the node or client whose driver thread this client shares.
    /// The second is this `Core`'s number in the `groups` of that node or client.
    host: Option<(Py<Self>, u64)>,
    /// The other groups of this node.
    pub(super) groups: GroupCores,
    pub(super) settings: Arc<Settings>,
    pub(super) futures: Futures,
    pub(super) machine: Machine,
    pub(super) waker: Arc<LoopWaker>,
    pub(super) logs: Logs,
    /// The port: the queues to and from the driver's thread. Set by `start`.
    pub(super) port: OnceLock<Port>,
    /// The context in which `apply` runs: a copy of the one in which the node was started.
    pub(super) context: OnceLock<Py<PyAny>>,
    pub(super) callbacks: ActiveCallbacks,
    pub(super) state: Mutex<State>,
}

/// Identifies a `Core`: a node or a client, in the first group (the cluster's own log) or in another Raft group.
pub(super) struct CoreIdentity {
    pub node_id: u64,
    takes_snapshots: bool,
    /// A client has no state machine of its own.
    pub(super) is_client: bool,
    /// Set for a group besides the first one.
    pub group_name: Option<String>,
}

/// Which of a `Core`'s callbacks are running. Python code in them may call the `Core` again.
#[derive(Default)]
pub(super) struct ActiveCallbacks {
    pub is_draining: AtomicBool,
    is_applying: AtomicBool,
}

/// The arguments of `Core.propose_in_task`, besides the data and the timeout.
#[derive(Default)]
struct ProposalOptions<'a> {
    kind: u8,
    key: Option<&'a [u8]>,
    is_unchecked: bool,
    fence: Option<payload::Fence>,
    term: Option<u64>,
    wants_copy: bool,
}

/// What `Core.first_call` returns: the index of the call, whether it was accepted, and its kept outcome.
type FirstCallRow<'py> = (u64, bool, Option<Bound<'py, PyBytes>>);

/// Applied entries, and the index through which they are complete.
type EntriesThrough = (Vec<Entry>, u64);

/// Marks that `apply` is running, until this guard is dropped.
pub(super) struct ApplyGuard<'a> {
    is_applying: &'a AtomicBool,
    activity: &'a Activity,
}

impl Drop for ApplyGuard<'_> {
    fn drop(&mut self) {
        self.is_applying.store(false, Ordering::Relaxed);
        self.activity.finish();
    }
}

#[pymethods]
impl Core {
    #[new]
    #[pyo3(signature = (
        *, r#loop, node_id: "int", members: "dict[int, str]", cluster: "str",
        data_dir: "str | None", listen: "str | int", advertise: "str | None", config,
        state_machine, batch: "bool" = false, snapshots: "bool" = false, objects: "bool" = false,
        durable_applied: "tuple[int, int] | None" = None, faults: "Faults | None" = None,
        joins: "tuple[str, int | None] | None" = None, client_socket: "str | None" = None,
        metadata: "dict[str, str] | None" = None, own_socket: "bool" = false, durable: "bool" = false,
        checks_replays: "bool" = false, bookmarks: "bool" = false, retention_memory_bytes: "int | None" = None,
        catch_up_entries: "int" = 0
    ))]
    #[allow(clippy::too_many_arguments)] // Python passes all of them by name
    fn new(
        r#loop: EventLoop<'_, '_>,
        node_id: u64,
        members: BTreeMap<u64, String>,
        cluster: String,
        data_dir: Option<String>,
        listen: ListenAt,
        advertise: Option<String>,
        config: &Bound<'_, PyAny>,
        state_machine: &Bound<'_, PyAny>,
        batch: bool,
        snapshots: bool,
        objects: bool,
        durable_applied: Option<(u64, u64)>,
        faults: Option<PyRef<'_, Faults>>,
        joins: Option<(String, Option<u128>)>,
        client_socket: Option<String>,
        metadata: Option<BTreeMap<String, String>>,
        own_socket: bool,
        durable: bool,
        checks_replays: bool,
        bookmarks: bool,
        retention_memory_bytes: Option<u64>,
        catch_up_entries: u64,
    ) -> PyResult<Self> {
        let waker = Arc::new(LoopWaker::new()?);
        let mut settings = Settings::read(config)?;
        settings.tuning.catch_up_entries = catch_up_entries;
        let given = settings.tuning.retention.as_mut().map(|retention| &mut retention.memory_bytes);
        let limit = given.or(settings.tuning.remembered_retention_memory_bytes.as_mut());
        if let Some((limit, bytes)) = limit.zip(retention_memory_bytes) {
            *limit = bytes;
        }
        let mut core =
            Self::new_unstarted(&r#loop.0, settings.into(), node_id, state_machine, batch, snapshots, waker)?;
        let options = NodeOptions {
            id: node_id,
            members,
            cluster,
            data_dir: data_dir.map(Into::into),
            listen: listen.resolve(own_socket)?,
            client_socket: client_socket.map(Into::into),
            advertise,
            tuning: core.settings.tuning.clone(),
            tls: core.settings.tls.clone(),
            takes_snapshots: snapshots,
            has_objects: objects,
            durable_applied: durable_applied.map(|(index, term)| (epoch::plain(index), term)),
            has_durable_state: durable,
            takes_bookmarks: bookmarks,
            known_version: core.machine.versions.known,
            sql: core.machine.versions.sql.clone(),
            checks_replays,
            logger: slog::Logger::root(RaftDrain(Arc::clone(&core.logs.queue)), slog::o!()),
            dispatch: tracing::Dispatch::new(Subscriber::new(Arc::clone(&core.logs.queue))),
            metadata,
            joins: joins.map(|(name, identity)| JoinOptions { name, identity }),
            faults: faults.map(|faults| faults.0.clone()),
        };
        if let Some(dir) = options.data_dir.as_ref().filter(|_| !super::machines::is_simulated()) {
            owner::close_in_children(dir);
        }
        core.state.get_mut().lifecycle.options = Some(Start::Node(Box::new(options)));
        Ok(core)
    }

    /// Create a client. It connects to one of the nodes at `addresses` ("host:port", or "unix:" and a path), and to
    /// another one when that fails. The future of `start` resolves when the cluster has opened the client's session.
    ///
    /// The nodes apply the client's commands. `state_machine.apply` only decodes their results: the `data` of each
    /// entry is a result that `aioraft._binding._wire._outcomes` has encoded. The session expires, and releases its locks, when the
    /// cluster has received nothing from the client for `session_ttl` seconds.
    ///
    /// With `group`, the client uses a group other than the first one. The tuple is (a node or client, the group's id,
    /// the group's name in errors). The new client runs on the thread of that node or client, and ends with it.
    /// With `keeps_host`, the client does not move to the leader.
    #[staticmethod]
    #[pyo3(signature = (
        *, r#loop, addresses: "list[str]", cluster: "str", session_ttl: "float", config, state_machine,
        group: "tuple[Core, int, str] | None" = None, keeps_host: "bool" = false
    ))]
    #[allow(clippy::too_many_arguments)] // Python passes all of them by name
    fn connect(
        r#loop: EventLoop<'_, '_>,
        addresses: Vec<String>,
        cluster: String,
        session_ttl: f64,
        config: &Bound<'_, PyAny>,
        state_machine: &Bound<'_, PyAny>,
        group: Option<(Py<Self>, GroupId, String)>,
        keeps_host: bool,
    ) -> PyResult<Self> {
        let host = group.as_ref().map(|(host, ..)| (host.clone_ref(r#loop.0.py()), groups::next_number()));
        let waker = match &host {
            None => LoopWaker::new()?,
            Some((host, number)) => host.get().waker_of_group(*number),
        };
        let mut core = Self::new_unstarted(
            &r#loop.0,
            Settings::read(config)?.into(),
            0,
            state_machine,
            false,
            false,
            Arc::new(waker),
        )?;
        core.identity.is_client = true;
        if let Some((host, _)) = &host {
            core.logs.queue = Arc::clone(&host.get().logs.queue);
        }
        core.host = host;
        let session_ttl = duration(session_ttl).ok_or_else(|| {
            PyValueError::new_err(format!("session_ttl = {session_ttl}: it must be a number of seconds, not negative"))
        })?;
        let address = |address: String| match address.strip_prefix("unix:") {
            Some(path) => Address::Unix(path.into()),
            None => Address::Tcp(address),
        };
        let tuning = &core.settings.tuning;
        let options = client::ClientOptions {
            addresses: addresses.into_iter().map(address).collect(),
            dialling: ClientDialer {
                sends_process_mark: tuning.release_locks_on_exit,
                ..ClientDialer::new(cluster, core.settings.tls.clone())
            },
            session_ttl,
            keeps_host,
            max_unapplied_bytes: tuning.max_unapplied_bytes,
            dispatch: tracing::Dispatch::new(Subscriber::new(Arc::clone(&core.logs.queue))),
            group: None,
        };
        core.state.get_mut().lifecycle.options = Some(match group {
            None => Start::Client(Box::new(options)),
            Some((host, group, name)) => {
                core.identity.group_name = Some(name);
                let port = host.get().running_port(r#loop.0.py())?;
                let options = options.for_group(group, port.status.lock().host_address.clone());
                Start::SharedThreadClient(Box::new(options), Box::new(port.clone()))
            }
        });
        Ok(core)
    }

    /// Start the driver, the thread that runs the node. The future resolves with the bound "host:port" once the node
    /// listens. It fails with `FatalError`, for example if the log cannot be opened, or `ConfigError`, for example if
    /// the directory belongs to another node. Raises RaftError if the node was started before. Cancelling does not stop
    /// the start; `close` does.
    fn start<'py>(slf: &Bound<'py, Self>) -> PyResult<FutureOf<'py, String>> {
        let (py, this) = (slf.py(), slf.get());
        this.check_loop(py)?;
        let future = this.futures.create(py)?;
        let options = this.state.lock().lifecycle.options.take();
        let Some(options) = options else {
            this.check_running(py)?;
            return Err(RaftError::new_err("the node has been started already: start it once"));
        };
        this.logs.refresh_levels(py);
        this.watch(slf)?;
        if let Some((host, number)) = &this.host {
            host.get().groups.add(*number, slf.clone().unbind());
        }
        let spawned = match start(options, Box::new(LoopWakerHandle(Arc::clone(&this.waker)))) {
            Ok(spawned) => spawned,
            Err(error) => {
                this.unwatch(py);
                this.state.lock().lifecycle.phase = Phase::Stopped;
                return Err(errors::of_start(py, &Fatal::new(error.to_string())));
            }
        };
        // The driver watches the application from its first progress on (rule H4).
        spawned.port.activity.advance();
        // `options` can be taken only once, so the port was not set before.
        let _ = this.port.set(spawned.port);
        let mut state = this.state.lock();
        state.lifecycle.thread = spawned.thread;
        state.lifecycle.phase = Phase::Running;
        state.lifecycle.start_waiter = Some(future.clone().unbind());
        drop(state);
        Ok(future.into())
    }

    /// Propose a copy of `data`. The future resolves with the result of `apply` on this node.
    ///
    /// Raises TypeError if `data` is not bytes, and `ProposalTooLargeError`. The future fails with
    /// `ProposalTimeoutError` or `NotCommittedError` (not committed), `OutcomeUnknownError` (it may be applied),
    /// `ApplyError` or `AppliedWithoutResultError` (it is applied). `kind` becomes `Entry.kind`. Of all commands with
    /// the same `key`, which `aioraft._binding._wire._entries` encodes, only the first is applied; the others fail with
    /// `AppliedWithoutResultError`. `fence` has the owner, the number and the token of a claim: unless that holds at the
    /// command's entry, the future fails with `LockLostError`.
    #[pyo3(signature = (
        data, timeout: "float | None", kind: "int" = 1, key: "bytes | None" = None,
        fence: "tuple[int, int, int] | None" = None
    ))]
    fn propose<'py>(
        slf: &Bound<'py, Self>,
        data: Data<'_, 'py>,
        timeout: Option<f64>,
        kind: u8,
        key: Option<&[u8]>,
        fence: Option<payload::Fence>,
    ) -> PyResult<FutureOf<'py, Py<PyAny>>> {
        let options = ProposalOptions { kind, key, fence, ..ProposalOptions::default() };
        Self::send_proposal(slf, &data, timeout, options, Futures::create).map(Into::into)
    }

    /// Like `propose`, but cheaper. The calling task must await the returned object at once, and do nothing else with
    /// it. A client's `unchecked` command is checked by its host first, and may fail with `DeclinedError`.
    ///
    /// With `term`, a node appends the command only while it leads in that term, and otherwise the call fails with
    /// `LockLostError`. With `copy`, a node passes the result through `aioraft._binding._wire._outcomes.copy_result`
    /// before it applies another entry.
    #[pyo3(signature = (
        data, timeout: "float | None", kind: "int" = 1, key: "bytes | None" = None, unchecked: "bool" = false,
        fence: "tuple[int, int, int] | None" = None, term: "int | None" = None, copy: "bool" = false
    ))]
    #[allow(clippy::too_many_arguments)] // an object for the options would cost each proposal a call in Python
    fn propose_in_task<'py>(
        slf: &Bound<'py, Self>,
        data: Data<'_, 'py>,
        timeout: Option<f64>,
        kind: u8,
        key: Option<&[u8]>,
        unchecked: bool,
        fence: Option<payload::Fence>,
        term: Option<u64>,
        copy: bool,
    ) -> PyResult<AwaitableOf<'py, Py<PyAny>>> {
        // A client's results are copies already.
        let wants_copy = copy && !slf.get().identity.is_client;
        let options = ProposalOptions { kind, key, is_unchecked: unchecked, fence, term, wants_copy };
        Self::send_proposal(slf, &data, timeout, options, Futures::create_for_task).map(Into::into)
    }

    /// For nodes: what became of the first command with the key of this `digest`, of which the entry at index `repeat`
    /// is a repeat. Returns that command's index, whether `apply` has accepted it, and what
    /// `aioraft._binding._wire._first_calls.keep` has made of its outcome. Returns None if this node does not know.
    #[pyo3(signature = (digest: "bytes", repeat: "int"))]
    fn first_call<'py>(&self, py: Python<'py>, digest: [u8; 16], repeat: u64) -> PyResult<Option<FirstCallRow<'py>>> {
        // Entries that are not applied yet may use the key again.
        if self.applied()? < repeat {
            return Ok(None);
        }
        let state = self.state.lock();
        let found = state.first_calls.lock().find(state.stretch, digest, repeat).cloned();
        drop(state);
        let Some(call) = found else { return Ok(None) };
        let kept = call.kept.map(|kept| payload::to_bytes(py, &kept)).transpose()?;
        Ok(Some((call.index, call.is_accepted, kept)))
    }

    /// Propose a copy of `data` for a thread that waits. Instead of resolving a future, the node calls
    /// `call.end(result, exception)` on the loop's thread. Any thread of the process may call this.
    ///
    /// Returns False while the node is `full`, and proposes nothing then.
    #[pyo3(signature = (call: "object", data, timeout: "float | None"))]
    fn propose_for_thread<'py>(
        &self,
        py: Python<'py>,
        call: Py<PyAny>,
        data: Data<'_, 'py>,
        timeout: Option<f64>,
    ) -> PyResult<bool> {
        if self.owner.check() == Err(ForeignThread::Process) {
            self.check_owner()?;
        }
        let command = self.copy_command(py, &data.0, Prefix::Kind(CommandKind::Application))?;
        let times = now_and_deadline(timeout)?;
        let port = self.running_port(py)?;
        self.check_timeout(timeout)?;
        let mut state = self.state.lock();
        // The loop's thread may have failed all calls since the check above, and would never end this one.
        if self.room_left(&state) == 0 || state.lifecycle.check_running().is_err() {
            return Ok(false);
        }
        let proposal = state.calls.propose(call, command, times, false);
        let unbatched = state.outbox.add_to_batch(proposal);
        drop(state);
        if let Some(proposal) = unbatched {
            port.inbox.propose(proposal);
        }
        Ok(true)
    }

    /// Propose each of `items`, in no particular order and not atomically. The future resolves with a list of the
    /// result or exception of each item, in order. If this raises, no item is proposed. All else is as for
    /// `propose_in_task`.
    #[pyo3(signature = (
        items, timeout: "float | None", kind: "int" = 1, fence: "tuple[int, int, int] | None" = None,
        term: "int | None" = None, copy: "bool" = false
    ))]
    fn propose_many<'py>(
        &self,
        items: Items<'_, 'py>,
        timeout: Option<f64>,
        kind: u8,
        fence: Option<payload::Fence>,
        term: Option<u64>,
        copy: bool,
    ) -> PyResult<FutureOf<'py, Vec<Py<PyAny>>>> {
        let (py, wants_copy) = (items.0.py(), copy && !self.identity.is_client);
        self.check_call(py)?;
        let prefix = Prefix::Kind(payload::parse_kind(kind)?);
        let copies = items.0.try_iter()?.map(|item| self.copy_command(py, &item?, prefix));
        let mut commands = copies.collect::<PyResult<Vec<_>>>()?;
        if let Some(fence) = fence {
            for command in &mut commands {
                *command = payload::add_fence(command, fence)?;
            }
        }
        let (begun_ns, deadline_ns) = now_and_deadline(timeout)?;
        let port = self.running_port(py)?;
        if commands.is_empty() {
            return Ok(self.futures.resolved(py, Vec::<Py<PyAny>>::new())?.into());
        }
        if is_expired(timeout) {
            self.state.lock().stats.refused += commands.len() as u64;
            return Err(errors::no_time_to_propose());
        }
        let future = self.futures.create(py)?;
        let mut state = self.state.lock();
        let results = std::iter::repeat_with(|| None).take(commands.len()).collect();
        let list = state.calls.lists.insert(ProposalList {
            future: future.clone().unbind(),
            results,
            remaining: commands.len(),
        });
        let proposals = commands.into_iter().enumerate().map(|(position, command)| {
            let sent = SentProposal { bytes: command.payload().len(), begun_ns, wants_copy };
            let token = state.calls.add_proposal(Waiter::Item { list, position, sent }, sent.bytes);
            Proposal { token, command, deadline_ns }
        });
        let proposals: Vec<_> = proposals.collect();
        drop(state);
        match term {
            None => port.inbox.propose_many(proposals),
            Some(term) => {
                port.inbox.request_many(proposals.into_iter().map(|proposal| Request::ProposeInTerm { proposal, term }))
            }
        }
        Ok(future.into())
    }

    /// Whether the pending proposals have reached `Config.max_pending_proposals` or `max_pending_bytes`. `propose` does
    /// not check this.
    #[getter]
    fn full(&self) -> PyResult<bool> {
        self.check_owner()?;
        Ok(self.room_left(&self.state.lock()) == 0)
    }

    /// Wait until the node is not `full`. The futures resolve in the order of the calls, a limited number at a time.
    /// Check `full` again afterwards.
    fn wait_room<'py>(&self, py: Python<'py>) -> PyResult<FutureOf<'py, Nothing>> {
        self.check_call(py)?;
        self.running_port(py)?;
        let future = self.futures.create(py)?;
        let mut state = self.state.lock();
        if state.room_waiters.is_empty() && self.room_left(&state) > 0 {
            drop(state);
            self.futures.resolve(py, &future, py.None());
        } else {
            let is_count_limit = state.calls.pending >= self.settings.max_pending_proposals;
            state.stats.record_limit(if is_count_limit { Limit::MaxPendingProposals } else { Limit::MaxPendingBytes });
            state.room_waiters.push_back(future.clone().unbind());
        }
        Ok(future.into())
    }

    /// Wait until the state machine on this node has applied everything that was committed before this call. The future
    /// resolves with the read index, or fails with `ReadTimeoutError`.
    #[pyo3(signature = (timeout: "float | None"))]
    fn read_barrier<'py>(&self, py: Python<'py>, timeout: Option<f64>) -> PyResult<FutureOf<'py, u64>> {
        let (port, begun_ns, deadline_ns) = self.port_and_deadline(py, timeout, errors::no_time_to_read)?;
        self.call(py, Call::Barrier(deadline_ns, begun_ns), |token| {
            port.inbox.request(Request::ReadBarrier { token, deadline_ns });
        })
    }

    /// Like `read_barrier`, for a calling task that awaits the result at once: see `propose_in_task`.
    #[pyo3(signature = (timeout: "float | None"))]
    fn read_barrier_in_task<'py>(slf: &Bound<'py, Self>, timeout: Option<f64>) -> PyResult<AwaitableOf<'py, u64>> {
        let (port, begun_ns, deadline_ns) = slf.get().port_and_deadline(slf.py(), timeout, errors::no_time_to_read)?;
        let request = |token| Request::ReadBarrier { token, deadline_ns };
        Self::send_read(slf, port, Call::Barrier(deadline_ns, begun_ns), request).map(|(future, _)| future.into())
    }

    /// For clients: query the application on the host, the node that serves this client. `kind` selects its state
    /// machine or its replicated objects. The future resolves with the answer, decoded by the client's `apply`. It
    /// fails with `ReadTimeoutError`, or with `ApplyError` if that `apply` raises. Unless `stale` is set, the answer
    /// includes everything that was committed before this call.
    #[pyo3(signature = (question: "bytes", kind: "int", stale: "bool", timeout: "float | None"))]
    fn query<'py>(
        &self,
        py: Python<'py>,
        question: Vec<u8>,
        kind: u8,
        stale: bool,
        timeout: Option<f64>,
    ) -> PyResult<FutureOf<'py, Py<PyAny>>> {
        let kind = payload::parse_kind(kind)?;
        let (port, begun_ns, deadline_ns) = self.port_and_deadline(py, timeout, errors::no_time_to_read)?;
        self.call(py, Call::Query(begun_ns), |token| {
            port.inbox.request(Request::Query { token, kind, is_stale: stale, payload: question, deadline_ns });
        })
    }

    /// Like `query`, for a calling task that awaits the result at once: see `propose_in_task`. A cancelled query is not
    /// resent to another host.
    #[pyo3(signature = (question: "bytes", kind: "int", stale: "bool", timeout: "float | None"))]
    fn query_in_task<'py>(
        slf: &Bound<'py, Self>,
        question: &[u8],
        kind: u8,
        stale: bool,
        timeout: Option<f64>,
    ) -> PyResult<AwaitableOf<'py, Py<PyAny>>> {
        let kind = payload::parse_kind(kind)?;
        let (port, begun_ns, deadline_ns) = slf.get().port_and_deadline(slf.py(), timeout, errors::no_time_to_read)?;
        let request = |token| Request::Query { token, kind, is_stale: stale, payload: question.to_vec(), deadline_ns };
        let (future, token) = Self::send_read(slf, port, Call::Query(begun_ns), request)?;
        future.cast_exact::<TaskFuture>()?.get().set_query(slf.clone().unbind(), token);
        Ok(future.into())
    }

    /// As a `query` of the replicated objects, which waits until the host is a node behind a `client_socket`.
    #[pyo3(signature = (question: "bytes", stale: "bool", timeout: "float | None"))]
    fn query_local<'py>(
        &self,
        py: Python<'py>,
        question: Vec<u8>,
        stale: bool,
        timeout: Option<f64>,
    ) -> PyResult<FutureOf<'py, Py<PyAny>>> {
        let (port, begun_ns, deadline_ns) = self.port_and_deadline(py, timeout, errors::no_time_to_read)?;
        self.call(py, Call::Query(begun_ns), |token| {
            port.inbox.request(Request::LocalQuery { token, is_stale: stale, payload: question, deadline_ns });
        })
    }

    /// For the client of a `client_socket`, and its groups: while that node cannot serve, use one of `peers` that has
    /// this `lineage`, knows `member`, and answers `question` with True. With a `lineage` of 0, use none any more.
    #[pyo3(signature = (lineage: "int", peers: "list[str]", member: "int", question: "bytes"))]
    fn roam(&self, lineage: u128, peers: Vec<String>, member: u64, question: Vec<u8>) -> PyResult<()> {
        self.check_owner()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::Roam(Arc::new(Roaming { lineage, member, peers, question })));
        }
        Ok(())
    }

    /// For clients: no later query is answered from a state before `index`, which this process has read directly.
    fn note_seen(&self, index: u64) -> PyResult<()> {
        self.check_process()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::Seen(index));
        }
        Ok(())
    }

    /// For clients: as a stale `query` of the replicated objects, which the host answers only once it has news. Return a
    /// number for `cancel_wait`, and the future. `watched` is the question that the host passes to `begin_query` for it.
    #[pyo3(signature = (question: "bytes", watched: "bytes | None" = None))]
    fn wait<'py>(
        &self,
        py: Python<'py>,
        question: Vec<u8>,
        watched: Option<&[u8]>,
    ) -> PyResult<(Token, FutureOf<'py, Py<PyAny>>)> {
        let (port, mut number) = (self.port_for_call(py)?, 0);
        let future = self.call(py, Call::Read, |token| {
            number = token;
            port.inbox.request(Request::Wait { token, payload: question, watched: watched.map(crc32fast::hash) });
        })?;
        Ok((number, future))
    }

    /// End a `wait` or `Claims.wait_holders`, also at the host. Its future stays as it is.
    #[pyo3(signature = (number: "int"))]
    fn cancel_wait(&self, number: Token) -> PyResult<()> {
        self.check_owner()?;
        let waiter = self.state.lock().calls.take(number);
        if let (Some(_), Some(port)) = (waiter, self.port.get()) {
            port.inbox.request(Request::CancelWait { token: number });
        }
        Ok(())
    }

    /// For nodes: a task calls the state machine's `query` next, and then `end_query`. `watched` is the question of a
    /// watch, whose clients stay at this node meanwhile.
    #[pyo3(signature = (watched: "bytes | None" = None))]
    fn begin_query(&self, watched: Option<&[u8]>) {
        self.set_work(watched.map(crc32fast::hash).map_or(Work::LocalQuery, Work::WatchedQuery));
    }

    /// See `begin_query`.
    fn end_query(&self) {
        self.set_work(Work::Other);
    }

    /// For nodes: send the encoded answer to a client's wait, or to a query that a thread has finished. `index` is that
    /// of the state from which it comes, by default the applied index.
    #[pyo3(signature = (token: "int", answer: "bytes", index: "int | None" = None))]
    fn answer_wait(&self, token: Token, answer: &Bound<'_, PyAny>, index: Option<u64>) -> PyResult<()> {
        self.check_owner()?;
        if let Some(port) = self.port.get() {
            let index = index.map_or_else(|| port.cursor.applied(), epoch::plain);
            let answer = Some(self.machine.limit_length(answer)?);
            port.inbox.request(Request::ApplicationAnswers(vec![ApplicationAnswer { token, index, answer }]));
        }
        Ok(())
    }

    /// For nodes: end a client's query with `ReadTimeoutError`.
    #[pyo3(signature = (token: "int", reason: "str"))]
    fn time_out_query(&self, token: Token, reason: String) -> PyResult<()> {
        self.check_owner()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::TimeOutQuery { token, reason });
        }
        Ok(())
    }

    /// Take a snapshot, or wait for the one that is being taken. The future resolves with its index once it is durable,
    /// or fails with `SnapshotError` or `SnapshotTimeoutError`. Raises `SnapshotError` if the state machine does not
    /// support snapshots.
    #[pyo3(signature = (timeout: "float | None"))]
    fn snapshot<'py>(&self, py: Python<'py>, timeout: Option<f64>) -> PyResult<FutureOf<'py, u64>> {
        self.port_for_call(py)?;
        if !self.identity.takes_snapshots {
            return Err(SnapshotError::new_err(
                "the state machine has no snapshot(), so the log is kept whole: override snapshot() and restore()",
            ));
        }
        let (port, _, deadline_ns) = self.port_and_deadline(py, timeout, errors::no_time_for_snapshot)?;
        self.call(py, Call::Snapshot, |token| port.inbox.request(Request::Snapshot { token, deadline_ns }))
    }

    /// Replace the state by that of the member `source`. No entry is applied meanwhile. The future resolves with the
    /// index of that state once it is restored.
    #[pyo3(signature = (source: "int", timeout: "float | None"))]
    fn repair<'py>(&self, py: Python<'py>, source: u64, timeout: Option<f64>) -> PyResult<FutureOf<'py, u64>> {
        let (port, _, deadline_ns) = self.port_and_deadline(py, timeout, errors::no_time_for_snapshot)?;
        self.call(py, Call::Snapshot, |token| port.inbox.request(Request::Repair { token, source, deadline_ns }))
    }

    /// Take a snapshot if a replay would apply a command, and keep the log. Does nothing if the node does not run.
    fn checkpoint(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Ok(port) = self.running_port(py) {
            port.inbox.request(Request::Replay(ReplayRequest::Checkpoint));
        }
        Ok(())
    }

    /// Store what `digests` returns, for the check of the next replay. It gets a digest of all results so far, and
    /// describes the present state. `is_in_doubt` comes back in `ReplayCheck.begin`. Does nothing if the node does not
    /// run, or its own replay is not checked yet.
    #[pyo3(signature = (digests: "object", is_in_doubt: "bool"))]
    fn store_check(&self, py: Python<'_>, digests: &Bound<'_, PyAny>, is_in_doubt: bool) -> PyResult<()> {
        self.check_call(py)?;
        let results = self.machine.replay.take_results();
        if let (Ok(port), false) = (self.running_port(py), self.machine.replay.is_pending()) {
            let digests = digests.call1((results,))?.extract()?;
            port.inbox.request(Request::Replay(ReplayRequest::Check {
                index: port.cursor.applied(),
                digests,
                is_in_doubt,
            }));
        }
        Ok(())
    }

    /// Store `memo` in the log, in place of an earlier one of this name. The next run gets it in `begin` of its checks.
    /// It may be called inside `apply`, and while the node closes.
    #[pyo3(signature = (name: "str", memo: "bytes"))]
    fn store_memo(&self, name: String, memo: Vec<u8>) -> PyResult<()> {
        self.check_owner()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::Replay(ReplayRequest::Memo { name, memo }));
        }
        Ok(())
    }

    /// Report the size of the state for which a bookmark is being taken (rule P6).
    #[pyo3(signature = (size_bytes: "int"))]
    fn report_durable_size(&self, size_bytes: u64) -> PyResult<()> {
        self.check_owner()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::Replay(ReplayRequest::DurableSize(size_bytes)));
        }
        Ok(())
    }

    /// Transfer leadership from this node to `to`, or to the member with the most complete log. The future resolves
    /// with the id of the new leader, or fails with `TransferError` or `TransferTimeoutError`.
    #[pyo3(signature = (to: "int | None", timeout: "float | None"))]
    fn transfer_leader<'py>(
        &self,
        py: Python<'py>,
        to: Option<u64>,
        timeout: Option<f64>,
    ) -> PyResult<FutureOf<'py, u64>> {
        let (port, _, deadline_ns) = self.port_and_deadline(py, timeout, errors::no_time_to_transfer)?;
        self.call(py, Call::Transfer, |token| port.inbox.request(Request::TransferLeader { token, to, deadline_ns }))
    }

    /// Change the members, all of `changes` at once. Each is (action, id, address, metadata), with the action "add",
    /// "promote", "demote", "remove" or "update". Only "add" and "update" use the address and the metadata. With id 0,
    /// "add" lets the cluster choose the id. The future resolves with the index of the change and the ids of the
    /// changed members, or fails with `MembershipError` or `MembershipTimeoutError`. Without `force` the leader refuses
    /// a change after which it could not reach a majority.
    #[pyo3(signature = (
        changes: "list[tuple[str, int, str, dict[str, str] | None]]", timeout: "float | None", force: "bool" = false
    ))]
    fn change_members<'py>(
        &self,
        py: Python<'py>,
        changes: Vec<ChangeRow>,
        timeout: Option<f64>,
        force: bool,
    ) -> PyResult<FutureOf<'py, (u64, Vec<u64>)>> {
        let (port, _, deadline_ns) = self.port_and_deadline(py, timeout, errors::no_time_to_change)?;
        let changes = changes::from_rows(changes)?;
        self.call(py, Call::Change, |token| {
            port.inbox.request(Request::Change { token, changes, is_guarded: !force, deadline_ns });
        })
    }

    /// Announce that this node closes, or with `leave` that it leaves for good. The future resolves when other members
    /// have taken its votes, as far as they can, or fails with `MembershipError`. With `leave` it goes on after
    /// `timeout`, while it makes progress. With `lend`, it offers its vote until it returns.
    #[pyo3(signature = (leave: "bool", lend: "bool", timeout: "float"))]
    fn hand_over<'py>(
        &self,
        py: Python<'py>,
        leave: bool,
        lend: bool,
        timeout: f64,
    ) -> PyResult<FutureOf<'py, (u64, Vec<u64>)>> {
        let (port, _, deadline_ns) = self.port_and_deadline(py, Some(timeout), errors::no_time_to_change)?;
        let departure = if leave { Departure::Leaves } else { Departure::Closes };
        self.call(py, Call::Change, |token| {
            port.inbox.request(Request::HandOver { token, departure, deadline_ns, goes_on: leave, lends_vote: lend })
        })
    }

    /// Confirm that this drain is recorded: "closes", "leaves" or None. The future resolves when the node has another
    /// one. Its list is empty for none, or else says whether the node leaves.
    #[pyo3(signature = (recorded: "str | None"))]
    fn watch_drain<'py>(&self, py: Python<'py>, recorded: Option<String>) -> PyResult<FutureOf<'py, (u64, Vec<u64>)>> {
        let (port, ..) = self.port_and_deadline(py, None, errors::no_time_to_change)?;
        let recorded = recorded.as_deref().and_then(Departure::parse);
        self.call(py, Call::Change, |token| port.inbox.request(Request::WatchDrain { token, recorded }))
    }

    /// Make the leader append an entry when replicated time (the timestamps that leaders write into entries) reaches
    /// `at` seconds, even if nothing is proposed. None cancels this. `apply` may call it. The replicated objects have
    /// one alarm, and the state machine's scheduled command has another, `of_schedule`.
    #[pyo3(signature = (at: "float | None", *, of_schedule: "bool" = false))]
    fn set_alarm(&self, py: Python<'_>, at: Option<f64>, of_schedule: bool) -> PyResult<()> {
        // The engine counts nanoseconds in 64 bits. This is some 285 years.
        const LATEST_S: f64 = 9e9;
        // `Entry.timestamp` is a rounded float, and could be before `at` otherwise.
        const MARGIN_NS: u64 = 1000;
        self.check_loop(py)?;
        let at_ns = {
            let alarms_ns = &mut self.state.lock().alarms_ns;
            alarms_ns[usize::from(of_schedule)] = at.map(|at| (at.min(LATEST_S) * 1e9) as u64 + MARGIN_NS);
            alarms_ns.iter().flatten().copied().min().unwrap_or(u64::MAX)
        };
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::Alarm { at_ns });
        }
        Ok(())
    }

    /// For a node whose state machine has `scheduled_command`: the `Entry.timestamp` of the last entry that it has been
    /// given in this run, or 0. No later entry has an earlier one.
    #[getter]
    fn timestamp(&self) -> PyResult<f64> {
        self.check_owner()?;
        Ok(self.state.lock().timestamp_ns as f64 / 1e9)
    }

    /// For nodes: the version of the state machine, as of `applied`.
    #[getter]
    fn version(&self) -> PyResult<u64> {
        self.check_owner()?;
        Ok(self.machine.versions.current())
    }

    /// For each peer: its id, whether it votes, and the newest version that it knows of the node's own state machine,
    /// or of those of the groups of this `kind`. The version is None unless the peer is connected. Never waits.
    #[pyo3(signature = (kind: "str | None"))]
    fn peers_versions(&self, kind: Option<&str>) -> PyResult<Vec<(NodeId, bool, Option<u64>)>> {
        self.check_process()?;
        let row = |peer: &PeerStatus| {
            let of_kind = kind.map(|kind| peer.builds.get(kind).map_or(versions::FIRST, |build| build.version));
            (peer.id, peer.votes, peer.known_version.map(|of_node| of_kind.unwrap_or(of_node)))
        };
        Ok(self.last_status().peers.iter().map(row).collect())
    }

    /// For each connected peer: its id, and the digests of its `upgrade` and of each version's SQL, as for
    /// `peers_versions`. The first digest is None until the peer has stated its build.
    #[pyo3(signature = (kind: "str | None"))]
    #[allow(clippy::type_complexity)]
    fn peers_upgrade_digests(&self, kind: Option<&str>) -> PyResult<Vec<(NodeId, Option<u64>, Vec<u64>)>> {
        self.check_process()?;
        let row = |peer: &PeerStatus| match peer.builds.get(kind.unwrap_or("")) {
            Some(build) => (peer.id, Some(build.upgrade_digest), build.sql.clone()),
            None => (peer.id, None, Vec::new()),
        };
        Ok(self.last_status().peers.iter().filter(|peer| peer.known_version.is_some()).map(row).collect())
    }

    /// Whether `upgrade` has changed the state, and the cluster has yet to confirm that. It must not be shown meanwhile.
    #[getter]
    fn has_unconfirmed_upgrade(&self) -> bool {
        self.machine.versions.unconfirmed() != 0
    }

    /// Whether a connected peer has stated that it is ready with other `types` for the groups of this kind. A release
    /// that states nothing counts while it works. Never waits.
    #[pyo3(signature = (kind: "str", types: "int"))]
    fn has_ready_peer_with_other_types(&self, kind: &str, types: u64) -> PyResult<bool> {
        self.check_process()?;
        let has_others = |peer: &PeerStatus| match peer.builds.get(kind) {
            Some(build) => ![0, types].contains(&build.ready_types),
            None => peer.level < crate::engine::level::VERSIONS && peer.impairment.is_none(),
        };
        Ok(self.last_status().peers.iter().filter(|peer| peer.connected).any(has_others))
    }

    /// For nodes: whether `upgrade` has raised since the present version has taken effect, also in an earlier run.
    #[getter]
    fn has_failed_upgrade(&self) -> PyResult<bool> {
        self.check_owner()?;
        Ok(self.machine.versions.has_failed())
    }

    /// Report in this node's status how the state of the node `peer` differs from its own. None: it does not differ.
    #[pyo3(signature = (peer: "int", difference: "str | None"))]
    fn set_difference(&self, py: Python<'_>, peer: u64, difference: Option<String>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::ReportDifference { peer, difference });
        }
        Ok(())
    }

    /// Report in `aioraft status` how many logs of this node wait for `aioraft switch`.
    #[pyo3(signature = (logs: "int"))]
    fn set_unswitched(&self, py: Python<'_>, logs: u64) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::ReportUnswitched { logs });
        }
        Ok(())
    }

    /// Report that this node's application has passed all checks of its start. Only then do the members count the node.
    fn set_accepted(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::ReportAccepted);
        }
        Ok(())
    }

    /// Report whether this node's build is refused in any group. While it is, the members do not count the node.
    #[pyo3(signature = (is_refused: "bool"))]
    fn set_refused(&self, py: Python<'_>, is_refused: bool) -> PyResult<()> {
        self.check_loop(py)?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::ReportRefusal { is_refused });
        }
        Ok(())
    }

    /// Report how many jobs have failed: in the logs that all nodes have, and in the other groups that this node leads.
    #[pyo3(signature = (in_common_logs: "int", in_led_groups: "int"))]
    fn set_failed_jobs(&self, in_common_logs: u64, in_led_groups: u64) -> PyResult<()> {
        self.check_process()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::ReportFailedJobs { in_common_logs, in_led_groups });
        }
        Ok(())
    }

    /// Report this node's memory, an `aioraft.MemoryStatus`, in its status and to its peers. `trouble` becomes
    /// `Status.memory_trouble`.
    #[pyo3(signature = (memory, trouble: "str | None"))]
    fn set_memory(&self, memory: &Bound<'_, PyAny>, trouble: Option<String>) -> PyResult<()> {
        self.check_process()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::ReportMemory { memory: Box::new(super::dicts::read_memory(memory)?), trouble });
        }
        Ok(())
    }

    /// Report this node's state machines, an `aioraft.MachineStatus`, in its status.
    fn set_machine_status(&self, machine: &Bound<'_, PyAny>) -> PyResult<()> {
        self.check_process()?;
        if let Some(port) = self.port.get() {
            port.inbox.request(Request::ReportMachine(Box::new(super::dicts::read_machine(machine)?)));
        }
        Ok(())
    }

    /// Return for each peer a dict with "id", "votes", "connected" and "memory": the fields of the
    /// `aioraft.MemoryStatus` that it has reported last, or None. Never waits.
    fn peers_memory<'py>(&self, py: Python<'py>) -> PyResult<Vec<AnyDict<'py>>> {
        self.check_process()?;
        self.last_status().peers.iter().map(|peer| status::peer_memory(py, peer).map(AnyDict)).collect()
    }

    /// Return the peers whose event loop hangs. Never waits.
    fn hung_peers(&self) -> PyResult<Vec<u64>> {
        self.check_process()?;
        Ok(self.last_status().peers.iter().filter(|peer| peer.hangs).map(|peer| peer.id).collect())
    }

    /// Return whether this node has the copies of groups that were assigned to it through the entry at `index`, apart
    /// from groups that cannot send one. Never waits.
    #[pyo3(signature = (index: "int"))]
    fn has_copies_through(&self, index: u64) -> PyResult<bool> {
        self.check_process()?;
        Ok(self.last_status().copies_index >= crate::engine::epoch::plain(index))
    }

    /// Wait until `capture`, a snapshot that is being written, has room for a chunk, or has ended. The future never
    /// fails.
    fn wait_capture_room<'py>(&self, py: Python<'py>, capture: Py<Capture>) -> PyResult<FutureOf<'py, Nothing>> {
        self.check_owner()?;
        let future = self.futures.create(py)?;
        let handle: Arc<dyn Wake> = Arc::new(LoopWakerHandle(Arc::clone(&self.waker)));
        let is_running = matches!(self.state.lock().lifecycle.phase, Phase::Running | Phase::Closing);
        if !is_running {
            capture.get().abandon();
        }
        // Add the waiter before calling `wake_when_room`, which may wake the loop immediately.
        self.state.lock().capture_room_waiters.push((capture.clone_ref(py), future.clone().unbind()));
        if !capture.get().inner.wake_when_room(handle) {
            self.resume_captures(py);
        }
        Ok(future.into())
    }

    /// Read the applied entries after index `after` from the log, about `max_bytes` of them. The future resolves with
    /// (entries, the index up to which they are complete), or fails with `Compacted` if the log no longer has them.
    #[pyo3(signature = (after: "int", max_bytes: "int"))]
    fn read_applied<'py>(
        &self,
        py: Python<'py>,
        after: u64,
        max_bytes: u64,
    ) -> PyResult<FutureOf<'py, EntriesThrough>> {
        let port = self.port_for_call(py)?;
        let after = after.min(epoch::IS_QUALIFIED - 1);
        // Until the first recovery, a client's host may run a release that knows no epochs.
        let after = if self.qualify(1) > 1 { after | epoch::IS_QUALIFIED } else { after };
        self.call(py, Call::Read, |token| port.inbox.request(Request::ReadApplied { token, after, max_bytes }))
    }

    /// The last index that the state machine on this node has applied.
    #[getter]
    fn applied(&self) -> PyResult<u64> {
        self.check_owner()?;
        Ok(self.port.get().map_or(0, |port| self.qualify(port.cursor.applied())))
    }

    /// Wait until `applied` is greater than `beyond`, or until this node or client learns of a recovery of the cluster.
    #[pyo3(signature = (beyond: "int"))]
    fn wait_applied<'py>(&self, py: Python<'py>, beyond: u64) -> PyResult<FutureOf<'py, Nothing>> {
        let port = self.port_for_call(py)?;
        if self.qualify(port.cursor.applied()) > beyond {
            return Ok(self.futures.resolved(py, py.None())?.into());
        }
        if self.identity.is_client {
            port.inbox.request(Request::Follow);
        }
        // The cursor of a client is qualified, and that of a node is not.
        let beyond = match epoch::of_index(beyond).cmp(&epoch::of_index(self.qualify(1))) {
            std::cmp::Ordering::Less => 0,
            std::cmp::Ordering::Equal if !self.identity.is_client => epoch::plain(beyond),
            _ => beyond,
        };
        self.wait_until(py, beyond.saturating_add(1), CursorResult::Nothing, |state| &mut state.cursor_waiters)
    }

    /// As `wait_applied`, for a reader of the log. If this is a node that has applied exactly through `after`, the future
    /// resolves with what `read_applied` would then return. It resolves with None if the entries must be read from the
    /// log, as when they are large.
    #[pyo3(signature = (after: "int"))]
    fn wait_entries<'py>(&self, py: Python<'py>, after: u64) -> PyResult<FutureOf<'py, Option<EntriesThrough>>> {
        let applied = self.port_for_call(py)?.cursor.applied();
        // A slice has taken the fresh entries out of the state. Within it, only an eager task could call this.
        let is_in_slice = self.callbacks.is_draining.load(Ordering::Relaxed);
        if self.identity.is_client || is_in_slice || self.qualify(applied) != after {
            return Ok(self.wait_applied(py, after)?.into_pyobject(py)?.into());
        }
        let new = || FreshEntries::new(applied, epoch::of_index(after));
        self.state.lock().fresh_entries.get_or_insert_with(new).add_reader(applied);
        self.wait_until(py, applied + 1, CursorResult::EntriesAfter(applied), |state| &mut state.cursor_waiters)
    }

    /// The last known leadership: (version, term, leader, leading term). The version counts the changes. The leading
    /// term is None, except while this node leads and its state machine has applied everything that was committed
    /// before that term.
    #[getter]
    fn leadership(&self, py: Python<'_>) -> PyResult<LeadershipView> {
        self.check_loop(py)?;
        Ok(self.state.lock().leadership.view())
    }

    /// Whether this node leads, and has applied everything that was committed before. Any thread may ask.
    #[getter]
    fn leads(&self) -> PyResult<bool> {
        self.check_process()?;
        let state = self.state.lock();
        Ok(state.lifecycle.phase == Phase::Running && state.leadership.view().3.is_some())
    }

    /// The peers that are not known to run a release of this level or a higher one.
    #[pyo3(signature = (level: "int"))]
    fn peers_below(&self, level: u64) -> PyResult<Vec<NodeId>> {
        self.check_process()?;
        Ok(self.last_status().peers.iter().filter(|peer| peer.level < level).map(|peer| peer.id).collect())
    }

    /// Wait until the version of `leadership` differs from `version`.
    #[pyo3(signature = (version: "int"))]
    fn wait_leadership<'py>(&self, py: Python<'py>, version: u64) -> PyResult<FutureOf<'py, Nothing>> {
        self.port_for_call(py)?;
        if self.state.lock().leadership.version() != version {
            return Ok(self.futures.resolved(py, py.None())?.into());
        }
        self.wait_until(py, version, CursorResult::Nothing, |state| &mut state.leadership_waiters)
    }

    /// Return the fields of `aioraft.Status`, as of the last iteration of the driver's loop. Never waits. The role of a
    /// node is "stopped" after it has stopped by itself, and "closed" after it was closed; then it reports no leader
    /// and no connections.
    fn status<'py>(&self, py: Python<'py>) -> PyResult<AnyDict<'py>> {
        self.check_process()?;
        if self.owner.check().is_ok() {
            self.logs.refresh_levels(py);
        }
        let last_status = self.last_status();
        let state = self.state.lock();
        let application = status::ApplicationStatus {
            python_applied: self.port.get().map_or(0, |port| port.cursor.applied()),
            version: self.machine.versions.current(),
            known_version: self.machine.versions.known,
            pending_proposals: state.calls.pending,
            longest_drain_ns: state.stats.longest_drain_ns,
        };
        drop(state);
        status::to_dict(py, &last_status, &application).map(AnyDict)
    }

    /// For clients: why no node serves this client now, as a short text; None while one does. Never waits.
    #[getter]
    fn obstacle(&self) -> PyResult<Option<String>> {
        self.check_process()?;
        Ok(self.last_status().obstacle)
    }

    /// For nodes: the number that tells the cluster from others of its name; 0 until it has formed.
    #[getter]
    fn lineage(&self) -> PyResult<u128> {
        self.check_process()?;
        Ok(self.port.get().map_or(0, |port| port.status.lock().lineage))
    }

    /// For nodes: whether a peer refuses this node as a copy, or as a former member.
    #[getter]
    fn is_refused(&self) -> PyResult<bool> {
        self.check_process()?;
        Ok(self.port.get().is_some_and(|port| port.status.lock().is_refused))
    }

    /// For how many seconds no leader has been known, and whether that is so since the start. None while one is known.
    #[getter]
    fn leader_absence(&self) -> PyResult<Option<(f64, bool)>> {
        self.check_process()?;
        let Some(absence) = self.port.get().and_then(|port| port.status.lock().leader_absence) else { return Ok(None) };
        Ok(Some((now_ns().saturating_sub(absence.since_ns) as f64 / 1e9, absence.is_first)))
    }

    /// For clients: whether the session was last opened through a `client_socket`, and not through TCP.
    #[getter]
    fn has_local_host(&self) -> PyResult<bool> {
        self.check_process()?;
        let is_local = |port: &Port| !matches!(port.status.lock().host_address, None | Some(Address::Tcp(_)));
        Ok(self.port.get().is_some_and(is_local))
    }

    /// Return counters, latencies and queue lengths since the start, in the shape of `aioraft.Metrics`. A histogram is
    /// (bounds, counts, sum) in seconds, a snapshot in transfer (index, transferred bytes, total bytes). Never waits.
    fn metrics<'py>(&self, py: Python<'py>) -> PyResult<AnyDict<'py>> {
        self.check_process()?;
        let last_status = self.last_status();
        let port = self.port.get();
        let state = self.state.lock();
        let application = metrics::ApplicationMetrics {
            calls: state.stats.with_proposals_of(&self.groups.stats.lock()),
            pending: state.calls.pending,
            pending_bytes: state.calls.pending_bytes,
            waiting: state.room_waiters.len(),
            leader_changes: state.leadership.leader_changes(),
            inbox: port.map_or(0, |port| port.inbox.queue_len()),
            completions: port.map_or(0, |port| port.completions.queue_len()) + state.backlog.completions.len(),
            applied: port.map_or(0, |port| port.cursor.applied()),
            unapplied_bytes: port.map_or(0, |port| port.completions.unapplied_bytes()),
        };
        drop(state);
        metrics::to_dict(py, &last_status, &application).map(AnyDict)
    }

    /// List the holders of locks, or of the lock `name`, as this node or a client's host knows them. The future
    /// resolves with at most `most` tuples, sorted by name: (name of the lock, id of the holding node or client,
    /// fencing token, nanoseconds since the lock was granted or None, number of waiting claims, the holder's note).
    #[pyo3(signature = (most: "int", name: "str | None" = None))]
    fn locks<'py>(&self, py: Python<'py>, most: usize, name: Option<String>) -> PyResult<FutureOf<'py, Vec<LockRow>>> {
        let port = self.port_for_call(py)?;
        self.call(py, Call::Read, |token| port.inbox.request(Request::Locks { token, most, name }))
    }

    /// Announce that `close` follows. From now on, a call fails with `NodeClosedError` if it cannot succeed because
    /// other nodes have closed. Does nothing if the node does not run.
    fn prepare_to_close(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if let Ok(port) = self.running_port(py) {
            port.inbox.request(Request::PrepareToClose);
        }
        Ok(())
    }

    /// Stop the node. A leader first transfers leadership, which takes at most half of `drain`. Pending calls get
    /// `drain` seconds to end, then fail with `NodeClosedError`. The future resolves when the driver's thread has
    /// ended, and never fails. May be called again; a shorter `drain` replaces the first. Never blocks. After `drain`
    /// seconds the node applies no more entries. If `apply` calls this with 0, the current entry is the last one.
    #[pyo3(signature = (drain: "float"))]
    fn close<'py>(slf: &Bound<'py, Self>, drain: f64) -> PyResult<FutureOf<'py, Nothing>> {
        let (py, this) = (slf.py(), slf.get());
        this.check_loop(py)?;
        let drain = duration(drain).ok_or_else(|| {
            PyValueError::new_err(format!("drain = {drain}: it must be a number of seconds, not negative"))
        })?;
        let future = this.futures.create(py)?;
        let until = instant().checked_add(drain);
        let mut state = this.state.lock();
        if state.lifecycle.phase == Phase::New
            || (state.lifecycle.phase == Phase::Stopped && state.lifecycle.thread.is_none())
        {
            state.lifecycle.phase = Phase::Stopped;
            let unused = state.lifecycle.options.take();
            drop(state);
            drop(unused);
            this.futures.resolve(py, &future, py.None());
            return Ok(future.into());
        }
        state.lifecycle.close_waiters.push(future.clone().unbind());
        let is_sooner = state.lifecycle.drain_until.is_none_or(|set| until.is_some_and(|until| until < set));
        let must_request_close =
            state.lifecycle.phase == Phase::Running || (state.lifecycle.phase == Phase::Closing && is_sooner);
        if must_request_close {
            state.lifecycle.phase = Phase::Closing;
            state.lifecycle.drain_until = until;
        }
        let has_leadership_changed = state.leadership.resign(this.port.get().map_or(0, |port| port.cursor.applied()));
        drop(state);
        if has_leadership_changed {
            this.resolve_leadership_waiters(py);
        }
        if must_request_close {
            this.request_close(drain);
        }
        Ok(future.into())
    }

    /// Why the node accepts no more calls: a `FatalError` if it stopped by itself, a `NodeClosedError` if it was
    /// closed, None before.
    #[getter]
    fn stopped(&self, py: Python<'_>) -> PyResult<Option<Py<PyBaseException>>> {
        self.check_owner()?;
        let state = self.state.lock();
        if let Some((_, error)) = &state.lifecycle.failure {
            return Ok(Some(error.clone_ref(py)));
        }
        let is_closed = state.lifecycle.phase == Phase::Stopped;
        drop(state);
        Ok(is_closed.then(|| refusal_error(Refusal::Closed).into_value(py)))
    }

    /// Makes `start` run the echo driver instead of a node. It has no Raft, and is for tests and benchmarks.
    #[cfg(feature = "echo")]
    fn _use_echo(&self) {
        let mut state = self.state.lock();
        state.lifecycle.options = state.lifecycle.options.take().map(|options| match options {
            Start::Node(options) => Start::Echo(options),
            other => other,
        });
    }

    /// Passes `value` to Rust and back through pyo3-async-runtimes, to compare that with `propose` of the echo driver.
    #[cfg(feature = "echo")]
    fn _echo_on_runtime<'py>(&self, py: Python<'py>, value: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        super::rare_calls::echo(py, value.len())
    }

    /// Handle the driver's completions: committed entries and the results of calls. Called by the event loop.
    fn _drain(slf: &Bound<'_, Self>) -> PyResult<()> {
        let Some(_call) = PythonCall::begin_unless_exit_waits() else { return Ok(()) };
        let core = slf.get();
        core.check_owner()?;
        let length = core.state.lock().share.begin(super::clock::now_ns());
        let (first_group, other_groups) = (drain::run(slf, length), groups::drain(slf, length));
        // The time of a checkpoint is not that of other tasks, so it must not lengthen the next slice.
        let is_checkpointing = core.port.get().is_some_and(|port| port.activity.checkpoint().is_some());
        if core.groups.has_work() || !is_checkpointing && !core.state.lock().backlog.is_empty() {
            core.state.lock().share.leave_work(super::clock::now_ns());
        }
        // Join the driver's thread even after an error, because this may be the event loop's last call of `_drain`.
        first_group.and(other_groups).and(Self::reap_if_stopped(slf))
    }

    /// For nodes: a thread begins or ends a checkpoint of the state machine's database, for which entries wait (rule C10).
    #[pyo3(signature = (is_checkpointing: "bool"))]
    fn set_checkpointing(&self, is_checkpointing: bool) {
        if let Some(port) = self.port.get() {
            port.activity.set_checkpointing(is_checkpointing);
            self.waker.wake();
        }
    }

    /// Have the event loop call `_drain` again. Called when the thread of a restore has ended.
    #[pyo3(signature = (_ended: "object"))]
    fn _resume(&self, _ended: &Bound<'_, PyAny>) {
        self.waker.wake();
    }

    /// Send the batched proposals to the driver. Called by the event loop after the tasks that may add to the batch.
    fn _flush(&self) -> PyResult<()> {
        self.check_owner()?;
        self.flush();
        Ok(())
    }

    /// Join the driver's thread once it has ended. Called by the event loop until then.
    fn _reap(slf: &Bound<'_, Self>) -> PyResult<()> {
        let _call = PythonCall::begin();
        slf.get().check_owner()?;
        Self::reap(slf)
    }

    fn __clear__(&self) {
        self.groups.clear();
    }

    fn __traverse__(&self, visit: pyo3::PyVisit<'_>) -> Result<(), PyTraverseError> {
        self.context.get().map_or(Ok(()), |context| visit.call(context))?;
        self.futures.traverse(visit)?;
        self.machine.traverse(visit)?;
        self.groups.traverse(visit)?;
        self.host.as_ref().map_or(Ok(()), |(host, _)| visit.call(host))?;
        // Skipping a locked `state` is safe: the garbage collector sees fewer references, and so only collects less.
        self.state.try_lock().map_or(Ok(()), |state| state.traverse(visit))
    }
}

impl Core {
    /// Creates a `Core` that is not started and has no options for a driver. `node_id` is 0 for a client.
    pub(super) fn new_unstarted(
        event_loop: &Bound<'_, PyAny>,
        settings: Arc<Settings>,
        node_id: u64,
        state_machine: &Bound<'_, PyAny>,
        batch: bool,
        snapshots: bool,
        waker: Arc<LoopWaker>,
    ) -> PyResult<Self> {
        // Before this core has sockets: noticed later, a fork would close them.
        super::owner::notice_fork(event_loop.py());
        Ok(Self {
            owner: Owner::current(),
            identity: CoreIdentity { node_id, takes_snapshots: snapshots, is_client: false, group_name: None },
            host: None,
            groups: GroupCores::default(),
            settings,
            logs: Logs {
                queue: Arc::new(LogQueue::new(Arc::clone(&waker), node_id)),
                loggers: Loggers::new(event_loop.py())?,
            },
            waker,
            futures: Futures::new(event_loop)?,
            machine: Machine::new(state_machine, batch)?,
            port: OnceLock::new(),
            context: OnceLock::new(),
            callbacks: ActiveCallbacks::default(),
            state: Mutex::default(),
        })
    }

    /// Proposes `data`, and returns the future that `create` has made for it.
    fn send_proposal<'py>(
        slf: &Bound<'py, Self>,
        data: &Data<'_, 'py>,
        timeout: Option<f64>,
        ProposalOptions { kind, key, is_unchecked, fence, term, wants_copy }: ProposalOptions<'_>,
        create: impl FnOnce(&Futures, Python<'py>) -> PyResult<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, this) = (slf.py(), slf.get());
        this.check_call(py)?;
        let prefix = match key {
            None => Prefix::Kind(payload::parse_kind(kind)?),
            Some(key) => Prefix::Key(payload::parse_key(key)?),
        };
        let mut command = this.copy_command(py, &data.0, prefix)?;
        if let Some(fence) = fence {
            command = payload::add_fence(&command, fence)?;
        }
        let times = now_and_deadline(timeout)?;
        let port = this.running_port(py)?;
        this.check_timeout(timeout)?;
        let future = create(&this.futures, py)?;
        let mut proposal = this.state.lock().calls.propose(future.clone().unbind(), command, times, wants_copy);
        if is_unchecked && this.identity.is_client {
            proposal.token |= UNCHECKED_TOKEN;
        }
        match term {
            None => Self::send_in_batch(slf, port, proposal),
            Some(term) => port.inbox.request(Request::ProposeInTerm { proposal, term }),
        }
        Ok(future)
    }

    /// Sends a proposal together with those of other tasks.
    pub(super) fn send_in_batch(slf: &Bound<'_, Self>, port: &Port, proposal: Proposal) {
        let next = slf.get().state.lock().outbox.put(proposal);
        match next {
            OutboxAction::Wait => (),
            OutboxAction::Schedule => slf.get().schedule_flush(slf),
            OutboxAction::Send(proposal) => port.inbox.propose(proposal),
            OutboxAction::SendAll(proposals) => port.inbox.propose_many(proposals),
        }
    }

    /// Sends a read together with those of other tasks, and returns its `TaskFuture` and its token.
    fn send_read<'py>(
        slf: &Bound<'py, Self>,
        port: &Port,
        call: Call,
        request: impl FnOnce(Token) -> Request,
    ) -> PyResult<(Bound<'py, PyAny>, Token)> {
        let this = slf.get();
        let future = this.futures.create_for_task(slf.py())?;
        let (token, next) = {
            let mut state = this.state.lock();
            let token = state.calls.waiters.insert(Waiter::Call(future.clone().unbind(), call));
            (token, state.read_outbox.put(request(token)))
        };
        match next {
            OutboxAction::Wait => (),
            OutboxAction::Schedule => this.schedule_flush(slf),
            OutboxAction::Send(read) => port.inbox.request(read),
            OutboxAction::SendAll(reads) => port.inbox.request_many(reads),
        }
        Ok((future, token))
    }

    /// Ends a client's query whose task was cancelled, so that the client no longer stays at its host for it (rule H5).
    pub(super) fn cancel_query(&self, token: Token) {
        let Some(port) = self.port.get().filter(|_| self.owner.check().is_ok()) else { return };
        // The driver must get the query before its cancellation.
        self.flush();
        let waiter = self.state.lock().calls.take(token);
        if waiter.is_some() {
            port.inbox.request(Request::CancelQuery { token });
        }
    }

    /// A waker for the group's `Core` with this number. It wakes the loop through the waker of this node or client.
    pub(super) fn waker_of_group(&self, number: u64) -> LoopWaker {
        LoopWaker::of_group(number, Arc::clone(&self.waker), self.groups.woken())
    }

    /// The name of this node, client or group in errors.
    pub(super) fn name(&self) -> String {
        match &self.identity.group_name {
            Some(name) => name.clone(),
            None if self.identity.is_client => "the client".into(),
            None => format!("node {}", self.identity.node_id),
        }
    }

    /// Checks that this process has created the node, and has not inherited it through a fork.
    fn check_process(&self) -> PyResult<()> {
        match self.owner.check() {
            Err(ForeignThread::Process) => self.check_owner(),
            _ => Ok(()),
        }
    }

    /// The driver's last status. Any thread may call this: no Python code runs while the state is locked, so no
    /// thread waits long for the lock.
    fn last_status(&self) -> Status {
        let mut last_status = match self.port.get() {
            Some(port) => port.status.lock().clone(),
            None => Status { id: self.identity.node_id, role: "forming", ..Default::default() },
        };
        if let Some(role) = self.state.lock().lifecycle.final_role() {
            status::clear_connections(&mut last_status, role);
        }
        last_status
    }

    fn copy_command(&self, py: Python<'_>, data: &Bound<'_, PyAny>, prefix: Prefix<'_>) -> PyResult<Command> {
        payload::copy(data, prefix, self.settings.tuning.max_entry_bytes).inspect_err(|error| {
            if error.is_instance_of::<ProposalTooLargeError>(py) {
                let mut state = self.state.lock();
                state.stats.refused += 1;
                state.stats.record_limit(Limit::MaxEntryBytes);
            }
        })
    }

    /// Checks that the current thread and process have created the node.
    fn check_owner(&self) -> PyResult<()> {
        self.owner.check().map_err(|caller| {
            let name = self.name();
            WrongLoopError::new_err(match caller {
                ForeignThread::Process => format!(
                    "{name} was started before this process was forked and runs only in the parent: start nodes, and \
                     open groups, after forking"
                ),
                ForeignThread::Thread => format!(
                    "{name} was called from another thread, not its event loop's: use \
                     asyncio.run_coroutine_threadsafe, or loop.call_soon_threadsafe"
                ),
            })
        })
    }

    /// Checks that the current event loop is the node's.
    pub(super) fn check_loop(&self, py: Python<'_>) -> PyResult<()> {
        self.check_owner()?;
        if self.futures.is_loop_current(py)? {
            return Ok(());
        }
        Err(WrongLoopError::new_err(format!(
            "{} belongs to another event loop than the running one: use it in the loop in which it was \
             started. Under pytest-asyncio, give the fixture that starts it and the tests that use it the same \
             loop_scope",
            self.name()
        )))
    }

    /// Checks that the caller may wait for a future: it runs on the node's event loop, and not inside `apply`.
    fn check_call(&self, py: Python<'_>) -> PyResult<()> {
        self.check_loop(py)?;
        if self.callbacks.is_applying.load(Ordering::Relaxed) {
            return Err(ReentrantCallError::new_err(
                "this call was made inside apply, and would wait for apply itself: return from apply first, \
                 and make the call from a task",
            ));
        }
        Ok(())
    }

    /// The port of a running node.
    pub(super) fn running_port(&self, py: Python<'_>) -> PyResult<&Port> {
        self.check_running(py)?;
        self.port.get().ok_or_else(|| refusal_error(Refusal::New))
    }

    /// Refuses a proposal for which no time is left.
    fn check_timeout(&self, timeout: Option<f64>) -> PyResult<()> {
        if is_expired(timeout) {
            self.state.lock().stats.refused += 1;
            return Err(errors::no_time_to_propose());
        }
        Ok(())
    }

    fn check_running(&self, py: Python<'_>) -> PyResult<()> {
        let admitted = self.state.lock().lifecycle.check_running();
        admitted.map_err(|refusal| {
            let error = refusal_error(refusal);
            error.set_cause(py, self.failure_cause(py));
            error
        })
    }

    /// The exception that `apply` raised, if it stopped the node.
    pub(super) fn failure_cause(&self, py: Python<'_>) -> Option<PyErr> {
        let failure = self.state.lock().lifecycle.failure.as_ref().map(|(_, error)| error.clone_ref(py));
        PyErr::from_value(failure?.into_bound(py).into_any()).cause(py)
    }

    fn room_left(&self, state: &State) -> usize {
        state.calls.room_left(self.settings.max_pending_proposals, self.settings.max_pending_bytes)
    }

    /// Makes the loop call `_flush` after all callbacks that are ready now.
    pub(super) fn schedule_flush(&self, this: &Bound<'_, Self>) {
        let _call = PythonCall::begin();
        let event_loop = self.futures.event_loop(this.py());
        let scheduled = this.getattr("_flush").and_then(|flush| event_loop.call_method1("call_soon", (flush,)));
        if scheduled.is_err() {
            self.flush();
        }
    }

    pub(super) fn flush(&self) {
        let proposals = self.state.lock().outbox.flush();
        if let (false, Some(port)) = (proposals.is_empty(), self.port.get()) {
            port.inbox.propose_many(proposals);
        }
        let reads = self.state.lock().read_outbox.flush();
        if let (false, Some(port)) = (reads.is_empty(), self.port.get()) {
            port.inbox.request_many(reads);
        }
    }

    /// The port of a running node, for a call that waits.
    pub(super) fn port_for_call(&self, py: Python<'_>) -> PyResult<&Port> {
        self.check_call(py)?;
        self.running_port(py)
    }

    /// As [`Self::port_for_call`], with the current time and the call's deadline. If no time is left, raises
    /// `timeout_error`, so that the call is not sent: the driver's timeout error would name a misleading reason.
    fn port_and_deadline(
        &self,
        py: Python<'_>,
        timeout: Option<f64>,
        timeout_error: fn() -> PyErr,
    ) -> PyResult<(&Port, u64, Option<u64>)> {
        self.check_call(py)?;
        let (now_ns, deadline_ns) = now_and_deadline(timeout)?;
        let port = self.running_port(py)?;
        if is_expired(timeout) {
            return Err(timeout_error());
        }
        Ok((port, now_ns, deadline_ns))
    }

    /// Creates the future of a call, and passes the call's token to `send`.
    pub(super) fn call<'py, T>(
        &self,
        py: Python<'py>,
        call: Call,
        send: impl FnOnce(Token),
    ) -> PyResult<FutureOf<'py, T>> {
        let future = self.futures.create(py)?;
        let token = self.state.lock().calls.waiters.insert(Waiter::Call(future.clone().unbind(), call));
        send(token);
        Ok(future.into())
    }

    /// An index of the log as the application sees it: qualified with the current epoch (rule N1).
    pub(super) fn qualify(&self, index: u64) -> u64 {
        epoch::qualify(index, self.state.lock().leadership.view().1)
    }

    /// Creates a future, and adds it to `waiters` under `index`. Occasionally removes the cancelled futures from
    /// `waiters`. They would otherwise accumulate while no entry is applied or the leadership does not change.
    fn wait_until<'py, T>(
        &self,
        py: Python<'py>,
        index: u64,
        result: CursorResult,
        waiters: fn(&mut State) -> &mut CursorWaiters<CursorWaiter>,
    ) -> PyResult<FutureOf<'py, T>> {
        let future = self.futures.create(py)?;
        let waiter = CursorWaiter { future: future.clone().unbind(), result };
        let mut state = self.state.lock();
        waiters(&mut state).insert(index, None, waiter);
        let waiting = waiters(&mut state).due_for_cancellation_check(|waiter| waiter.future.clone_ref(py));
        drop(state);
        for (key, _) in waiting.into_iter().filter(|(_, future)| Futures::is_done(py, future)) {
            let cancelled = waiters(&mut self.state.lock()).remove(key);
            drop(cancelled); // without the lock
        }
        Ok(future.into())
    }

    /// Records what a task is running, unless that task runs eagerly inside `apply`.
    fn set_work(&self, work: Work) {
        if let Some(port) = self.port.get().filter(|_| !self.callbacks.is_applying.load(Ordering::Relaxed)) {
            port.activity.begin(work);
        }
    }

    /// Marks that the state machine runs `work`. Until the guard is dropped, calls that would wait for the node are
    /// refused.
    #[inline]
    pub(super) fn enter_apply<'a>(&'a self, activity: &'a Activity, work: Work) -> ApplyGuard<'a> {
        self.callbacks.is_applying.store(true, Ordering::Relaxed);
        activity.begin(work);
        ApplyGuard { is_applying: &self.callbacks.is_applying, activity }
    }
}

/// The current time and the deadline, on the driver's clock.
fn now_and_deadline(timeout: Option<f64>) -> PyResult<(u64, Option<u64>)> {
    let now_ns = now_ns();
    let Some(seconds) = timeout else { return Ok((now_ns, None)) };
    if seconds.is_nan() {
        return Err(PyValueError::new_err("timeout is not a number: give seconds, or None to wait for ever"));
    }
    // The cast saturates: a negative timeout is over at once, an infinite one never ends.
    Ok((now_ns, Some(now_ns.saturating_add((seconds * 1e9) as u64))))
}

/// Whether no time is left for a call. Such a call is not sent.
fn is_expired(timeout: Option<f64>) -> bool {
    timeout.is_some_and(|seconds| seconds <= 0.0)
}

fn refusal_error(refusal: Refusal) -> PyErr {
    match refusal {
        Refusal::New => NodeClosedError::new_err(("the node has not been started: await start() first", false)),
        Refusal::Closed => NodeClosedError::new_err(("the node is closed: make a new one", false)),
        Refusal::Failed(why) => errors::fatal_error(&why, Some(false)),
    }
}
