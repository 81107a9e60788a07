//! `Machines`: simulated machines, on which the nodes and clients of this thread run in place of drivers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use aioraft_sim::hosted::{Host, Owner, address};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::app_channel::{AppChannel, Wake};
use crate::bridge::asyncio::futures::{Future, Futures};
use crate::bridge::asyncio::loop_waker::{LoopWaker, Readable};
use crate::bridge::convert::admin_answers::joined;
use crate::bridge::convert::driver_options::Start;
use crate::bridge::convert::errors::RaftError;
use crate::bridge::process::clock::{self, SimulatedClocks};
use crate::messages::admin::{AdminOperation, Answer};
use crate::node::identity::node_record::NodeRecord;
use crate::transport::admin::client::ToolCall;

/// Each machine has an address in one network of 256.
const MACHINES_MAX: usize = 255;

/// No Python code runs while this is borrowed.
struct Simulation {
    host: Host,
    machines: usize,
    /// The process whose Python code runs.
    current: Option<Owner>,
    began: Instant,
    clock_step: Duration,
    readable: Readable,
    last_descriptor: i32,
    requests: BTreeMap<u64, (Futures, Future)>,
}

thread_local! {
    static SIMULATION: RefCell<Option<Simulation>> = const { RefCell::new(None) };
}

/// Calls `act` if a simulated process runs on this thread.
fn in_process<T>(act: impl FnOnce(&mut Simulation, Owner) -> T) -> Option<T> {
    SIMULATION.with_borrow_mut(|it| it.as_mut().and_then(|it| it.current.map(|owner| act(it, owner))))
}

/// Calls `act` if this thread has a simulation with these machines.
fn with_machines<T>(machines: &[usize], act: impl FnOnce(&mut Simulation) -> T) -> PyResult<T> {
    let has_all = |it: &&mut Simulation| machines.iter().all(|machine| *machine < it.machines);
    SIMULATION
        .with_borrow_mut(|it| it.as_mut().filter(has_all).map(act))
        .ok_or_else(|| RaftError::new_err("this machine is in no world that runs on this thread"))
}

/// Whether a simulated process runs on this thread.
pub fn is_simulated() -> bool {
    in_process(|_, _| ()).is_some()
}

/// In a simulated process: a waker with a new simulated descriptor. Those count down from -2, so they never equal a
/// real descriptor.
pub fn new_waker() -> Option<LoopWaker> {
    in_process(|it, _| {
        it.last_descriptor -= 1;
        LoopWaker::simulated(it.last_descriptor, it.readable.clone())
    })
}

/// In a simulated process: starts a node or a client on its machine.
pub fn start(start: Start, application: Box<dyn Wake>) -> Option<AppChannel> {
    in_process(|Simulation { host, .. }, owner| match start {
        Start::Node(options) => host.start_node(owner, &options, application),
        #[cfg(feature = "echo")]
        Start::Echo(options) => host.start_node(owner, &options, application),
        Start::Client(options) => host.start_client(owner, *options, None, application),
        Start::SharedThreadClient(options, home) => host.start_client(owner, *options, Some(*home), application),
    })
}

/// In a simulated process: the node record on its machine's disk.
pub fn node_record(dir: &Path) -> Option<NodeRecord> {
    in_process(|it, owner| it.host.node_record(owner.machine, dir)).flatten()
}

