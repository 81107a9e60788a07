//! Keeps one connection to each node for all clients on this thread. Those are the groups that one node or client uses,
//! and that client itself, so they have the same credentials.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};

use tokio::sync::OnceCell;

use super::Dialled;
use super::channel::Channel;
use super::connection::SharedConnection;
use crate::client::{DialError, ReachedNode};
use crate::messages::Address;
use crate::transport::client::dialer::ClientDialer;

type Connected = Result<Rc<RefCell<SharedConnection>>, DialError>;

thread_local! {
    static POOL: RefCell<Pool> = RefCell::default();
}

#[derive(Default)]
struct Pool {
    /// The connections with channels, once for each address at which their node was reached; the newest last.
    connections: Vec<(Address, Weak<RefCell<SharedConnection>>)>,
    /// The attempts to connect. All clients that need an address meanwhile wait for the same one.
    attempts: HashMap<Address, Weak<OnceCell<Connected>>>,
    /// For each name that stands for several nodes: where it has led last.
    last_endpoints: HashMap<Address, SocketAddr>,
}

impl Pool {
    fn find(&self, is_wanted: impl Fn(&Address, &SharedConnection) -> bool) -> Option<Rc<RefCell<SharedConnection>>> {
        self.connections.iter().rev().find_map(|(address, connection)| {
            connection.upgrade().filter(|it| it.borrow().end_reason().is_none() && is_wanted(address, &it.borrow()))
        })
    }

    fn add(&mut self, address: &Address, connection: &Rc<RefCell<SharedConnection>>) {
        let added = Rc::downgrade(connection);
        self.connections.retain(|(at, it)| it.strong_count() > 0 && !(at == address && it.ptr_eq(&added)));
        self.connections.push((address.clone(), added));
    }

    fn attempt(&mut self, address: &Address) -> Rc<OnceCell<Connected>> {
        self.attempts.retain(|_, attempt| attempt.upgrade().is_some_and(|attempt| !attempt.initialized()));
        let attempt = self.attempts.get(address).and_then(Weak::upgrade).unwrap_or_default();
        self.attempts.insert(address.clone(), Rc::downgrade(&attempt));
        attempt
    }
}

/// Opens a channel to the node at `address`. Unless `trusts_address`, finds out again which node that is.
pub async fn open_channel(dialer: ClientDialer, address: Address, is_of_group: bool, trusts_address: bool) -> Dialled {
    // A node that had no cluster at the handshake is asked again, because the client must know its cluster (rule M11).
    let is_usable =
        |at: &Address, known: &SharedConnection| trusts_address && *at == address && known.reached.lineage != 0;
    let connection = match POOL.with_borrow(|pool| pool.find(is_usable)) {
        Some(known) => known,
        None => {
            let attempt = POOL.with_borrow_mut(|pool| pool.attempt(&address));
            attempt.get_or_init(|| Box::pin(connect(&dialer, &address))).await.clone()?
        }
    };
    if let Some(reason) = connection.borrow().end_reason() {
        return Err(DialError { reason: reason.clone(), is_misconfiguration: false });
    }
    // The connection may have been made through another address.
    let has_alternatives = POOL.with_borrow(|pool| pool.last_endpoints.contains_key(&address));
    let reached = ReachedNode { has_alternatives, ..connection.borrow().reached };
    Ok((reached, Channel::open(connection, is_of_group)))
}

/// Dials. If the node turns out to be connected already, keeps the older connection.
async fn connect(dialer: &ClientDialer, address: &Address) -> Connected {
    let previous = POOL.with_borrow(|pool| pool.last_endpoints.get(address).copied());
    let (reached, duplex) = dialer
        .dial(address, previous)
        .await
        .map_err(|error| DialError { reason: error.to_string(), is_misconfiguration: error.is_misconfiguration() })?;
    Ok(POOL.with_borrow_mut(|pool| {
        if reached.has_alternatives {
            pool.last_endpoints.insert(address.clone(), reached.endpoint);
        } else {
            pool.last_endpoints.remove(address);
        }
        let known = pool.find(|_, known| (known.reached.host, known.reached.nonce) == (reached.host, reached.nonce));
        let connection = known.unwrap_or_else(|| SharedConnection::start(reached, duplex, dialer.silence_timeout));
        connection.borrow_mut().reached.lineage = reached.lineage;
        pool.add(address, &connection);
        connection
    }))
}
