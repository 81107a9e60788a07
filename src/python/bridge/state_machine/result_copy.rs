//! Copies a result of `apply` or `query`, which may be a part of the state (rule C15).
//!
//! Lists, dicts and tuples are copied here. For any other class, `aioraft._binding._result_shapes` supplies a [`Shape`].
//! An object without one is shared. So are the keys of dicts and the members of sets, which must keep their hashes.
//!
//! Nothing here recurses, so a result may have any depth. A mutable object is first duplicated with its original
//! children, and these are replaced later. An immutable one is built after its children.

use std::collections::HashMap;

use pyo3::exceptions::{PyAttributeError, PyException};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple};

use super::entry::Entry;
use crate::once::{FirstValue, intern};

type Object<'py> = Bound<'py, PyAny>;

/// Return a copy of the containers and records in `result`, with their classes. Other objects are shared. Private.
#[pyfunction]
#[pyo3(signature = (result, /))]
pub fn copy_result<'py>(result: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    if is_scalar(result) {
        return Ok(result.clone());
    }
    let mut copier = Copier::default();
    let copy = copier.begin(result)?;
    while let Some(duplicate) = copier.unfinished.pop() {
        copier.replace_children(&duplicate)?;
    }
    Ok(copy)
}

/// As `copy_result`, if `entry` is in a batch and a call may need its result. Otherwise return `result`. That differs
/// between nodes, so the application's code must not see what this returns. Private.
#[pyfunction]
#[pyo3(signature = (entry: "object", result, /))]
pub fn copy_result_in_batch<'py>(entry: &Bound<'py, PyAny>, result: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    if !entry.cast::<Entry>().is_ok_and(|entry| entry.get().is_result_needed) {
        return Ok(result.clone());
    }
    match copy_result(result) {
        // Only some nodes make the copy, so its failure must not become the command's outcome.
        Err(error) if error.is_instance_of::<PyException>(result.py()) => {
            error.write_unraisable(result.py(), None);
            Ok(result.clone())
        }
        copy => copy,
    }
}

/// Whether `value` is of a common class that needs no copy.
#[inline]
pub fn is_scalar(value: &Object<'_>) -> bool {
    value.is_none()
        || value.is_exact_instance_of::<PyInt>()
        || value.is_exact_instance_of::<PyBytes>()
        || value.is_exact_instance_of::<PyString>()
        || value.is_exact_instance_of::<PyBool>()
        || value.is_exact_instance_of::<PyFloat>()
}

/// How to copy the instances of a class. `_result_shapes.py` documents the fields.
enum Shape<'py> {
    Shared,
    List,
    Dict,
    Tuple,
    Duplicated { duplicate: Object<'py>, slots: Bound<'py, PyTuple>, is_frozen: bool },
    Rebuilt { parts: Object<'py>, build: Object<'py> },
}

impl<'py> Shape<'py> {
    fn of(value: &Object<'py>) -> PyResult<Self> {
        static SHAPE_OF: FirstValue<Py<PyAny>> = FirstValue::new();
        if is_scalar(value) {
            return Ok(Self::Shared);
        }
        if value.is_exact_instance_of::<PyDict>() {
            return Ok(Self::Dict);
        }
        if value.is_exact_instance_of::<PyList>() {
            return Ok(Self::List);
        }
        if value.is_exact_instance_of::<PyTuple>() {
            return Ok(Self::Tuple);
        }
        let py = value.py();
        let shape_of = SHAPE_OF.get_or_try_init(py, || {
            PyResult::Ok(py.import("aioraft._binding._result_shapes")?.getattr("shape_of")?.unbind())
        })?;
        let Some(shape) = unless_refused(py, shape_of.bind(py).call1((value.get_type(),)))? else {
            return Ok(Self::Shared);
        };
        let Ok(fields) = shape.cast::<PyTuple>() else { return Ok(Self::Shared) };
        // Both shapes are named tuples, and differ in length.
        if fields.len() == 2 {
            let (parts, build) = fields.extract()?;
            return Ok(Self::Rebuilt { parts, build });
        }
        let (duplicate, slots, is_frozen) = fields.extract()?;
        Ok(Self::Duplicated { duplicate, slots, is_frozen })
    }
}

/// A new mutable object that still has the children of its original.
struct Duplicate<'py> {
    object: Object<'py>,
    /// Its `__dict__`.
    attributes: Option<Bound<'py, PyDict>>,
    /// The descriptors of its slots.
    slots: Option<Bound<'py, PyTuple>>,
}

