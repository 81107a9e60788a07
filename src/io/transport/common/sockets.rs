//! Opens TCP connections, and sets the socket options that detect that their other end is gone.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use crate::system::inherited;

/// This many unanswered probes end a connection.
const PROBES: u32 = 3;

/// How long [`connect`] waits for an answer before it tries a second socket as well.
const SECOND_ATTEMPT_AFTER: Duration = Duration::from_millis(50);

/// Connects to `endpoint`.
///
/// Linux neither accepts nor refuses a SYN that arrives just while the listener closes, and the dialing side repeats
/// the SYN only after a second. Peers and clients dial at exactly that moment when a process is killed, so a failover
/// would take that long. Therefore a second attempt runs beside the first. Over a slow link, the first attempt still
/// completes first.
pub(in crate::transport) async fn connect(endpoint: SocketAddr) -> io::Result<TcpStream> {
    let attempt = || async {
        let socket = if endpoint.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        inherited::mark(&socket);
        socket.connect(endpoint).await
    };
    let second = async {
        sleep(SECOND_ATTEMPT_AFTER).await;
        match attempt().await {
            // A local error, such as too many open files, must not end the first attempt.
            Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => std::future::pending().await,
            result => result,
        }
    };
    tokio::select! { biased; result = attempt() => result, result = second => result }
}

/// Sets the socket options of a connection whose other side reads without delay.
pub(in crate::transport) fn configure(stream: &TcpStream, silence_timeout: Duration) -> io::Result<()> {
    configure_for_files(stream, silence_timeout)?;
    limit_unacknowledged(&SockRef::from(stream), silence_timeout)
}

/// Sets the socket options of a connection whose other side writes what it reads to a disk. Unacknowledged data has no
/// time limit here: a slow disk can keep the other side from reading, which must not end the connection.
pub(in crate::transport) fn configure_for_files(stream: &TcpStream, silence_timeout: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    inherited::mark(stream);
    set_keepalive(&SockRef::from(stream), (silence_timeout / 4).max(Duration::from_secs(1)))
}

/// Probes an idle connection after `interval`, and ends it if three probes in a row are not answered.
pub(in crate::transport) fn set_keepalive(socket: &SockRef<'_>, interval: Duration) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
    match socket.set_tcp_keepalive(&keepalive.clone().with_retries(PROBES)) {
        // Early versions of Windows 10, and wine, have a fixed number of probes.
        Err(_) if cfg!(windows) => socket.set_tcp_keepalive(&keepalive),
        result => result,
    }
}

/// Ends a connection if sent data is not acknowledged for `limit`. TCP keepalive does not probe a connection with
/// unacknowledged data.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn limit_unacknowledged(socket: &SockRef<'_>, limit: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(limit))
}

/// Ends a connection if sent data is not acknowledged for `limit`, which macOS takes in whole seconds.
#[cfg(target_vendor = "apple")]
fn limit_unacknowledged(socket: &SockRef<'_>, limit: Duration) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    /// From `netinet/tcp.h`; the crate `libc` lacks it.
    const TCP_RXT_CONNDROPTIME: libc::c_int = 0x80;

    let seconds = libc::c_int::try_from(limit.as_secs().max(1)).unwrap_or(libc::c_int::MAX);
    let length = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the socket is open as long as it is borrowed, and `seconds` is as long as `length` says.
    let status = unsafe {
        let value = (&raw const seconds).cast();
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RXT_CONNDROPTIME, value, length)
    };
    match status {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The same on Windows, also in whole seconds.
#[cfg(windows)]
fn limit_unacknowledged(socket: &SockRef<'_>, limit: Duration) -> io::Result<()> {
    use std::os::windows::io::AsRawSocket;

    use windows_sys::Win32::Networking::WinSock::{IPPROTO_TCP, SOCKET, TCP_MAXRT, setsockopt};

    let seconds = i32::try_from(limit.as_secs().max(1)).unwrap_or(i32::MAX).to_ne_bytes();
    // SAFETY: the socket is open as long as it is borrowed, and `seconds` has the given length.
    // If this fails, as under wine, the system's own limit applies.
    unsafe {
        setsockopt(socket.as_raw_socket() as SOCKET, IPPROTO_TCP, TCP_MAXRT, seconds.as_ptr(), seconds.len() as i32)
    };
    Ok(())
}

/// Makes one read or write on a socket without an event loop. It waits for at most about `limit`.
#[cfg(unix)]
pub(in crate::transport) fn attempt_within<T>(
    stream: &mut std::net::TcpStream,
    limit: Duration,
    attempt: impl FnOnce(&mut std::net::TcpStream) -> io::Result<T>,
) -> io::Result<T> {
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    attempt(stream)
}

/// The same on Windows, where a call that times out can lose data. So this one polls.
#[cfg(windows)]
pub(in crate::transport) fn attempt_within<T>(
    stream: &mut std::net::TcpStream,
    limit: Duration,
    attempt: impl FnOnce(&mut std::net::TcpStream) -> io::Result<T>,
) -> io::Result<T> {
    stream.set_nonblocking(true)?;
    attempt(stream).inspect_err(|_| std::thread::sleep(limit.min(Duration::from_millis(1))))
}

/// Makes writes to closed connections of this listener fail, instead of ending the process with SIGPIPE. On Linux there
/// is nothing to do, because each write passes MSG_NOSIGNAL. Windows has no such signal.
#[cfg(not(target_vendor = "apple"))]
pub(crate) fn fail_without_signal(_: &std::net::TcpListener) -> io::Result<()> {
    Ok(())
}

/// Makes writes to closed connections fail without SIGPIPE. On macOS, accepted sockets inherit the option from their
/// listener.
#[cfg(target_vendor = "apple")]
pub(crate) fn fail_without_signal(listener: &std::net::TcpListener) -> io::Result<()> {
    SockRef::from(listener).set_nosigpipe(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Connects to a listener that drops the first SYN and then closes. Returns how long the refusal took.
    #[cfg(target_os = "linux")]
    async fn refusal_after_a_lost_syn() -> Duration {
        let listener = TcpSocket::new_v4().unwrap();
        listener.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = listener.listen(0).unwrap();
        let endpoint = listener.local_addr().unwrap();
        let _fills_the_backlog = TcpStream::connect(endpoint).await.unwrap();
        let started_at = std::time::Instant::now();
        let mut connecting = std::pin::pin!(connect(endpoint));
        tokio::select! { biased; _ = &mut connecting => panic!("answered at once"), () = std::future::ready(()) => {} }
        drop(listener);
        assert!(connecting.await.is_err());
        started_at.elapsed()
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_closed_listener_is_detected_within_a_second_despite_a_lost_syn() {
        // The test uses the median, because a busy machine can delay one run.
        let mut took = [Duration::ZERO; 3];
        for one in &mut took {
            *one = refusal_after_a_lost_syn().await;
        }
        took.sort();
        assert!(took[1] < Duration::from_millis(900), "{took:?}");
    }

    #[test]
    fn keepalive_and_user_timeout_can_be_set_on_a_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = SockRef::from(&stream);
        set_keepalive(&socket, Duration::from_secs(7)).unwrap();
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(7));
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), PROBES);
        limit_unacknowledged(&socket, Duration::from_secs(9)).unwrap();
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(9)));
    }
}
