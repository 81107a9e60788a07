//! A proxy that damages or breaks the connections that carry snapshots.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_local;

use crate::messages::handshake::{Role, decode_offer};
use crate::messages::wire::{FrameKind, HANDSHAKE_BYTES_MAX, HANDSHAKE_FORMAT, HEADER_LEN, Header};

/// A fault on one connection. Bytes are counted from the end of the handshake.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ProxyFault {
    /// The connection breaks after this many bytes from the dialer.
    Cut(usize),
    /// The connection breaks after this many bytes from the acceptor.
    CutAnswers(usize),
    /// One bit from the dialer is flipped: the offset of its byte, and its position in that byte.
    Flip(usize, u32),
    /// After this many bytes from the dialer nothing is forwarded, and the connection stays open.
    Stall(usize),
}

#[derive(Clone, Default)]
pub struct ProxyFaults(Rc<RefCell<(VecDeque<ProxyFault>, usize)>>);

impl ProxyFaults {
    /// Adds a fault for the next connection that has none.
    pub fn add(&self, fault: ProxyFault) {
        self.0.borrow_mut().0.push_back(fault);
    }

    fn next(&self) -> Option<ProxyFault> {
        let mut this = self.0.borrow_mut();
        this.1 += 1;
        this.0.pop_front()
    }

    /// The number of connections for snapshots since the last call.
    pub fn connections(&self) -> usize {
        std::mem::take(&mut self.0.borrow_mut().1)
    }
}

/// Starts a proxy in front of `target`. Returns its address.
pub async fn start_proxy(target: SocketAddr, faults: ProxyFaults) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    spawn_local(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let faults = faults.clone();
            spawn_local(async move {
                // A broken connection is no failure of the proxy.
                let _ = forward_connection(stream, target, faults).await;
            });
        }
    });
    at
}

async fn forward_connection(dialer: TcpStream, target: SocketAddr, faults: ProxyFaults) -> std::io::Result<()> {
    let acceptor = TcpStream::connect(target).await?;
    dialer.set_nodelay(true)?;
    acceptor.set_nodelay(true)?;
    let (mut from_dialer, to_dialer) = dialer.into_split();
    let (mut from_acceptor, mut to_acceptor) = acceptor.into_split();
    let hello = read_frame(&mut from_dialer).await?;
    let role = decode_offer(FrameKind::Hello, &hello[HEADER_LEN..]).map(|offer| offer.hello.role);
    to_acceptor.write_all(&hello).await?;
    let mut fault = None;
    let mut to_dialer = to_dialer;
    if role == Ok(Role::Snapshot) {
        fault = faults.next();
        let welcome = read_frame(&mut from_acceptor).await?;
        to_dialer.write_all(&welcome).await?;
        let confirm = read_frame(&mut from_dialer).await?;
        to_acceptor.write_all(&confirm).await?;
    }
    let stalled = Rc::new(RefCell::new(false));
    tokio::select! {
        ended = copy(&mut from_dialer, &mut to_acceptor, true, fault, Rc::clone(&stalled)) => ended,
        ended = copy(&mut from_acceptor, &mut to_dialer, false, fault, stalled) => ended,
    }
}

/// Forwards until one side closes or the fault occurs.
async fn copy(
    from: &mut OwnedReadHalf,
    to: &mut OwnedWriteHalf,
    is_from_dialer: bool,
    fault: Option<ProxyFault>,
    stalled: Rc<RefCell<bool>>,
) -> std::io::Result<()> {
    let mut forwarded = 0;
    let mut buffer = vec![0; 64 << 10];
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        let mut bytes = &mut buffer[..count];
        let mut is_end = false;
        match fault {
            Some(ProxyFault::Cut(at)) if is_from_dialer && forwarded + count >= at => {
                bytes = &mut bytes[..at - forwarded];
                is_end = true;
            }
            Some(ProxyFault::CutAnswers(at)) if !is_from_dialer && forwarded + count >= at => {
                bytes = &mut bytes[..at - forwarded];
                is_end = true;
            }
            Some(ProxyFault::Flip(at, bit)) if is_from_dialer && (forwarded..forwarded + count).contains(&at) => {
                bytes[at - forwarded] ^= 1 << bit;
            }
            Some(ProxyFault::Stall(at)) if is_from_dialer && forwarded + count >= at => {
                bytes = &mut bytes[..at - forwarded];
                *stalled.borrow_mut() = true;
            }
            _ => {}
        }
        forwarded += bytes.len();
        to.write_all(bytes).await?;
        if is_end {
            return Ok(());
        }
        if *stalled.borrow() {
            // The sockets stay open.
            std::future::pending::<()>().await;
        }
    }
}

async fn read_frame(from: &mut OwnedReadHalf) -> std::io::Result<Vec<u8>> {
    let mut frame = vec![0; HEADER_LEN];
    from.read_exact(&mut frame).await?;
    let header = Header::decode(&frame, HANDSHAKE_FORMAT, HANDSHAKE_BYTES_MAX).unwrap().unwrap();
    frame.resize(HEADER_LEN + header.body_len, 0);
    from.read_exact(&mut frame[HEADER_LEN..]).await?;
    Ok(frame)
}
