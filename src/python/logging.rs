//! Passes records to Python's `logging`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::{self, Write as _};

use parking_lot::Mutex;
use pyo3::call::PyCallArgs;
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

use super::exit::PythonCall;
use crate::interrupts;
use crate::system::clock;

/// A field's value.
#[derive(Clone, Debug, PartialEq, IntoPyObjectRef)]
pub enum Value {
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A float.
    Float(f64),
    /// A truth value.
    Bool(bool),
    /// Anything else, formatted.
    Text(String),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(value) => write!(f, "{value}"),
            Self::Uint(value) => write!(f, "{value}"),
            Self::Float(value) => write!(f, "{value}"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Text(value) => f.write_str(value),
        }
    }
}

/// A log record.
#[derive(Clone, Debug, PartialEq)]
pub struct LogRecord {
    /// Python's level number.
    pub level: u8,
    /// What follows `aioraft.` in the logger's name.
    pub target: String,
    /// The event's message.
    pub message: String,
    /// The event's other fields.
    pub fields: Vec<(Cow<'static, str>, Value)>,
    /// The Rust source file that logged it.
    pub file: Option<Cow<'static, str>>,
    /// The line in that file.
    pub line: u32,
    /// When it was logged: nanoseconds since the Unix epoch.
    pub wall_ns: u64,
}

/// Converts a record of slog for the logger `aioraft.<target>`.
pub fn record_from_slog(target: &str, level: u8, record: &slog::Record<'_>, values: &slog::OwnedKVList) -> LogRecord {
    use slog::KV as _;
    let mut fields = SlogFields(Vec::new());
    // The serializer below never fails.
    let _ = record.kv().serialize(record, &mut fields);
    let _ = values.serialize(record, &mut fields);
    LogRecord {
        level,
        target: target.to_owned(),
        message: record.msg().to_string(),
        fields: fields.0,
        file: Some(Cow::Borrowed(record.file())),
        line: record.line(),
        wall_ns: clock::wall_ns(),
    }
}

/// Removes the data of commands from `text`, the `Debug` form of a message or entry of raft-rs.
fn redact_data(text: &str) -> String {
    let mut parts = text.split("data: [");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (data, rest) = part.split_once(']').unwrap_or((part, ""));
        let bytes = data.split(',').filter(|byte| !byte.trim().is_empty()).count();
        redacted.push_str(&format!("data: <{bytes} bytes>{rest}"));
    }
    redacted
}

struct SlogFields(Vec<(Cow<'static, str>, Value)>);

impl SlogFields {
    // A cargo feature of slog decides whether its keys are static or owned strings. Copying the key works for both.
    fn put(&mut self, key: slog::Key, value: Value) -> slog::Result {
        self.0.push((Cow::Owned(key.to_string()), value));
        Ok(())
    }
}

impl slog::Serializer for SlogFields {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.put(key, Value::Text(redact_data(&value.to_string())))
    }

    fn emit_u64(&mut self, key: slog::Key, value: u64) -> slog::Result {
        self.put(key, Value::Uint(value))
    }

    fn emit_i64(&mut self, key: slog::Key, value: i64) -> slog::Result {
        self.put(key, Value::Int(value))
    }

    fn emit_usize(&mut self, key: slog::Key, value: usize) -> slog::Result {
        self.put(key, Value::Uint(value as u64))
    }

    fn emit_bool(&mut self, key: slog::Key, value: bool) -> slog::Result {
        self.put(key, Value::Bool(value))
    }
}

/// The exception of `error`, with its `__traceback__`. Before Python 3.12, `PyErr::value` lacks the frames through which
/// the exception has passed since an `except` last caught it.
pub fn with_traceback(py: Python<'_>, error: &PyErr) -> Py<PyBaseException> {
    error.clone_ref(py).into_value(py)
}

/// Python's loggers `aioraft.*`, each looked up once.
pub struct Loggers {
    get_logger: Py<PyAny>,
    cache: Mutex<HashMap<String, Py<PyAny>>>,
}

impl Loggers {
    /// Imports `logging`.
    pub fn new(py: Python<'_>) -> PyResult<Self> {
        let get_logger = py.import("logging")?.getattr("getLogger")?.unbind();
        Ok(Self { get_logger, cache: Mutex::default() })
    }

    /// The logger `aioraft.<target>`. The target `aioraft` stands for the logger `aioraft` itself.
    pub fn get<'py>(&self, py: Python<'py>, target: &str) -> PyResult<Bound<'py, PyAny>> {
        if let Some(logger) = self.cache.lock().get(target) {
            return Ok(logger.bind(py).clone());
        }
        let name = if target == "aioraft" { target.to_owned() } else { format!("aioraft.{target}") };
        let logger = self.get_logger.bind(py).call1((name,))?;
        self.cache.lock().insert(target.to_owned(), logger.clone().unbind());
        Ok(logger)
    }

    /// Logs an error with the exception that caused it. `message` is a format string and its arguments; `field` is the
    /// record's only field.
    pub fn error<'py>(
        &self,
        py: Python<'py>,
        target: &str,
        message: impl PyCallArgs<'py>,
        field: (&str, u64),
        cause: Option<&PyErr>,
    ) {
        let logged = self.get(py, target).and_then(|logger| {
            let fields = PyDict::new(py);
            fields.set_item(field.0, field.1)?;
            let extra = PyDict::new(py);
            extra.set_item("aioraft", fields)?;
            let keywords = PyDict::new(py);
            keywords.set_item("exc_info", cause.map(|cause| with_traceback(py, cause)))?;
            keywords.set_item("extra", extra)?;
            logger.call_method("error", message, Some(&keywords))
        });
        if let Err(error) = logged {
            interrupts::report(py, error, None);
        }
    }

    /// Logs `record` if its logger is enabled for that level.
    pub fn handle(&self, py: Python<'_>, record: &LogRecord) -> PyResult<()> {
        let _call = PythonCall::begin();
        let logger = self.get(py, &record.target)?;
        if !logger.call_method1("isEnabledFor", (record.level,))?.is_truthy()? {
            return Ok(());
        }
        let mut text = record.message.clone();
        let fields = PyDict::new(py);
        for (name, value) in &record.fields {
            // Writing to a string cannot fail.
            let _ = write!(text, " {name}={value}");
            fields.set_item(name, value)?;
        }
        let extra = PyDict::new(py);
        extra.set_item("aioraft", fields)?;
        let file = record.file.as_deref().unwrap_or("aioraft");
        // The logger's own method `log` would record the current time, and the event loop as the caller.
        let python_record = logger.call_method1(
            "makeRecord",
            (
                logger.getattr("name")?,
                record.level,
                file,
                record.line,
                text,
                PyTuple::empty(py),
                py.None(),
                py.None(),
                extra,
            ),
        )?;
        let created = record.wall_ns as f64 / 1e9;
        python_record.setattr("created", created)?;
        python_record.setattr("msecs", (record.wall_ns / 1_000_000 % 1_000) as f64)?;
        logger.call_method1("handle", (python_record,))?;
        Ok(())
    }
}