/// An immutable object whose parts are being copied.
struct Rebuild<'py> {
    original: Object<'py>,
    /// The function of [`Shape::Rebuilt`]; `None` for a plain tuple.
    build: Option<Object<'py>>,
    parts: Bound<'py, PyTuple>,
    copies: Vec<Object<'py>>,
}

impl<'py> Rebuild<'py> {
    fn next_part(&self) -> Option<Object<'py>> {
        (self.copies.len() < self.parts.len()).then(|| self.parts.get_item(self.copies.len()).ok()).flatten()
    }

    fn finish(self) -> PyResult<Object<'py>> {
        let py = self.original.py();
        let is_unchanged = self.parts.iter().zip(&self.copies).all(|(part, copy)| part.is(copy));
        if is_unchanged && self.original.is_instance_of::<PyTuple>() {
            return Ok(self.original);
        }
        let copies = PyTuple::new(py, self.copies)?.into_any();
        let Some(build) = self.build else { return Ok(copies) };
        Ok(unless_refused(py, build.call1((&self.original, copies)))?.unwrap_or(self.original))
    }
}

/// The outcome of visiting one object.
enum Visit<'py> {
    Done(Object<'py>),
    NeedsParts(Rebuild<'py>),
}

/// The state of one copy.
#[derive(Default)]
struct Copier<'py> {
    /// Each original and its copy, by the original's address, which stays reserved as long as it is here.
    copies: HashMap<usize, (Object<'py>, Object<'py>)>,
    unfinished: Vec<Duplicate<'py>>,
}

impl<'py> Copier<'py> {
    /// Returns the copy of `value`. The mutable objects in it may still be `unfinished`.
    fn begin(&mut self, value: &Object<'py>) -> PyResult<Object<'py>> {
        let mut current = match self.visit(value)? {
            Visit::Done(copy) => return Ok(copy),
            Visit::NeedsParts(rebuild) => rebuild,
        };
        let mut enclosing = Vec::new();
        loop {
            if let Some(part) = current.next_part() {
                match self.visit(&part)? {
                    Visit::Done(copy) => current.copies.push(copy),
                    Visit::NeedsParts(inner) => enclosing.push(std::mem::replace(&mut current, inner)),
                }
                continue;
            }
            let original = current.original.clone();
            let copy = current.finish()?;
            self.remember(&original, &copy);
            let Some(outer) = enclosing.pop() else { return Ok(copy) };
            current = outer;
            current.copies.push(copy);
        }
    }

    fn visit(&mut self, value: &Object<'py>) -> PyResult<Visit<'py>> {
        if is_scalar(value) {
            return Ok(Visit::Done(value.clone()));
        }
        if let Some((_, copy)) = self.copies.get(&value.as_ptr().addr()) {
            return Ok(Visit::Done(copy.clone()));
        }
        let plain = |object| Duplicate { object, attributes: None, slots: None };
        let duplicate = match Shape::of(value)? {
            Shape::Shared => None,
            Shape::Dict => Some(plain(value.cast::<PyDict>()?.copy()?.into_any())),
            Shape::List => Some(plain(value.cast::<PyList>()?.as_sequence().to_list()?.into_any())),
            Shape::Duplicated { slots, is_frozen: true, .. } if has_only_shared_fields(value, &slots)? => None,
            Shape::Duplicated { duplicate, slots, .. } => duplicate_with(&duplicate, value, slots)?,
            Shape::Tuple => return Ok(self.visit_immutable(value, value.cast::<PyTuple>()?.clone(), None)),
            Shape::Rebuilt { parts, build } => match unless_refused(value.py(), parts.call1((value,)))? {
                Some(parts) => return Ok(self.visit_immutable(value, parts.cast_into()?, Some(build))),
                None => None,
            },
        };
        let Some(duplicate) = duplicate else { return Ok(Visit::Done(value.clone())) };
        let copy = duplicate.object.clone();
        self.remember(value, &copy);
        self.unfinished.push(duplicate);
        Ok(Visit::Done(copy))
    }

    fn visit_immutable(
        &mut self,
        value: &Object<'py>,
        parts: Bound<'py, PyTuple>,
        build: Option<Object<'py>>,
    ) -> Visit<'py> {
        // The rows of a database take this path.
        if value.is_instance_of::<PyTuple>() && parts.iter().all(|part| is_scalar(&part)) {
            return Visit::Done(value.clone());
        }
        // Until its copy is built, it stands for itself. That ends a cycle that has no duplicated object in it.
        self.remember(value, value);
        Visit::NeedsParts(Rebuild { original: value.clone(), build, copies: Vec::with_capacity(parts.len()), parts })
    }

    fn remember(&mut self, original: &Object<'py>, copy: &Object<'py>) {
        self.copies.insert(original.as_ptr().addr(), (original.clone(), copy.clone()));
    }

    /// Replaces the items and fields of `duplicate` with their copies. This bypasses the methods of its class.
    fn replace_children(&mut self, duplicate: &Duplicate<'py>) -> PyResult<()> {
        let object = &duplicate.object;
        if let Ok(dict) = object.cast::<PyDict>() {
            self.replace_values(dict)?;
        } else if let Ok(list) = object.cast::<PyList>() {
            for (position, item) in list.iter().enumerate().filter(|(_, item)| !is_scalar(item)) {
                list.set_item(position, self.begin(&item)?)?;
            }
        }
        // A dict may be its own `__dict__`, and its values must be copied only once.
        if let Some(attributes) = duplicate.attributes.as_ref().filter(|attributes| !attributes.is(object)) {
            self.replace_values(attributes)?;
        }
        for slot in duplicate.slots.iter().flatten() {
            if let Some(field) = read_slot(&slot, object)?.filter(|field| !is_scalar(field)) {
                slot.call_method1(intern!(object.py(), "__set__"), (object, self.begin(&field)?))?;
            }
        }
        Ok(())
    }

    fn replace_values(&mut self, dict: &Bound<'py, PyDict>) -> PyResult<()> {
        // The iterator panics if the dict changes, so no Python code may run before it has ended.
        let items: Vec<_> = dict.iter().filter(|(_, value)| !is_scalar(value)).collect();
        for (key, value) in items {
            let copy = self.begin(&value)?;
            if !copy.is(&value) {
                dict.set_item(key, copy)?;
            }
        }
        Ok(())
    }
}

/// Calls the function of [`Shape::Duplicated`]. Returns `None` if that gives no new object.
fn duplicate_with<'py>(
    duplicate: &Object<'py>,
    original: &Object<'py>,
    slots: Bound<'py, PyTuple>,
) -> PyResult<Option<Duplicate<'py>>> {
    let Some(object) = unless_refused(original.py(), duplicate.call1((original,)))? else { return Ok(None) };
    // A class's own `__copy__` may return anything, and the replacement of children must never change the state.
    if object.is(original) || !object.get_type().is(original.get_type()) {
        return Ok(None);
    }
    let of_original = attributes_of(original)?;
    let attributes = attributes_of(&object)?.filter(|own| !of_original.is_some_and(|other| other.is(own)));
    Ok(Some(Duplicate { object, attributes, slots: Some(slots) }))
}

