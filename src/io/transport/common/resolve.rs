//! Name lookup, for peers, seeds, clients and tools.
//!
//! A name is looked up again for each attempt to connect, because its addresses may change. That can take longer than
//! an attempt may wait: if the first name server is down, the system asks the next one only after five seconds. So a
//! lookup outlives the attempt that began it, and later attempts use its answer.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::system::blocking;

/// A lookup that takes this long is slow. This is the shortest time that any attempt to connect waits for one.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);
/// For this long after a slow lookup, attempts use its answer without waiting for the next lookup.
const SLOW_ANSWER_LIFETIME: Duration = Duration::from_secs(60);
/// A lookup that takes this long no longer prevents another one of its name.
const HUNG_LOOKUP: Duration = Duration::from_secs(60);
/// With this many names, those without a lookup in progress are forgotten.
const NAMES_MAX: usize = 4096;

/// Looks up `host:port`, and blocks until it has the result.
type Source = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;
/// Has a value once the lookup has ended. The error is text, because all waiting attempts get a copy.
type Outcome = watch::Receiver<Option<Result<Vec<SocketAddr>, String>>>;

/// Resolves `host:port`. Its clones share their lookups and answers.
#[derive(Clone)]
pub struct Resolver {
    source: Arc<Source>,
    names: Arc<Mutex<BTreeMap<String, Name>>>,
    /// [`SLOW_LOOKUP`], except in tests.
    slow_lookup: Duration,
}

#[derive(Default)]
struct Name {
    /// The answer to the last lookup that has ended; `None` if that has failed.
    answer: Option<Answer>,
    /// The last lookup that was started on another thread.
    lookup: Option<Lookup>,
}

struct Answer {
    endpoints: Vec<SocketAddr>,
    received_at: Instant,
    was_slow: bool,
}

struct Lookup {
    started_at: Instant,
    outcome: Outcome,
}

impl Name {
    fn lookup_in_progress(&self) -> Option<&Lookup> {
        // The lookup drops its sender when it ends, or if it cannot start.
        let is_running = |lookup: &&Lookup| lookup.outcome.has_changed().is_ok();
        self.lookup.as_ref().filter(is_running).filter(|lookup| lookup.started_at.elapsed() < HUNG_LOOKUP)
    }
}

impl Resolver {
    /// A resolver that gets its answers from `source`, which may block.
    pub fn new(source: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { source: Arc::new(source), names: Arc::default(), slow_lookup: SLOW_LOOKUP }
    }

    /// The operating system's resolver, which all nodes, clients and tools of this process share.
    pub fn system() -> Self {
        /// A process ID, and that process's resolver. A forked child makes its own, because it inherits the parent's
        /// lookups and lock without their threads. For the same reason, no lock protects this pointer.
        static SHARED: AtomicPtr<(u32, Resolver)> = AtomicPtr::new(std::ptr::null_mut());

        let process = std::process::id();
        // SAFETY: the pointer is null, or is from `Box::into_raw` below. Its target is never changed or freed.
        if let Some((owner, resolver)) = unsafe { SHARED.load(Ordering::Acquire).as_ref() }
            && *owner == process
        {
            return resolver.clone();
        }
        // If two threads get here at once, one of them just does not share its answers.
        let resolver = Self::new(|address| Ok(address.to_socket_addrs()?.collect()));
        SHARED.store(Box::into_raw(Box::new((process, resolver.clone()))), Ordering::Release);
        resolver
    }

    /// Returns the IP addresses of `address`. If the lookup takes longer than `limit`, returns the previous answer.
    ///
    /// # Errors
    /// The lookup has failed, or it is late and there is no previous answer.
    pub(crate) async fn resolve(&self, address: &str, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Some(endpoints) = self.resolve_without_waiting(address) {
            return Ok(endpoints);
        }
        let mut outcome = self.start_lookup(address);
        let Ok(ended) = timeout(limit, outcome.wait_for(Option::is_some)).await else {
            let previous = self.names().get(address).and_then(|name| Some(name.answer.as_ref()?.endpoints.clone()));
            return previous.ok_or_else(|| {
                io::Error::new(io::ErrorKind::TimedOut, format!("no name server has answered within {limit:?}"))
            });
        };
        match ended.ok().and_then(|result| result.clone()) {
            Some(result) => result.map_err(io::Error::other),
            None => Err(io::Error::other("no thread can be started for the lookup")),
        }
    }

    /// As [`Self::resolve`], for a tool. It makes only one attempt, so it waits for as long as the system does.
    ///
    /// # Errors
    /// The lookup has failed.
    pub(crate) fn resolve_blocking(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        self.resolve_without_waiting(address).map_or_else(|| self.look_up(address), Ok)
    }

    /// Begins to look up an address that may be dialled later.
    pub(crate) fn prefetch(&self, address: &str) {
        if address.parse::<SocketAddr>().is_err() {
            self.start_lookup(address);
        }
    }

    /// Resolves an IP address, or a name whose last lookup was slow. That name is looked up again for the next attempt.
    fn resolve_without_waiting(&self, address: &str) -> Option<Vec<SocketAddr>> {
        if let Ok(endpoint) = address.parse() {
            return Some(vec![endpoint]);
        }
        let endpoints = self.recent_slow_answer(address)?;
        self.start_lookup(address);
        Some(endpoints)
    }

