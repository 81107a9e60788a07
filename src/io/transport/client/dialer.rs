//! Connects a client to a node.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::ReachedNode;
use crate::messages::Address;
use crate::messages::handshake::RefusalCode;
use crate::messages::wire::FrameKind;
use crate::system::blocking;
use crate::transport::client::duplex::{ClientStream, Duplex};
use crate::transport::client::handshake::{ClientHandshakeError, handshake_with_host};
use crate::transport::client::socket;
use crate::transport::common::resolve::Resolver;
use crate::transport::common::sockets::{configure, connect};
use crate::transport::tls::certificate;
use crate::transport::tls::secure;
use crate::transport::tls::stream;
use crate::transport::tls::{TlsError, TlsFiles};

/// Settings of a client's connections.
#[derive(Clone, Debug)]
pub struct ClientDialer {
    /// The cluster's name. A node of another cluster refuses the client.
    pub cluster: String,
    /// How long an attempt waits for a name lookup, and then for the connection to each address.
    pub connect_timeout: Duration,
    /// The timeout of the handshake.
    pub handshake_timeout: Duration,
    /// A connection is closed if the node has sent nothing, or its machine has acknowledged nothing, for this long.
    pub silence_timeout: Duration,
    /// The certificate files for TCP connections. They are read again for each connection.
    pub tls: Option<TlsFiles>,
    /// Whether a node on this machine may close the client's session when the client's process has exited (rule L3).
    pub sends_process_mark: bool,
}

