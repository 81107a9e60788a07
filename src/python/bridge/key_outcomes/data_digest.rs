//! `DataDigest`: digests Python data, by which a retry is told from another request with the same idempotency key.
//!
//! `aioraft.objects._codec._data_digests` describes the digest, and says how each class is read. Replicas store
//! digests, so all that goes into them is a format.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple};
use twox_hash::XxHash3_64;

use crate::bridge::convert::payload::to_bytes;

type Object<'py> = Bound<'py, PyAny>;

const HASH_BYTES: usize = 6;

/// The checksums of further optional parts are left out. They still count for the hash of all parts.
const OPTIONAL_PARTS_MAX: usize = 40;

/// How deeply a value is read. Each further limit is tried if the one before leads to too many repeats.
const DEPTH_LIMITS: [usize; 5] = [100, 8, 4, 2, 1];

/// How often containers may be reached again. A value that is only shared must count as its copies do, but the paths
/// through a dense graph would take for ever.
const REPEATS_MAX: usize = 200_000;
const REPEATS_WITH_CYCLE_MAX: usize = 10_000;

/// The kinds of values. Equal values are of one kind, even if their classes differ.
#[derive(Clone, Copy)]
enum Kind {
    None = 1,
    Bool = 2,
    Integer = 3,
    LongInteger = 4,
    Float = 5,
    Text = 6,
    Bytes = 7,
    Sequence = 8,
    Set = 9,
    Dict = 10,
    Record = 11,
    /// A container that contains itself, or is too deep.
    Unread = 12,
}

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, bytes)
}

/// Returns a hash of two words, in which their order counts.
fn mix(first: u64, second: u64) -> u64 {
    XxHash3_64::oneshot([first.to_le_bytes(), second.to_le_bytes()].as_flattened())
}

/// The hashes of a value, without and with its optional parts.
#[derive(Clone, Copy)]
struct Hashes {
    required: u64,
    all: u64,
}

impl Hashes {
    fn of(word: u64) -> Self {
        Self { required: word, all: word }
    }

    /// Adds a value whose position counts.
    fn then(self, next: Self) -> Self {
        Self { required: mix(self.required, next.required), all: mix(self.all, next.all) }
    }

    /// Adds a value whose position does not count.
    fn plus(self, other: Self) -> Self {
        Self { required: self.required.wrapping_add(other.required), all: self.all.wrapping_add(other.all) }
    }
}

/// Where a value is.
#[derive(Clone, Copy)]
struct Place {
    /// A hash of the names of the fields that lead to it. It identifies an optional part.
    path: u64,
    /// A hash of the positions and keys that lead to it.
    position: u64,
}

impl Place {
    fn at(self, position: u64) -> Self {
        Self { position: mix(self.position, position), ..self }
    }
}

/// Reads one value, down to a depth.
struct Walk<'a, 'py> {
    form_of: &'a Object<'py>,
    seed: u64,
    names_classes: bool,
    depth_limit: usize,
    /// The addresses of the containers that lead to the present value, and of all that were read.
    ancestors: Vec<usize>,
    seen: HashSet<usize>,
    repeats: usize,
    has_cycle: bool,
    optional_parts: BTreeMap<u16, u32>,
}

