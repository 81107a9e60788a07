//! `World`: a simulated cluster with Python state machines.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use parking_lot::Mutex;
use pyo3::exceptions::{PyException, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::app_channel::AppliedCommand;
use crate::bridge::convert::errors::RaftError;
use crate::bridge::state_machine::{ApplyFailed, BATCH, PyStateMachine};
use crate::hints::AnyDict;
use crate::once::intern;
use aioraft_sim::workloads::guest::{GUEST_BYTES_MAX, Guest, run_with_guest};

/// Check for signals once in this many events: every few milliseconds.
const EVENTS_PER_SIGNAL_CHECK: u32 = 512;

const NODE_COUNTS: std::ops::RangeInclusive<usize> = 2..=9;

/// A simulation of a cluster, for about a minute of virtual time. Private: use `aioraft.testing.Simulation`.
///
/// Raises ValueError unless there are 2 to 9 nodes.
#[pyclass(frozen, module = "aioraft._core")]
pub struct World {
    /// The seed of all random choices.
    #[pyo3(get)]
    seed: u64,
    nodes: usize,
    transcript: Mutex<Vec<String>>,
}

#[pymethods]
impl World {
    #[new]
    #[pyo3(signature = (seed: "int", nodes: "int"))]
    fn new(seed: u64, nodes: usize) -> PyResult<Self> {
        if !NODE_COUNTS.contains(&nodes) {
            return Err(PyValueError::new_err(format!(
                "a simulated cluster of {nodes} nodes: it can have {} to {}",
                NODE_COUNTS.start(),
                NODE_COUNTS.end()
            )));
        }
        Ok(Self { seed, nodes, transcript: Mutex::default() })
    }

    /// Run the simulation, and return figures about it.
    ///
    /// `guest` provides the commands and the state machines. `guest.command(now)` returns the next command, as bytes;
    /// `now` is virtual time in nanoseconds. `guest.start(now, node)` is called when a node starts, and returns its
    /// state machine, called `replica` below. Before the simulation applies entries, it sets `replica.now`. Like a
    /// node, it calls `replica.apply(entry)`, or `replica.apply_batch(entries)` if `replica.is_batch`.
    /// `replica.settle(value, error)` gets the result of each entry, in order. `replica.refuse(message, error)` is
    /// called if the node stops because it could not apply the next entry.
    ///
    /// Exceptions of `guest`, `settle`, `refuse` and signal handlers end the simulation and are raised here. The same
    /// holds if `apply` raises a BaseException that is not an Exception, such as KeyboardInterrupt. Raises RaftError
    /// for a fault of aioraft itself.
    #[pyo3(signature = (guest, record: "bool" = false))]
    fn run<'py>(&self, guest: &Bound<'py, PyAny>, record: bool) -> PyResult<AnyDict<'py>> {
        let py = guest.py();
        let first_error = Rc::new(Cell::new(None));
        let python_guest = PythonGuest {
            guest: guest.clone().unbind(),
            replicas: BTreeMap::new(),
            first_error: Rc::clone(&first_error),
            events: 0,
            is_over: false,
        };
        let outcome = run_with_guest(self.seed, self.nodes, Box::new(python_guest), record);
        *self.transcript.lock() = outcome.transcript;
        if let Some(error) = first_error.take() {
            return Err(error);
        }
        if let Some(violation) = outcome.violation {
            return Err(RaftError::new_err(format!(
                "the simulated world of seed {} with {} nodes found a bug in aioraft itself, not in the state \
                 machine: please report it with this text ({violation})",
                self.seed, self.nodes
            )));
        }
        let figures = PyDict::new(py);
        figures.set_item("seconds", outcome.seconds)?;
        figures.set_item("applied", outcome.figures.applied)?;
        figures.set_item("leaders", outcome.figures.leaders)?;
        figures.set_item("starts", outcome.figures.starts)?;
        figures.set_item("faults", outcome.faults.into_iter().collect::<BTreeMap<_, _>>())?;
        Ok(AnyDict(figures))
    }

    /// The events of the last `run` with `record`, one line each.
    #[getter]
    fn transcript(&self) -> Vec<String> {
        self.transcript.lock().clone()
    }
}

/// Implements the simulator's [`Guest`] by calling the Python object `guest`, which provides the commands and the state
/// machines.
struct PythonGuest {
    guest: Py<PyAny>,
    replicas: BTreeMap<usize, Replica>,
    /// The exception that has ended the simulation.
    first_error: Rc<Cell<Option<PyErr>>>,
    is_over: bool,
    events: u32,
}

