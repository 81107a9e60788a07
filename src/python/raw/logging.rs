//! Passes raft-rs' log records to Python's logger `aioraft.raw`. raft-rs runs only inside calls from Python, so this
//! needs no queue.

use pyo3::prelude::*;

use crate::interrupts;
use crate::logging::{Loggers, record_from_slog};
use crate::once::FirstValue;

struct PythonDrain;

impl slog::Drain for PythonDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, values: &slog::OwnedKVList) -> Result<(), slog::Never> {
        static LOGGERS: FirstValue<Loggers> = FirstValue::new();
        let level = match record.level() {
            slog::Level::Critical => 50,
            slog::Level::Error => 40,
            slog::Level::Warning => 30,
            slog::Level::Info => 20,
            slog::Level::Debug => 10,
            slog::Level::Trace => 5,
        };
        Python::attach(|py| {
            let loggers = LOGGERS.get_or_try_init(py, || Loggers::new(py));
            let logged =
                loggers.and_then(|loggers| loggers.handle(py, &record_from_slog("raw", level, record, values)));
            if let Err(error) = logged {
                interrupts::report(py, error, None);
            }
        });
        Ok(())
    }
}

/// The logger for a new node.
pub fn logger() -> slog::Logger {
    slog::Logger::root(PythonDrain, slog::o!())
}