/// Why a client could not connect.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The connection failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A step took too long.
    #[error("{0} took longer than {1:?}")]
    TimedOut(&'static str, Duration),
    /// The handshake failed.
    #[error("{0}")]
    Handshake(#[from] ClientHandshakeError),
    /// This side's certificate files cannot be used.
    #[error("{0}")]
    Tls(#[from] TlsError),
    /// The name stands for several nodes. One has refused the client, but another may accept it later.
    #[error("{0}; another node of this name cannot be reached")]
    PartlyRefused(Box<Self>),
}

impl ConnectError {
    /// The error for a name whose IP addresses have all failed. A misconfiguration says more than other failures.
    fn of_name(failures: Vec<(SocketAddr, Self)>) -> Self {
        let (mut refused, mut unreached): (Vec<_>, Vec<_>) =
            failures.into_iter().partition(|(_, error)| error.is_misconfiguration());
        if let Some((endpoint, error)) = refused.pop() {
            if unreached.iter().any(|(other, _)| is_other_machine(*other, endpoint)) {
                return Self::PartlyRefused(Box::new(error));
            }
            return error;
        }
        match unreached.pop() {
            Some((_, error)) => error,
            None => Self::Io(io::Error::new(io::ErrorKind::NotFound, "the name has no address")),
        }
    }

    /// Whether the error probably comes from a wrong configuration of the client.
    pub fn is_misconfiguration(&self) -> bool {
        use ClientHandshakeError::{ByThem, ByUs};
        if matches!(self, Self::Tls(_)) {
            return true;
        }
        let Self::Handshake(ByThem(refusal) | ByUs(refusal)) = self else { return false };
        matches!(
            refusal.code,
            RefusalCode::Cluster | RefusalCode::Version | RefusalCode::Role | RefusalCode::Certificate
        )
    }
}

impl ClientDialer {
    /// Settings for the cluster of this name, with default timeouts.
    pub fn new(cluster: String, tls: Option<TlsFiles>) -> Self {
        Self {
            cluster,
            tls,
            sends_process_mark: false,
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(2),
            silence_timeout: Duration::from_secs(5),
        }
    }

    /// Connects to the node at `address` and completes the handshake. If its name stands for several nodes, the search
    /// begins after `previous`, where that name has led before: a node can answer without being able to serve.
    ///
    /// # Errors
    /// The connection or the handshake failed.
    pub async fn dial(
        &self,
        address: &Address,
        previous: Option<SocketAddr>,
    ) -> Result<(ReachedNode, Duplex), ConnectError> {
        let name = match address {
            Address::Unix(path) => {
                let stream = with_timeout("connecting", self.connect_timeout, socket::connect(path)).await?;
                return self.handshake(stream, None).await;
            }
            Address::Tcp(name) => name,
        };
        let found = Resolver::system().resolve(name, self.connect_timeout).await?;
        let endpoints = in_turn(found, previous);
        let mut failures = Vec::new();
        for &endpoint in &endpoints {
            let reached = async {
                let stream = with_timeout("connecting", self.connect_timeout, connect(endpoint)).await?;
                configure(&stream, self.silence_timeout)?;
                match &self.tls {
                    Some(files) => self.handshake(self.encrypt(stream, files, name).await?, Some(endpoint)).await,
                    None => self.handshake(stream, Some(endpoint)).await,
                }
            };
            match reached.await {
                Ok((reached, duplex)) => {
                    let has_alternatives = endpoints.iter().any(|other| is_other_machine(*other, endpoint));
                    return Ok((ReachedNode { has_alternatives, ..reached }, duplex));
                }
                Err(error) => failures.push((endpoint, error)),
            }
        }
        Err(ConnectError::of_name(failures))
    }

    async fn encrypt(
        &self,
        stream: TcpStream,
        files: &TlsFiles,
        address: &str,
    ) -> Result<stream::MaybeTlsStream, ConnectError> {
        let files = files.clone();
        let config = blocking::run(move || files.client()).await?;
        let name = certificate::server_name_of(address).map_err(ClientHandshakeError::ByUs)?;
        let stream = timeout(self.handshake_timeout, secure::dial_with(config, stream, name))
            .await
            .map_err(|_| ConnectError::TimedOut("the TLS handshake", self.handshake_timeout))?
            .map_err(ClientHandshakeError::from)?;
        certificate::check_node(stream.certificate(), address).map_err(ClientHandshakeError::ByUs)?;
        Ok(stream)
    }

    async fn handshake(
        &self,
        mut stream: impl ClientStream + 'static,
        endpoint: Option<SocketAddr>,
    ) -> Result<(ReachedNode, Duplex), ConnectError> {
        let handshake = handshake_with_host(&mut stream, &self.cluster, self.sends_process_mark);
        let (hello, version) = with_timeout("the handshake", self.handshake_timeout, handshake).await?;
        Ok((ReachedNode::new(&hello, endpoint), Duplex::new(stream, version, FrameKind::ClientRequest)))
    }
}

/// Whether two addresses of a name probably belong to different machines. An address of the other IP version is usually
/// the same machine, as with "localhost".
fn is_other_machine(one: SocketAddr, other: SocketAddr) -> bool {
    one != other && one.is_ipv4() == other.is_ipv4()
}

/// Orders the addresses of a name so that the other machines come first, beginning with the one after `previous`.
fn in_turn(mut endpoints: Vec<SocketAddr>, previous: Option<SocketAddr>) -> Vec<SocketAddr> {
    if let Some(previous) = previous {
        // A resolver may return another order each time.
        endpoints.sort_by_key(|endpoint| (endpoint.is_ipv4() != previous.is_ipv4(), *endpoint <= previous, *endpoint));
    }
    endpoints
}

async fn with_timeout<T, E: Into<ConnectError>>(
    step: &'static str,
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, ConnectError> {
    timeout(limit, work).await.map_err(|_| ConnectError::TimedOut(step, limit))?.map_err(E::into)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::Refusal;

    #[test]
    fn the_machines_of_a_name_take_turns_in_whatever_order_it_resolves() {
        let [one, two, three, ipv6] =
            ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1", "[::1]:1"].map(|it| it.parse().unwrap());
        let found = vec![ipv6, three, one, two];
        assert_eq!(in_turn(found.clone(), None), found);
        assert_eq!(in_turn(found.clone(), Some(two)), [three, one, two, ipv6]);
        assert_eq!(in_turn(found, Some(three)), [one, two, three, ipv6]);
    }

    #[test]
    fn a_name_has_refused_a_client_only_if_all_its_nodes_have() {
        for (unreached, is_misconfiguration) in [("[::1]:1", true), ("127.0.0.2:1", false)] {
            let refusal = ClientHandshakeError::ByThem(Refusal::new(RefusalCode::Certificate, "unknown CA"));
            let error = ConnectError::of_name(vec![
                ("127.0.0.1:1".parse().unwrap(), refusal.into()),
                (unreached.parse().unwrap(), ConnectError::Io(io::ErrorKind::ConnectionRefused.into())),
            ]);
            assert_eq!(error.is_misconfiguration(), is_misconfiguration, "{unreached}");
            assert!(error.to_string().contains("unknown CA"), "{error}");
        }
    }
}
