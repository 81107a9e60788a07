//! The known addresses of a peer. Any of them may be outdated, so all are tried.

/// The source of an address. The latest address of each source is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The peer itself, in a handshake.
    Advertised,
    /// This node has reached the peer there by dialling.
    Dialled,
    /// This node's configuration.
    Configured,
    /// The cluster's log, as far as this node has applied it.
    RaftLog,
    /// Another peer that has applied more of the log.
    Reported,
    /// An earlier run of this node has reached the peer there.
    Persisted,
}

/// Where a search through the seeds has found a node (rule M10).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovered {
    /// The seed, for which the node's certificate is valid.
    pub seed: String,
    /// The IP address and port, among those to which the seed has resolved.
    pub endpoint: String,
}

/// The addresses of one peer, in the order in which they are tried. A wrong address does no harm: the handshake checks
/// which node answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    known: Vec<(Source, String)>,
    /// Configured addresses whose node is not known: the peer may be at any of them.
    guesses: Vec<String>,
    /// It is not among the `known` addresses, because those decide which certificates may stand for the peer.
    discovered: Option<Discovered>,
}

impl Addresses {
    /// Sets the address of a source. Returns `true` if no source had this address before.
    ///
    /// New addresses are tried first. But the peer's own address ([`Source::Advertised`]) stays ahead of addresses that
    /// this node has dialled or received from another peer.
    pub fn learn(&mut self, source: Source, address: &str) -> bool {
        let is_new = !self.known().any(|known| known == address);
        self.known.retain(|(other, _)| *other != source);
        let is_advertised = matches!(self.known.first(), Some((Source::Advertised, _)));
        let at = usize::from(is_advertised && matches!(source, Source::Dialled | Source::Reported));
        self.known.insert(at, (source, address.to_owned()));
        is_new
    }

    /// Sets addresses to try after all known ones.
    pub fn set_guesses(&mut self, addresses: Vec<String>) {
        self.guesses = addresses;
    }

    /// Adds an address that this node has only configured. Unlike with [`Self::learn`], it is tried last.
    pub fn add_fallback(&mut self, address: &str) {
        self.known.push((Source::Configured, address.to_owned()));
    }

    /// Sets where a seed has led to the peer. Returns `true` if that address would not have been tried so far.
    pub fn set_discovered(&mut self, at: Discovered) -> bool {
        let is_new = !self.all().contains(&at.endpoint);
        self.discovered = Some(at);
        is_new
    }

    /// The seed that has led to `address`, unless that address is known anyway.
    pub fn seed_of(&self, address: &str) -> Option<&str> {
        let Discovered { seed, endpoint } = self.discovered.as_ref()?;
        (endpoint == address && !self.known().any(|known| known == address)).then_some(seed)
    }

    /// Records that the peer was reached at one of [`Self::all`]. A discovered address is kept only while it is needed.
    pub fn record_reached(&mut self, address: &str) {
        if self.seed_of(address).is_none() {
            self.learn(Source::Dialled, address);
            self.discovered = None;
        }
    }

    /// Whether there is no address at which the peer has been found or is expected.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty() && self.discovered.is_none()
    }

    /// The address to try first.
    pub fn first(&self) -> Option<&str> {
        self.known.first().map(|(_, address)| address.as_str())
    }

    /// The address from this source.
    pub fn by_source(&self, source: Source) -> Option<&str> {
        self.known.iter().find(|(other, _)| *other == source).map(|(_, address)| address.as_str())
    }

    /// All known addresses, without duplicates, in the order in which they are tried.
    pub fn known(&self) -> impl Iterator<Item = &str> {
        let is_first = |at: usize, address: &str| !self.known.iter().take(at).any(|(_, before)| before == address);
        let known = self.known.iter().enumerate();
        known.filter_map(move |(at, (_, address))| is_first(at, address).then_some(address.as_str()))
    }

    /// All known addresses, followed by the discovered one and the guesses, without duplicates.
    pub fn all(&self) -> Vec<String> {
        let mut all = self.known().map(str::to_owned).collect::<Vec<_>>();
        for address in self.discovered.iter().map(|at| &at.endpoint).chain(&self.guesses) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
    }
}

/// One configured address.
impl<T: AsRef<str> + ?Sized> From<&T> for Addresses {
    fn from(address: &T) -> Self {
        Self { known: vec![(Source::Configured, address.as_ref().to_owned())], ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_address_of_each_source_is_kept() {
        let mut addresses = Addresses::default();
        assert!(addresses.learn(Source::RaftLog, "old:1") && addresses.learn(Source::Configured, "new:1"));
        // Replaying the log reports all earlier addresses of the peer again.
        for place in 2..20 {
            assert!(addresses.learn(Source::RaftLog, &format!("old:{place}")));
        }
        assert_eq!(addresses.all(), ["old:19", "new:1"]);
        assert!(!addresses.learn(Source::Dialled, "new:1"), "another source has this address");
        assert_eq!(addresses.all(), ["new:1", "old:19"], "the address that was reached comes first");
        assert!(addresses.learn(Source::Advertised, "own:1"));
        assert!(addresses.learn(Source::Reported, "reported:1"));
        addresses.learn(Source::Dialled, "new:1");
        assert_eq!(addresses.all(), ["own:1", "new:1", "reported:1", "old:19"], "the peer's own address stays first");
        assert!(addresses.learn(Source::RaftLog, "moved:1"));
        assert_eq!(addresses.first(), Some("moved:1"));
        assert_eq!(addresses.by_source(Source::Dialled), Some("new:1"));
    }

    #[test]
    fn m10_a_discovered_address_never_becomes_a_known_one_by_being_dialled() {
        let mut addresses = Addresses::default();
        let at = Discovered { seed: "all:1".into(), endpoint: "10.0.0.2:1".into() };
        assert!(addresses.set_discovered(at.clone()) && !addresses.set_discovered(at) && !addresses.is_empty());
        addresses.learn(Source::RaftLog, "old:1");
        addresses.record_reached("10.0.0.2:1");
        assert_eq!(addresses.all(), ["old:1", "10.0.0.2:1"]);
        assert_eq!(addresses.known().collect::<Vec<_>>(), ["old:1"]);
        assert_eq!(["old:1", "10.0.0.2:1"].map(|address| addresses.seed_of(address)), [None, Some("all:1")]);
        addresses.record_reached("old:1");
        assert_eq!(addresses.all(), ["old:1"]);
    }

    #[test]
    fn guesses_are_tried_last_and_do_not_count_as_known() {
        let mut addresses = Addresses::default();
        addresses.learn(Source::Configured, "one:1");
        addresses.set_guesses(vec!["one:1".into(), "two:1".into()]);
        assert_eq!(addresses.all(), ["one:1", "two:1"]);
        assert_eq!(addresses.known().collect::<Vec<_>>(), ["one:1"]);
        assert!(addresses.learn(Source::Advertised, "two:1"));
    }
}
