//! Converts raft-rs' enums to members of `enum.IntEnum` classes, and back.

use std::marker::PhantomData;

use pyo3::exceptions::PyValueError;
#[cfg(feature = "stubs")]
use pyo3::inspect::PyStaticExpr;
use pyo3::prelude::*;
#[cfg(feature = "stubs")]
use pyo3::type_hint_identifier;
use pyo3::types::PyTuple;

use crate::once::FirstValue;

/// An `IntEnum` class of `aioraft.raw._classes` whose values are 0, 1, 2, ...
pub trait Enumerated {
    /// The class' name.
    const NAME: &'static str;
    /// The number of members.
    const COUNT: i32;
    /// The type in the stubs.
    #[cfg(feature = "stubs")]
    const HINT: PyStaticExpr;

    /// The members, in order.
    fn members() -> &'static FirstValue<Py<PyTuple>>;
}

/// A member of the class `E`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member<E>(i32, PhantomData<E>);

impl<E: Enumerated> Member<E> {
    /// The member with this value, if there is one.
    pub fn new(number: i32) -> Option<Self> {
        (0..E::COUNT).contains(&number).then_some(Self(number, PhantomData))
    }

    /// The first member.
    pub fn first() -> Self {
        Self(0, PhantomData)
    }

    /// The value.
    pub fn number(self) -> i32 {
        self.0
    }
}

impl<'py, E: Enumerated> IntoPyObject<'py> for Member<E> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    #[cfg(feature = "stubs")]
    const OUTPUT_TYPE: PyStaticExpr = E::HINT;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let members = E::members().get_or_try_init(py, || {
            let class = py.import("aioraft.raw._classes")?.getattr(E::NAME)?;
            let members = class.try_iter()?.collect::<PyResult<Vec<_>>>()?;
            PyResult::Ok(PyTuple::new(py, members)?.unbind())
        })?;
        members.bind(py).get_item(self.0 as usize)
    }
}

impl<'a, 'py, E: Enumerated> FromPyObject<'a, 'py> for Member<E> {
    type Error = PyErr;

    #[cfg(feature = "stubs")]
    const INPUT_TYPE: PyStaticExpr = E::HINT;

    fn extract(object: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let number = object.extract::<i32>()?;
        Self::new(number).ok_or_else(|| PyValueError::new_err(format!("{number} is not a valid {}", E::NAME)))
    }
}

macro_rules! int_enums {
    ($($(#[$doc:meta])* $name:ident: $count:literal,)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name;

        impl Enumerated for $name {
            const NAME: &'static str = stringify!($name);
            const COUNT: i32 = $count;
            #[cfg(feature = "stubs")]
            const HINT: PyStaticExpr = type_hint_identifier!("aioraft.raw._classes", stringify!($name));

            fn members() -> &'static FirstValue<Py<PyTuple>> {
                static MEMBERS: FirstValue<Py<PyTuple>> = FirstValue::new();
                &MEMBERS
            }
        }
    )*};
}

int_enums! {
    /// The type of an entry.
    EntryType: 3,
    /// The type of a message.
    MessageType: 19,
    /// Whether a membership change uses a joint configuration.
    ConfChangeTransition: 3,
    /// The type of a change of one member.
    ConfChangeType: 3,
    /// The role of a node.
    StateRole: 4,
    /// How a leader replicates to a follower.
    ProgressState: 3,
    /// How a leader confirms its leadership for a read.
    ReadOnlyOption: 2,
    /// Whether a snapshot has reached its receiver.
    SnapshotStatus: 2,
    /// The result of a vote.
    VoteResult: 3,
}

macro_rules! enum_conversions {
    ($name:ident and $rust:ty: $($variant:ident),*) => {
        impl From<$rust> for Member<$name> {
            fn from(value: $rust) -> Self {
                Self([$(<$rust>::$variant),*].iter().position(|it| *it == value).unwrap_or(0) as i32, PhantomData)
            }
        }

        impl From<Member<$name>> for $rust {
            fn from(member: Member<$name>) -> Self {
                [$(<$rust>::$variant),*].get(member.0 as usize).copied().unwrap_or([$(<$rust>::$variant),*][0])
            }
        }
    };
}

enum_conversions!(StateRole and ::raft::StateRole: Follower, Candidate, Leader, PreCandidate);
enum_conversions!(ProgressState and ::raft::ProgressState: Probe, Replicate, Snapshot);
enum_conversions!(ReadOnlyOption and ::raft::ReadOnlyOption: Safe, LeaseBased);
enum_conversions!(SnapshotStatus and ::raft::SnapshotStatus: Finish, Failure);

impl VoteResult {
    /// There is no majority yet.
    pub const PENDING: Member<Self> = Member(0, PhantomData);
    /// A majority is no longer possible.
    pub const LOST: Member<Self> = Member(1, PhantomData);
    /// A majority has agreed.
    pub const WON: Member<Self> = Member(2, PhantomData);

    /// Converts raft-rs' result, whose type is not public.
    pub fn from_raft(result: impl std::fmt::Debug) -> Member<Self> {
        match format!("{result:?}").as_str() {
            "Pending" => Self::PENDING,
            "Lost" => Self::LOST,
            _ => Self::WON,
        }
    }
}