impl<'py> Walk<'_, 'py> {
    fn leaf(&self, kind: Kind, bytes: &[u8]) -> Hashes {
        Hashes::of(hash(self.seed.wrapping_add(kind as u64), bytes))
    }

    /// Reads a value of a builtin scalar class; `None` for any other.
    fn plain(&self, value: &Object<'py>) -> PyResult<Option<Hashes>> {
        let hashes = if let Ok(text) = value.cast_exact::<PyString>() {
            self.leaf(Kind::Text, &utf8_of(text)?)
        } else if value.is_exact_instance_of::<PyInt>() {
            match value.extract::<i64>() {
                Ok(number) => self.leaf(Kind::Integer, &number.to_le_bytes()),
                Err(_) => self
                    .leaf(Kind::LongInteger, value.call_method1("__format__", ("x",))?.extract::<&str>()?.as_bytes()),
            }
        } else if value.is_none() {
            self.leaf(Kind::None, &[])
        } else if let Ok(flag) = value.cast_exact::<PyBool>() {
            self.leaf(Kind::Bool, &[flag.is_true().into()])
        } else if let Ok(bytes) = value.cast_exact::<PyBytes>() {
            self.leaf(Kind::Bytes, bytes.as_bytes())
        } else if let Ok(number) = value.cast_exact::<PyFloat>() {
            match number.value() {
                whole if whole.fract() == 0.0 => return self.plain(&value.call_method0("__int__")?),
                nan if nan.is_nan() => self.leaf(Kind::Float, &[]),
                fraction => self.leaf(Kind::Float, &fraction.to_le_bytes()),
            }
        } else {
            return Ok(None);
        };
        Ok(Some(hashes))
    }

    /// Reads any value; `None` if it is not data.
    fn value(&mut self, value: &Object<'py>, place: Place) -> PyResult<Option<Hashes>> {
        if let Some(hashes) = self.plain(value)? {
            return Ok(Some(hashes));
        }
        let (form, reader): (Object<'py>, Object<'py>) = self.form_of.call1((value.get_type(),))?.extract()?;
        let read = match form.extract::<&str>()? {
            "scalar" => return self.plain(&reader.call1((value,))?),
            "sequence" => Self::sequence,
            "set" => Self::set,
            "dict" => Self::dict,
            "record" => Self::record,
            _ => return Ok(None),
        };
        let address = value.as_ptr().addr();
        let is_cycle = self.ancestors.contains(&address);
        self.has_cycle |= is_cycle;
        self.repeats += usize::from(!self.seen.insert(address) && !is_cycle);
        if is_cycle || self.ancestors.len() >= self.depth_limit || self.has_given_up() {
            return Ok(Some(self.leaf(Kind::Unread, &[])));
        }
        self.ancestors.push(address);
        let hashes = read(self, value, &reader, place);
        self.ancestors.pop();
        hashes.map(Some)
    }

    /// Whether the result is of no use. That does not depend on the order in which sets and dicts are read.
    fn has_given_up(&self) -> bool {
        self.repeats > if self.has_cycle { REPEATS_WITH_CYCLE_MAX } else { REPEATS_MAX }
    }

    fn sequence(&mut self, value: &Object<'py>, as_list: &Object<'py>, place: Place) -> PyResult<Hashes> {
        let mut hashes = self.leaf(Kind::Sequence, &[]);
        for item in as_list.call1((value,))?.cast_into::<PyList>()? {
            // What is not data takes no position.
            if let Some(item) = self.value(&item, place.at(hashes.required))? {
                hashes = hashes.then(item);
            }
        }
        Ok(hashes)
    }

    fn set(&mut self, value: &Object<'py>, as_list: &Object<'py>, place: Place) -> PyResult<Hashes> {
        let mut sum = Hashes::of(0);
        for element in as_list.call1((value,))?.cast_into::<PyList>()? {
            if let Some(element) = self.value(&element, place)? {
                sum = sum.plus(element);
            }
        }
        Ok(self.leaf(Kind::Set, &[]).then(sum))
    }

    fn dict(&mut self, value: &Object<'py>, as_dict: &Object<'py>, place: Place) -> PyResult<Hashes> {
        let mut sum = Hashes::of(0);
        // Reading a value may run Python code, so this iterates over a copy.
        for item in as_dict.call1((value,))?.cast_into::<PyDict>()?.items() {
            let (key, value): (Object<'py>, Object<'py>) = item.extract()?;
            if let Some(key) = self.value(&key, place)?
                && let Some(value) = self.value(&value, place.at(key.required))?
            {
                sum = sum.plus(key.then(value));
            }
        }
        Ok(self.leaf(Kind::Dict, &[]).then(sum))
    }

    fn record(&mut self, value: &Object<'py>, class: &Object<'py>, place: Place) -> PyResult<Hashes> {
        let (class_name, fields): (Bound<'py, PyString>, Bound<'py, PyTuple>) = class.extract()?;
        let mut hashes =
            self.leaf(Kind::Record, if self.names_classes { class_name.to_str()?.as_bytes() } else { &[] });
        for field in fields {
            let (name, is_optional, read): (Bound<'py, PyString>, bool, Object<'py>) = field.extract()?;
            let content = read.call1((value, &name, value.py().None()))?;
            hashes = self.add_field(hashes, name.to_str()?, &content, is_optional, place)?;
        }
        Ok(hashes)
    }

    /// Returns `hashes` with a named value, which counts as None if it is not data.
    fn add_field(
        &mut self,
        hashes: Hashes,
        name: &str,
        value: &Object<'py>,
        is_optional: bool,
        place: Place,
    ) -> PyResult<Hashes> {
        let place = Place { path: hash(place.path, name.as_bytes()), ..place };
        let content = self.value(value, place)?.unwrap_or_else(|| self.leaf(Kind::None, &[]));
        let field = Hashes::of(place.path).then(content);
        if !is_optional {
            return Ok(hashes.then(field));
        }
        let checksum = self.optional_parts.entry(place.path as u16).or_default();
        *checksum = checksum.wrapping_add(mix(place.position, field.required) as u32);
        Ok(Hashes { all: mix(hashes.all, field.all), ..hashes })
    }
}

