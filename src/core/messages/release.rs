//! What the sender of a [`Hello`](super::Hello) says about its software: its release, and its capabilities.
//!
//! A new message, field or code gets a [`Capability`], and is sent only to a side that has named it. The code that
//! translates for the previous release belongs in [`crate::compat::release_0_6`]. What is stored needs a
//! [level](crate::state::feature_level) instead, because every member must be able to read it.

use std::fmt;

/// A release of aioraft: its major, minor and patch number. The default is this build's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u16, pub u16, pub u16);

impl Release {
    /// The release of this build.
    pub const OWN: Self = Self(
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    );
    /// The oldest release whose nodes, clients and tools work with this one (rule R1).
    pub const OLDEST_PEER: Self = Self(0, 6, 0);
    /// Stands for all releases before 0.6.0, whose handshakes do not tell them apart.
    pub const UNKNOWN: Self = Self(0, 0, 0);
}

/// Runs only at compile time.
const fn number(digits: &str) -> u16 {
    let Ok(number) = u16::from_str_radix(digits, 10) else { unreachable!() };
    number
}

impl Default for Release {
    fn default() -> Self {
        Self::OWN
    }
}

impl fmt::Display for Release {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}.{}", self.0, self.1, self.2)
    }
}

/// A part of the protocol that not every supported release has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// It sends and reads [`ReadFailure::NoReplica`](super::client::ReadFailure::NoReplica).
    NoReplicaCode,
    /// It sends and reads the `lineage` of [`Reply::Open`](super::client::Reply::Open).
    SessionLineage,
    /// It reads the commands of [level 10](crate::state::feature_level::STAMPS): stamps, request digests and outer fences.
    Stamps,
}

impl Capability {
    const ALL: [Self; 3] = [Self::NoReplicaCode, Self::SessionLineage, Self::Stamps];

    /// The name on the wire. It never changes, and has no spaces.
    fn name(self) -> &'static str {
        match self {
            Self::NoReplicaCode => "no-replica-code",
            Self::SessionLineage => "session-lineage",
            Self::Stamps => "stamps",
        }
    }
}

/// A set of [`Capability`]. The default is this build's, which has all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities([bool; Capability::ALL.len()]);

impl Capabilities {
    /// The empty set.
    pub const NONE: Self = Self([false; Capability::ALL.len()]);

    /// Whether the set contains `capability`.
    pub fn has(self, capability: Capability) -> bool {
        self.iter().any(|member| member == capability)
    }

    fn iter(self) -> impl Iterator<Item = Capability> {
        Capability::ALL.into_iter().zip(self.0).filter_map(|(capability, is_member)| is_member.then_some(capability))
    }

    /// The names, separated by spaces.
    pub(super) fn encode(self) -> String {
        self.iter().map(Capability::name).collect::<Vec<_>>().join(" ")
    }

    /// Reads [`Self::encode`]. Ignores the names that only other releases know.
    pub(super) fn decode(names: &str) -> Self {
        Self(Capability::ALL.map(|capability| names.split(' ').any(|name| name == capability.name())))
    }
}

impl Default for Capabilities {
    fn default() -> Self {
        Self([true; Capability::ALL.len()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_build_states_the_version_of_its_package() {
        assert!(env!("CARGO_PKG_VERSION").starts_with(&Release::OWN.to_string()));
    }

    #[test]
    fn capabilities_are_matched_by_their_whole_names_and_unknown_ones_are_ignored() {
        assert!(Capabilities::decode("of-a-later-release no-replica-code").has(Capability::NoReplicaCode));
        assert_eq!(Capabilities::decode("no-replica-codes"), Capabilities::NONE);
        for capabilities in [Capabilities::NONE, Capabilities::default()] {
            assert_eq!(Capabilities::decode(&capabilities.encode()), capabilities);
        }
    }
}
