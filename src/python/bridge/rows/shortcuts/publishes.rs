//! The shortcut for `Topic.publish`. `python/aioraft/objects/_topics/_messages.py` describes positions.

use pyo3::prelude::*;
use pyo3::types::PyList;

use super::apply_while;
use crate::bridge::arguments::Publish;
use crate::bridge::rows::key::Key;
use crate::bridge::rows::memory::check_room;
use crate::bridge::rows::subjects::drop_oldest_from_subjects;
use crate::bridge::rows::Rows;

/// The rows of a `Topic`: `_items`, `_by_subject` and `_dropped`.
type Tables<'py> = (Bound<'py, Rows>, Bound<'py, Rows>, Bound<'py, Rows>);

/// A topic's `keep` and `max_bytes`, where 0 means no limit; and for how many subjects it remembers a dropped message.
type Limits = (usize, usize, usize);

/// None in MessagePack, the value of each row of `_by_subject`.
const NIL: &[u8] = &[0xc0];

/// The digits with which a position begins: those of its index, of which the first are those of its epoch.
const INDEX_DIGITS: usize = 16;
const EPOCH_DIGITS: usize = 4;
/// Where the salt of a position begins.
const SALT_START: usize = 20;

/// Applies the publishes with the header `head` that add a message and drop at most one. Values are stored after
/// `prefix`. Private.
#[pyclass(frozen, module = "aioraft._core")]
pub struct PublishShortcut {
    head: Vec<u8>,
    prefix: Vec<u8>,
}

#[pymethods]
impl PublishShortcut {
    #[new]
    #[pyo3(signature = (head: "bytes", prefix: "bytes"))]
    fn new(head: &[u8], prefix: &[u8]) -> Self {
        Self { head: head.to_vec(), prefix: prefix.to_vec() }
    }

    /// Apply such entries from `start` on, up to the replicated time `due`. `newest` is the position of an earlier
    /// message. Return the subject and the position of each new one.
    #[pyo3(signature = (entries: "list[Entry]", start, due, tables, limits, newest))]
    fn apply_entries(
        &self,
        entries: &Bound<'_, PyList>,
        start: usize,
        due: f64,
        tables: Tables<'_>,
        limits: Limits,
        newest: &str,
    ) -> PyResult<Vec<(String, String)>> {
        let (items, by_subject, dropped) = (tables.0.get(), tables.1.get(), tables.2.get());
        let mut published = Vec::new();
        apply_while(entries, start, due, &self.head, |entry, arguments| {
            let Some(publish) = Publish::read(arguments) else { return Ok(false) };
            let Some(position) = position_in_same_epoch(newest, entry.qualified_index()) else { return Ok(false) };
            let row = publish.to_row(entry.timestamp(), &self.prefix);
            let Some(drops_oldest) = drops_oldest(items, dropped, position.len() + row.len(), limits)? else {
                return Ok(false);
            };
            // Without room, the ordinary way raises the MemoryError, for the right entry.
            if check_room(2 * row.len()).is_err() {
                return Ok(false);
            }
            let subject_key = [publish.subject.as_bytes(), b"\0", position.as_bytes()].concat();
            items.0.lock().keyed_mut()?.set(&Key::of_stored(position.as_bytes().into()), &row[..].into());
            by_subject.0.lock().keyed_mut()?.set(&Key::of_stored(subject_key[..].into()), &NIL.into());
            if drops_oldest {
                let oldest = drop_oldest_from_subjects(items, by_subject, dropped)?;
                items.0.lock().keyed_mut()?.remove(&oldest);
            }
            published.push((publish.subject.to_owned(), position));
            Ok(true)
        })?;
        Ok(published)
    }
}

/// The position of the first message in the entry `index`. `None` unless it keeps the salt of the position `earlier`.
fn position_in_same_epoch(earlier: &str, index: u64) -> Option<String> {
    let position = format!("{index:016x}0000{}", earlier.get(SALT_START..)?);
    let is_later_entry = position.get(..INDEX_DIGITS) > earlier.get(..INDEX_DIGITS);
    (is_later_entry && position.get(..EPOCH_DIGITS) == earlier.get(..EPOCH_DIGITS)).then_some(position)
}

/// Whether a new message of `added_bytes` makes the topic drop its oldest one. `None` if the topic must do more: drop
/// several, or forget a subject.
fn drops_oldest(items: &Rows, dropped: &Rows, added_bytes: usize, limits: Limits) -> PyResult<Option<bool>> {
    let (keep, max_bytes, dropped_subjects_max) = limits;
    let exceeds = |count, bytes| (0 < keep && keep < count) || (0 < max_bytes && max_bytes < bytes && count > 1);
    let (count, bytes) = items.size();
    if !exceeds(count + 1, bytes + added_bytes) {
        return Ok(Some(false));
    }
    let oldest_bytes =
        items.0.lock().keyed()?.rows_from(0).next().map(|it| it.to_key().size_bytes() + it.value().len());
    let is_enough = oldest_bytes.is_some_and(|oldest| !exceeds(count, (bytes + added_bytes).saturating_sub(oldest)));
    Ok((is_enough && dropped.size().0 < dropped_subjects_max).then_some(true))
}