/// Whether a frozen record needs no copy. It then keeps its identity, which matters for a constant.
fn has_only_shared_fields<'py>(record: &Object<'py>, slots: &Bound<'py, PyTuple>) -> PyResult<bool> {
    let mut fields: Vec<_> = attributes_of(record)?.iter().flatten().map(|(_, field)| field).collect();
    for slot in slots {
        fields.extend(read_slot(&slot, record)?);
    }
    for field in fields {
        if !matches!(Shape::of(&field)?, Shape::Shared) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn attributes_of<'py>(object: &Object<'py>) -> PyResult<Option<Bound<'py, PyDict>>> {
    let py = object.py();
    let attributes = unless_refused(py, object.getattr_opt(intern!(py, "__dict__")))?.flatten();
    Ok(attributes.and_then(|attributes| attributes.cast_into().ok()))
}

/// Returns `None` if the slot is empty.
fn read_slot<'py>(slot: &Object<'py>, object: &Object<'py>) -> PyResult<Option<Object<'py>>> {
    let py = object.py();
    match slot.call_method1(intern!(py, "__get__"), (object,)) {
        Err(error) if error.is_instance_of::<PyAttributeError>(py) => Ok(None),
        field => field.map(Some),
    }
}

/// Turns an `Exception` into `None`: an object that cannot be copied is shared, because its command has succeeded.
fn unless_refused<T>(py: Python<'_>, outcome: PyResult<T>) -> PyResult<Option<T>> {
    match outcome {
        Err(error) if error.is_instance_of::<PyException>(py) => Ok(None),
        outcome => outcome.map(Some),
    }
}