/// In a simulated process: sends a request, and returns the future of `AdminClient.join` or `Machines.drain`.
pub fn request(py: Python<'_>, call: ToolCall) -> PyResult<Bound<'_, PyAny>> {
    let futures = Futures::new(&py.import("asyncio")?.call_method0("get_running_loop")?, true)?;
    let future = futures.create(py)?;
    let waiter = (futures, future.clone().unbind());
    in_process(|it, owner| it.requests.insert(it.host.send_request(owner.machine, call), waiter));
    Ok(future)
}

/// The machines, disks and network of this thread's simulation. Private: use `aioraft.testing.World`.
///
/// Times are virtual nanoseconds. Each reading of the clock that times a slice of work advances it by `clock_step`.
#[pyclass(frozen, module = "aioraft._core")]
pub struct Machines;

#[pymethods]
impl Machines {
    #[new]
    fn new(seed: u64, clock_step: u32, record: bool) -> PyResult<Self> {
        if SIMULATION.with_borrow(Option::is_some) {
            return Err(RaftError::new_err("a simulation is already running: run one after the other"));
        }
        SIMULATION.set(Some(Simulation {
            host: Host::new(seed, record),
            machines: 0,
            current: None,
            began: Instant::now(),
            clock_step: Duration::from_nanos(clock_step.into()),
            readable: Readable::default(),
            last_descriptor: -1,
            requests: BTreeMap::new(),
        }));
        Ok(Self)
    }

    /// Add a machine, and return its number and the address of its node.
    fn add(&self) -> PyResult<(usize, String)> {
        with_machines(&[], |it| {
            if it.machines == MACHINES_MAX {
                return Err(PyValueError::new_err(format!("a world has fewer than {MACHINES_MAX} machines")));
            }
            it.machines += 1;
            let machine = it.host.add_machine();
            Ok((machine, address(machine).to_string()))
        })?
    }

    /// Let machine 0 run any number of nodes, at the addresses and in the directories that they are given.
    fn use_loopback(&self) -> PyResult<()> {
        with_machines(&[0], |it| it.host.use_loopback())
    }

    /// Let this process run from `now` on. Return its machine's steady clock and wall clock.
    fn enter(&self, machine: usize, pid: u64, now: u64) -> PyResult<(u64, u64)> {
        with_machines(&[machine], |it| {
            let instant = it.began + Duration::from_nanos(now);
            let now = it.host.clocks(machine, now);
            it.current = Some(Owner { machine, pid });
            clock::set(Some(SimulatedClocks { now, instant, step: it.clock_step }));
            (now.boottime_ns, now.wall_ns)
        })
    }

    /// Run from `now` until `until`, or until a process has work. Return the time, and the descriptors of
    /// `loop.add_reader` that have become readable. Those are negative.
    fn run_until(&self, py: Python<'_>, now: u64, until: u64) -> PyResult<(u64, Vec<i32>)> {
        let (now, readable, ended) = with_machines(&[], |Simulation { host, readable, requests, .. }| {
            let now = host.run_until(now, until, || !readable.lock().is_empty());
            let ended = host.take_ended_requests().into_iter();
            let ended = ended.filter_map(|(number, end)| Some((requests.remove(&number)?, end))).collect::<Vec<_>>();
            (now, std::mem::take(&mut *readable.lock()), ended)
        })?;
        for ((futures, future), end) in ended {
            // `request` sends only drains and joins, so any other end is that of a join, or an error.
            if let Ok(Answer::Drain(drain)) = end {
                futures.resolve(py, future.bind(py), (drain.is_finished, drain.has_failed, drain.detail));
                continue;
            }
            match joined(end) {
                Ok(place) => futures.resolve(py, future.bind(py), place),
                Err(error) => futures.fail(py, future.bind(py), error),
            }
        }
        Ok((now, readable))
    }

    /// Send one request of `aioraft drain`; with None, of `--cancel`. Return a future of whether it has finished,
    /// whether it has failed, and the detail.
    fn drain<'py>(&self, py: Python<'py>, address: String, leave: Option<bool>) -> PyResult<Bound<'py, PyAny>> {
        let ask = leave.map_or(AdminOperation::CancelDrain(()), AdminOperation::Drain);
        request(
            py,
            ToolCall {
                endpoint: None,
                address,
                cluster: String::new(),
                ask,
                timeout: Duration::from_secs(1),
                tls: None,
            },
        )
    }

    /// End the node and the clients of a process at once.
    fn kill(&self, machine: usize, pid: u64, loses_power: bool) -> PyResult<()> {
        with_machines(&[machine], |it| it.host.kill(Owner { machine, pid }, loses_power))
    }

    /// Block the link from one machine to the other, or end one such block.
    fn block_link(&self, one: usize, other: usize, is_blocked: bool) -> PyResult<()> {
        with_machines(&[one, other], |it| it.host.block_link(one, other, is_blocked))
    }

    /// Delay each packet from the node on one machine to that on the other by up to `delay`.
    fn delay_link(&self, one: usize, other: usize, delay: u64) -> PyResult<()> {
        with_machines(&[one, other], |it| it.host.delay_link(one, other, delay))
    }

    /// Break all connections between two machines.
    fn break_connections(&self, one: usize, other: usize) -> PyResult<()> {
        with_machines(&[one, other], |it| it.host.break_connections(one, other))
    }

    /// Suspend the node and the clients on a machine.
    fn pause(&self, machine: usize, until: u64) -> PyResult<()> {
        with_machines(&[machine], |it| it.host.pause(machine, until))
    }

    /// Let each fsync on a machine take this long.
    fn slow_disk(&self, machine: usize, fsync: u64, until: u64) -> PyResult<()> {
        with_machines(&[machine], |it| it.host.slow_disk(machine, fsync, until))
    }

    /// Set the wall clock of a machine forward or back.
    fn shift_wall_clock(&self, machine: usize, by: i64) -> PyResult<()> {
        with_machines(&[machine], |it| it.host.shift_wall_clock(machine, by))
    }

    /// Return a hash of all packets and entries so far, and the numbers of applied commands, of elected leaders, and of
    /// restored snapshots.
    fn summary(&self) -> PyResult<(u64, u64, u64, u64)> {
        let (trace, figures) = with_machines(&[], |it| it.host.summary())?;
        Ok((trace, figures.applied, figures.leaders, figures.restored))
    }

    /// End the simulation. With `record`, return its events, one line each.
    fn close(&self) -> Vec<String> {
        clock::set(None);
        SIMULATION.take().map(|it| it.host.into_transcript()).unwrap_or_default()
    }
}
