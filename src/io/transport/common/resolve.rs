//! Name lookup.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;

use crate::system::blocking;

/// A pending lookup.
pub type Lookup<'a> = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + 'a>>;

/// Resolves `host:port`. It is called again for each attempt to connect, because the addresses of a name may change.
pub trait Resolve {
    /// Looks up `address`.
    fn resolve<'a>(&'a self, address: &'a str) -> Lookup<'a>;
}

/// The operating system's resolver.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve<'a>(&'a self, address: &'a str) -> Lookup<'a> {
        Box::pin(look_up(address))
    }
}

/// Resolves `host:port`. Only a host name needs another thread.
pub(in crate::transport) async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(endpoint) = address.parse() {
        return Ok(vec![endpoint]);
    }
    let address = address.to_owned();
    blocking::run(move || Ok(address.to_socket_addrs()?.collect())).await
}
