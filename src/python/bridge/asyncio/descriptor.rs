//! A file descriptor that an event loop can watch. It is readable after it is set, until it is cleared.

#[cfg(any(target_os = "linux", target_os = "android"))]
pub use eventfd::Descriptor;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub use pair::Descriptor;

#[cfg(any(target_os = "linux", target_os = "android"))]
mod eventfd {
    use std::io;
    use std::os::fd::{AsRawFd, OwnedFd, RawFd};

    use rustix::event::{EventfdFlags, eventfd};

    /// An eventfd.
    pub struct Descriptor(OwnedFd);

    impl Descriptor {
        /// A descriptor that is not set.
        pub fn new() -> io::Result<Self> {
            Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
        }

        /// The descriptor to watch.
        pub fn fd(&self) -> RawFd {
            self.0.as_raw_fd()
        }

        /// Makes it readable.
        pub fn set(&self) {
            // This fails only if the counter is about to overflow, and then it is readable.
            let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
        }

        /// Makes it unreadable.
        pub fn clear(&self) {
            // This fails only if it is not set.
            let _ = rustix::io::read(&self.0, &mut [0_u8; 8]);
        }
    }
}

/// For macOS and Windows, which have no eventfd.
#[cfg(any(test, not(any(target_os = "linux", target_os = "android"))))]
mod pair {
    use std::io::{self, Read, Write};

    use super::sockets::{Stream, connected_pair, number_of};

    /// Two connected sockets.
    pub struct Descriptor {
        read: Stream,
        write: Stream,
    }

    impl Descriptor {
        /// A descriptor that is not set.
        pub fn new() -> io::Result<Self> {
            let (read, write) = connected_pair()?;
            read.set_nonblocking(true)?;
            write.set_nonblocking(true)?;
            Ok(Self { read, write })
        }

        /// The descriptor to watch.
        pub fn fd(&self) -> i32 {
            number_of(&self.read)
        }

        /// Makes it readable.
        pub fn set(&self) {
            // This fails only if the buffer is full, and then it is readable.
            let _ = (&self.write).write(&[1]);
        }

        /// Makes it unreadable.
        pub fn clear(&self) {
            let mut buffer = [0_u8; 256];
            while matches!((&self.read).read(&mut buffer), Ok(n) if n == buffer.len()) {}
        }
    }
}

#[cfg(all(unix, any(test, target_vendor = "apple")))]
mod sockets {
    pub use std::os::unix::net::UnixStream as Stream;

    pub fn connected_pair() -> std::io::Result<(Stream, Stream)> {
        Stream::pair()
    }

    pub fn number_of(stream: &Stream) -> i32 {
        std::os::fd::AsRawFd::as_raw_fd(stream)
    }
}

#[cfg(windows)]
mod sockets {
    pub use std::net::TcpStream as Stream;
    use std::net::{Ipv4Addr, TcpListener};

    pub fn connected_pair() -> std::io::Result<(Stream, Stream)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let write = Stream::connect(listener.local_addr()?)?;
        write.set_nodelay(true)?;
        loop {
            // Another process may have connected first.
            let (read, from) = listener.accept()?;
            if from == write.local_addr()? {
                return Ok((read, write));
            }
        }
    }

    /// Only the lower 32 bits of a handle are used.
    pub fn number_of(stream: &Stream) -> i32 {
        std::os::windows::io::AsRawSocket::as_raw_socket(stream) as i32
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::{BorrowedFd, RawFd};

    use rustix::event::{PollFd, PollFlags, poll};

    fn is_readable(fd: RawFd) -> bool {
        // SAFETY: the descriptor outlives the borrow.
        let fd = unsafe { BorrowedFd::borrow_raw(fd) };
        let now = rustix::time::Timespec { tv_sec: 0, tv_nsec: 0 };
        poll(&mut [PollFd::new(&fd, PollFlags::IN)], Some(&now)).unwrap() == 1
    }

    fn check_readable_until_cleared(fd: RawFd, set: impl Fn(), clear: impl Fn()) {
        assert!(!is_readable(fd));
        for sets in [2, 256, 100_000] {
            (0..sets).for_each(|_| set());
            assert!(is_readable(fd));
            clear();
            assert!(!is_readable(fd), "after {sets} calls of set");
        }
        clear();
    }

    #[test]
    fn a_descriptor_is_readable_until_it_is_cleared() {
        let native = super::Descriptor::new().unwrap();
        check_readable_until_cleared(native.fd(), || native.set(), || native.clear());
        let socket_pair = super::pair::Descriptor::new().unwrap();
        check_readable_until_cleared(socket_pair.fd(), || socket_pair.set(), || socket_pair.clear());
    }
}