/// Returns a text in UTF-8, with any lone surrogates.
fn utf8_of<'a>(text: &'a Bound<'_, PyString>) -> PyResult<Cow<'a, [u8]>> {
    match text.to_str() {
        Ok(text) => Ok(text.as_bytes().into()),
        Err(_) => Ok(text.call_method1("encode", ("utf-8", "surrogatepass"))?.extract::<Vec<u8>>()?.into()),
    }
}

/// Collects values, and returns their digest. Private: see `aioraft.objects._codec._data_digests.new_digest`.
#[pyclass(module = "aioraft._core")]
pub struct DataDigest {
    form_of: Py<PyAny>,
    seed: u64,
    names_classes: bool,
    hashes: Hashes,
    optional_parts: BTreeMap<u16, u32>,
    /// Whether a container or a record was added, so that the same values may have another digest later.
    #[pyo3(get)]
    is_mutable: bool,
}

#[pymethods]
impl DataDigest {
    #[new]
    #[pyo3(signature = (form_of: "object", salt: "str", names_classes: "bool", /))]
    fn new(form_of: Py<PyAny>, salt: &Bound<'_, PyString>, names_classes: bool) -> PyResult<Self> {
        let seed = hash(0, &utf8_of(salt)?);
        let optional_parts = BTreeMap::new();
        Ok(Self { form_of, seed, names_classes, hashes: Hashes::of(seed), optional_parts, is_mutable: false })
    }

    /// Add a value under a name of its own. The order of the calls counts too.
    #[pyo3(signature = (name: "str", value: "object", /, *, is_optional: "bool" = false))]
    fn add(&mut self, name: &str, value: &Object<'_>, is_optional: bool) -> PyResult<()> {
        for depth_limit in DEPTH_LIMITS {
            let mut walk = Walk {
                form_of: self.form_of.bind(value.py()),
                seed: self.seed,
                names_classes: self.names_classes,
                depth_limit,
                ancestors: Vec::new(),
                seen: HashSet::new(),
                repeats: 0,
                has_cycle: false,
                optional_parts: self.optional_parts.clone(),
            };
            let hashes = walk.add_field(self.hashes, name, value, is_optional, Place { path: 0, position: 0 })?;
            self.is_mutable |= !walk.seen.is_empty();
            if !walk.has_given_up() {
                self.hashes = hashes;
                self.optional_parts = walk.optional_parts;
                break;
            }
        }
        Ok(())
    }

    /// Return the digest of the values that were added.
    fn finish<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let Hashes { required, all } = self.hashes;
        let mut digest = [&required.to_le_bytes()[..HASH_BYTES], &all.to_le_bytes()[..HASH_BYTES]].concat();
        for (path, checksum) in self.optional_parts.iter().take(OPTIONAL_PARTS_MAX) {
            digest.extend(path.to_le_bytes());
            digest.extend(checksum.to_le_bytes());
        }
        to_bytes(py, &digest)
    }
}