    fn recent_slow_answer(&self, address: &str) -> Option<Vec<SocketAddr>> {
        let names = self.names();
        let answer = names.get(address)?.answer.as_ref()?;
        (answer.was_slow && answer.received_at.elapsed() < SLOW_ANSWER_LIFETIME).then(|| answer.endpoints.clone())
    }

    /// Looks `address` up on another thread, unless that is in progress.
    fn start_lookup(&self, address: &str) -> Outcome {
        let mut names = self.names();
        let name = entry(&mut names, address);
        if let Some(lookup) = name.lookup_in_progress() {
            return lookup.outcome.clone();
        }
        let (sender, outcome) = watch::channel(None);
        name.lookup = Some(Lookup { started_at: Instant::now(), outcome: outcome.clone() });
        drop(names);
        let resolver = self.clone();
        let address = address.to_owned();
        blocking::try_start(move || {
            sender.send_replace(Some(resolver.look_up(&address).map_err(|error| error.to_string())));
        });
        outcome
    }

    /// Asks the source on this thread, and records its answer.
    fn look_up(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let started_at = Instant::now();
        let result = (self.source)(address);
        let received_at = Instant::now();
        let was_slow = received_at.duration_since(started_at) >= self.slow_lookup;
        let answer = result.as_ref().ok().map(|found| Answer { endpoints: found.clone(), received_at, was_slow });
        entry(&mut self.names(), address).answer = answer;
        result
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the entry of `address`, and adds it if necessary.
fn entry<'a>(names: &'a mut BTreeMap<String, Name>, address: &str) -> &'a mut Name {
    if names.len() >= NAMES_MAX && !names.contains_key(address) {
        names.retain(|_, name| name.lookup_in_progress().is_some());
    }
    names.entry(address.to_owned()).or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::mpsc;

    use super::*;

    const NAME: &str = "node.example:7400";
    const BRIEFLY: Duration = Duration::from_millis(1);
    const LONG: Duration = Duration::from_secs(30);

    /// A resolver whose lookups end when the test answers them.
    struct Fixture {
        resolver: Resolver,
        answers: mpsc::Sender<io::Result<Vec<SocketAddr>>>,
        lookups: Arc<AtomicUsize>,
    }

    impl Fixture {
        fn new(slow_lookup: Duration) -> Self {
            let (answers, receiver) = mpsc::channel();
            let receiver = Mutex::new(receiver);
            let lookups = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&lookups);
            let resolver = Resolver::new(move |_| {
                counter.fetch_add(1, Ordering::Relaxed);
                receiver.lock().unwrap().recv_timeout(LONG).map_err(io::Error::other)?
            });
            Self { resolver: Resolver { slow_lookup, ..resolver }, answers, lookups }
        }

        /// Answers the lookup that an attempt has begun, and waits until it has ended.
        async fn answer(&self, result: io::Result<Vec<SocketAddr>>) {
            let mut outcome = self.resolver.names()[NAME].lookup_in_progress().unwrap().outcome.clone();
            self.answers.send(result).unwrap();
            while outcome.changed().await.is_ok() {}
        }
    }

    fn at(host: u8) -> Vec<SocketAddr> {
        vec![([10, 0, 0, host], 7400).into()]
    }

    #[tokio::test]
    async fn attempts_share_one_lookup_that_outlives_them() {
        let dns = Fixture::new(LONG);
        for _ in 0..3 {
            assert_eq!(dns.resolver.resolve(NAME, BRIEFLY).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        }
        let (found, ()) = tokio::join!(biased; dns.resolver.resolve(NAME, LONG), dns.answer(Ok(at(1))));
        assert_eq!(found.unwrap(), at(1));
        assert_eq!(dns.lookups.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn the_previous_answer_is_used_only_if_the_lookup_is_late() {
        let dns = Fixture::new(LONG);
        dns.resolver.prefetch(NAME);
        dns.answer(Ok(at(1))).await;
        assert_eq!(dns.resolver.resolve(NAME, BRIEFLY).await.unwrap(), at(1));
        let (found, ()) = tokio::join!(biased; dns.resolver.resolve(NAME, LONG), dns.answer(Ok(at(2))));
        assert_eq!(found.unwrap(), at(2));
    }

    #[tokio::test]
    async fn after_a_slow_lookup_attempts_do_not_wait_but_follow_a_new_address() {
        let dns = Fixture::new(Duration::ZERO);
        dns.resolver.prefetch(NAME);
        dns.answer(Ok(at(1))).await;
        assert_eq!(dns.resolver.resolve(NAME, Duration::MAX).await.unwrap(), at(1));
        dns.answer(Ok(at(2))).await;
        assert_eq!(dns.resolver.resolve_blocking(NAME).unwrap(), at(2));
    }

    #[tokio::test]
    async fn a_name_that_no_longer_resolves_loses_its_previous_answer() {
        let dns = Fixture::new(Duration::ZERO);
        for result in [Ok(at(1)), Err(io::Error::other("no such name"))] {
            dns.resolver.prefetch(NAME);
            dns.answer(result).await;
        }
        assert!(dns.resolver.resolve(NAME, BRIEFLY).await.is_err());
    }

    #[test]
    fn the_number_of_remembered_names_is_limited() {
        let resolver = Resolver::new(|_| Ok(at(1)));
        for number in 0..=NAMES_MAX {
            resolver.resolve_blocking(&format!("node-{number}.example:7400")).unwrap();
        }
        assert!(resolver.names().len() <= NAMES_MAX);
    }
}