struct Replica {
    object: Py<PyAny>,
    state_machine: PyStateMachine,
    settle: Py<PyAny>,
    refuse: Py<PyAny>,
}

impl PythonGuest {
    /// Ends the simulation. Only the first error is kept.
    fn end(&mut self, error: PyErr) {
        if !std::mem::replace(&mut self.is_over, true) {
            self.first_error.set(Some(error));
        }
    }

    fn next_command(&self, py: Python<'_>, now: u64) -> PyResult<Vec<u8>> {
        let command = self.guest.bind(py).call_method1("command", (now,))?;
        let command = command.cast_into::<PyBytes>()?;
        let bytes = command.as_bytes();
        if bytes.len() > GUEST_BYTES_MAX {
            return Err(PyValueError::new_err(format!(
                "a command of {} bytes: a simulation takes at most {GUEST_BYTES_MAX}",
                bytes.len()
            )));
        }
        Ok(bytes.to_vec())
    }

    fn start_replica(&self, py: Python<'_>, now: u64, machine: usize) -> PyResult<Replica> {
        // Machines are numbered from 0, and their nodes from 1.
        let replica = self.guest.bind(py).call_method1("start", (now, machine + 1))?;
        let is_batch = replica.getattr("is_batch")?.is_truthy()?;
        Ok(Replica {
            state_machine: PyStateMachine::new(&replica, is_batch, Default::default())?,
            settle: replica.getattr("settle")?.unbind(),
            refuse: replica.getattr("refuse")?.unbind(),
            object: replica.unbind(),
        })
    }
}

impl Replica {
    /// Applies `entries` at the virtual time `now`, and returns how many were applied. With fewer than all, the state
    /// machine has failed, and the simulator stops its node.
    fn apply(&self, py: Python<'_>, now: u64, entries: &[AppliedCommand]) -> PyResult<usize> {
        self.object.bind(py).setattr(intern!(py, "now"), now)?;
        let mut applied = 0;
        let size = if self.state_machine.is_batch { BATCH } else { 1 };
        for part in entries.chunks(size) {
            let outcomes = match part {
                [one] if !self.state_machine.is_batch => self.state_machine.apply(py, one).map(|outcome| vec![outcome]),
                many => self.state_machine.apply_batch(py, many),
            };
            match outcomes {
                Ok(outcomes) => {
                    for outcome in outcomes {
                        let (value, error) = match outcome {
                            Ok(value) => (Some(value), None),
                            Err(error) => (None, Some(error.into_value(py))),
                        };
                        self.settle.bind(py).call1((value, error))?;
                        applied += 1;
                    }
                }
                // A BaseException that is not an Exception, such as KeyboardInterrupt, is not a failure of `apply`. It
                // is raised to the caller of `run`.
                Err(ApplyFailed { cause: Some(cause), .. }) if !cause.is_instance_of::<PyException>(py) => {
                    return Err(cause);
                }
                Err(ApplyFailed { message, cause, .. }) => {
                    self.refuse.bind(py).call1((message, cause.map(|cause| cause.into_value(py))))?;
                    return Ok(applied);
                }
            }
        }
        Ok(applied)
    }
}

impl Guest for PythonGuest {
    fn command(&mut self, now: u64) -> Vec<u8> {
        if self.is_over {
            return Vec::new();
        }
        Python::attach(|py| self.next_command(py, now)).unwrap_or_else(|error| {
            self.end(error);
            Vec::new()
        })
    }

    fn start(&mut self, now: u64, machine: usize) {
        if self.is_over {
            return;
        }
        match Python::attach(|py| self.start_replica(py, now, machine)) {
            Ok(replica) => drop(self.replicas.insert(machine, replica)),
            Err(error) => self.end(error),
        }
    }

    fn apply(&mut self, now: u64, machine: usize, entries: &[AppliedCommand]) -> usize {
        if self.is_over {
            return 0;
        }
        let Some(replica) = self.replicas.get(&machine) else { return 0 };
        Python::attach(|py| replica.apply(py, now, entries)).unwrap_or_else(|error| {
            self.end(error);
            0
        })
    }

    fn should_continue(&mut self) -> bool {
        self.events += 1;
        if self.events.is_multiple_of(EVENTS_PER_SIGNAL_CHECK)
            && let Err(error) = Python::attach(|py| py.check_signals())
        {
            self.end(error);
        }
        !self.is_over
    }
}
