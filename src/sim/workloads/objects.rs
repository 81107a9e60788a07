//! The state machine of the simulated application: registers, counters and queues. The check for linearizability
//! computes the correct answers with the same code.

use std::collections::{BTreeMap, VecDeque};

/// The key of an object, which also determines the object's kind.
pub type Key = u64;

/// The answer of an operation.
pub type Answer = Option<u64>;

/// What an operation does with its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ObjectAction {
    /// Sets a register. Returns its previous value.
    Write(u64),
    /// Sets a register to the second value if it holds the first. Returns its previous value.
    CompareAndSet(Option<u64>, u64),
    /// Adds to a counter. Returns its new value.
    Add(u64),
    /// Appends to a queue. Returns its new length.
    Push(u64),
    /// Removes the first value of a queue, and returns it.
    Pop,
    /// Returns the value of a register or counter, or the first value of a queue.
    Read,
}

/// An operation on an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Operation {
    pub key: Key,
    pub action: ObjectAction,
}

/// The kinds of objects. Consecutive keys cycle through them in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    /// Holds one value.
    Register,
    /// Holds a number.
    Counter,
    /// First in, first out.
    Queue,
}

/// The kind of the object with this key.
pub fn kind(key: Key) -> ObjectKind {
    match key % 3 {
        0 => ObjectKind::Register,
        1 => ObjectKind::Counter,
        _ => ObjectKind::Queue,
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Object {
    Register(Option<u64>),
    Counter(u64),
    Queue(VecDeque<u64>),
}

impl Object {
    /// The object before its first operation.
    pub fn new(key: Key) -> Self {
        match kind(key) {
            ObjectKind::Register => Self::Register(None),
            ObjectKind::Counter => Self::Counter(0),
            ObjectKind::Queue => Self::Queue(VecDeque::new()),
        }
    }

    pub fn act(&mut self, action: ObjectAction) -> Answer {
        match (self, action) {
            (Self::Register(value), ObjectAction::Write(new)) => value.replace(new),
            (Self::Register(value), ObjectAction::CompareAndSet(expected, new)) => {
                let before = *value;
                if before == expected {
                    *value = Some(new);
                }
                before
            }
            (Self::Register(value), ObjectAction::Read) => *value,
            (Self::Counter(value), ObjectAction::Add(by)) => {
                *value += by;
                Some(*value)
            }
            (Self::Counter(value), ObjectAction::Read) => Some(*value),
            (Self::Queue(queue), ObjectAction::Push(value)) => {
                queue.push_back(value);
                Some(queue.len() as u64)
            }
            (Self::Queue(queue), ObjectAction::Pop) => queue.pop_front(),
            (Self::Queue(queue), ObjectAction::Read) => queue.front().copied(),
            // No client requests any other combination.
            _ => None,
        }
    }
}

/// All objects of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Objects(BTreeMap<Key, Object>);

impl Objects {
    pub fn act(&mut self, operation: Operation) -> Answer {
        self.0.entry(operation.key).or_insert_with(|| Object::new(operation.key)).act(operation.action)
    }

    /// Copies the objects with these keys from `other`.
    pub fn copy_from(&mut self, other: &Self, keys: impl IntoIterator<Item = Key>) {
        self.0.extend(keys.into_iter().filter_map(|key| Some((key, other.0.get(&key)?.clone()))));
    }
}

impl Objects {
    /// Encodes all objects as 64-bit words.
    pub fn encode_words(&self, words: &mut Vec<u64>) {
        words.push(self.0.len() as u64);
        for (key, object) in &self.0 {
            words.push(*key);
            match object {
                Object::Register(value) => words.extend([u64::from(value.is_some()), value.unwrap_or(0)]),
                Object::Counter(value) => words.push(*value),
                Object::Queue(queue) => {
                    words.push(queue.len() as u64);
                    words.extend(queue);
                }
            }
        }
    }

    /// Decodes what [`Self::encode_words`] encoded. Returns `None` if words are missing or left over.
    pub fn decode_words(words: &mut impl Iterator<Item = u64>) -> Option<Self> {
        let mut objects = BTreeMap::new();
        for _ in 0..words.next()? {
            let key = words.next()?;
            let object = match kind(key) {
                ObjectKind::Register => {
                    let is_set = words.next()?;
                    let value = words.next()?;
                    Object::Register((is_set == 1).then_some(value))
                }
                ObjectKind::Counter => Object::Counter(words.next()?),
                ObjectKind::Queue => {
                    let len = words.next()?;
                    Object::Queue((0..len).map(|_| words.next()).collect::<Option<_>>()?)
                }
            };
            objects.insert(key, object);
        }
        words.next().is_none().then_some(Self(objects))
    }
}

/// The size of a command without its padding.
pub const UNPADDED_BYTES: usize = 40;

/// Encodes a command for the log: the number of its call, the operation, and padding.
pub fn encode(call: u64, operation: Operation, padding: usize) -> Vec<u8> {
    let (kind, first, second) = match operation.action {
        ObjectAction::Write(value) => (0, value, 0),
        ObjectAction::CompareAndSet(expected, new) => (1, expected.map_or(0, |it| it + 1), new),
        ObjectAction::Add(by) => (2, by, 0),
        ObjectAction::Push(value) => (3, value, 0),
        ObjectAction::Pop => (4, 0, 0),
        ObjectAction::Read => (5, 0, 0),
    };
    let mut bytes = Vec::with_capacity(UNPADDED_BYTES + padding);
    for word in [call, operation.key, kind, first, second] {
        bytes.extend_from_slice(&u64::to_le_bytes(word));
    }
    bytes.resize(UNPADDED_BYTES + padding, 0);
    bytes
}

/// Decodes what [`encode`] encoded.
pub fn decode(bytes: &[u8]) -> Option<(u64, Operation)> {
    let word = |at: usize| bytes.get(8 * at..8 * at + 8)?.try_into().ok().map(u64::from_le_bytes);
    let call = word(0)?;
    let key = word(1)?;
    let kind = word(2)?;
    let first = word(3)?;
    let second = word(4)?;
    let action = match kind {
        0 => ObjectAction::Write(first),
        1 => ObjectAction::CompareAndSet(first.checked_sub(1), second),
        2 => ObjectAction::Add(first),
        3 => ObjectAction::Push(first),
        4 => ObjectAction::Pop,
        5 => ObjectAction::Read,
        _ => return None,
    };
    Some((call, Operation { key, action }))
}
