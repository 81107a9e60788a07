//! Encrypts and decrypts the frames of a peer's connection in memory, without a task or a wait: encrypted batches are
//! written like plain ones.

use std::io::{self, BufRead, Write};

/// The most data in one TLS record.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// The memory of a larger buffer is freed once it is written.
const KEPT_CAPACITY_MAX: usize = 1 << 20;

/// The TLS state of one connection. Encrypted data must be written in the order in which it was encrypted.
pub(in crate::transport) struct TlsSession {
    tls: rustls::Connection,
    sealed: Vec<u8>,
}

impl TlsSession {
    pub fn new(tls: rustls::Connection) -> Self {
        Self { tls, sealed: Vec::new() }
    }

    /// Replaces the frames in `buffer` with their encrypted form.
    pub fn seal(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        for record in buffer.chunks(RECORD_BYTES_MAX) {
            self.tls.writer().write_all(record)?;
            self.tls.write_tls(&mut self.sealed)?;
        }
        // TLS also sends records of its own, for example when the other side changes its keys.
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.sealed)?;
        }
        std::mem::swap(buffer, &mut self.sealed);
        self.sealed.clear();
        self.sealed.shrink_to(KEPT_CAPACITY_MAX);
        Ok(())
    }

    /// Decrypts `sealed`, the next bytes from the socket, and appends the result to `into`. Returns `true` if TLS has
    /// to answer: then call [`seal`](Self::seal), even without a frame.
    pub fn open(&mut self, mut sealed: &[u8], into: &mut Vec<u8>) -> io::Result<bool> {
        loop {
            self.tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            self.take(into)?;
            // Data after the other side's end of the stream is ignored.
            if sealed.is_empty() || self.tls.read_tls(&mut sealed)? == 0 {
                return Ok(self.tls.wants_write());
            }
        }
    }

    fn take(&mut self, into: &mut Vec<u8>) -> io::Result<()> {
        let mut reader = self.tls.reader();
        loop {
            let count = match reader.fill_buf() {
                Ok(frames) => {
                    into.extend_from_slice(frames);
                    frames.len()
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            if count == 0 {
                return Ok(());
            }
            reader.consume(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, ServerConnection};

    use super::*;
    use crate::transport::tests::tls::Authority;
    use crate::transport::tls::certificate::name_of;
    use crate::transport::tls::Tls;

    /// Both sides of a connection after its handshake.
    fn pair() -> (TlsSession, TlsSession) {
        let authority = Authority::new();
        let configs = Tls::new(authority.files(1)).unwrap().configs();
        let mut client = ClientConnection::new(configs.client, name_of("127.0.0.1:1").unwrap()).unwrap();
        let mut server = ServerConnection::new(configs.server).unwrap();
        while client.is_handshaking() || server.is_handshaking() {
            let (mut there, mut back) = (Vec::new(), Vec::new());
            client.write_tls(&mut there).unwrap();
            server.read_tls(&mut there.as_slice()).unwrap();
            server.process_new_packets().unwrap();
            server.write_tls(&mut back).unwrap();
            // An empty read would count as the end of the stream.
            if !back.is_empty() {
                client.read_tls(&mut back.as_slice()).unwrap();
                client.process_new_packets().unwrap();
            }
        }
        (TlsSession::new(client.into()), TlsSession::new(server.into()))
    }

    #[test]
    fn what_is_sealed_is_opened_however_it_is_cut_and_whenever_keys_change() {
        let (mut one, mut two) = pair();
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        for (round, length) in [1, 0, 100, 16 << 10, (16 << 10) + 1, 300_000, 7].into_iter().enumerate() {
            let mut buffer: Vec<u8> = (0..length).map(|at: usize| (at * at + round) as u8).collect();
            sent.extend_from_slice(&buffer);
            one.tls.refresh_traffic_keys().unwrap();
            one.seal(&mut buffer).unwrap();
            assert!(length < 32 || !buffer.windows(32).any(|part| sent.ends_with(part)), "nothing of it is seen");
            for piece in buffer.chunks(1 + round * 1000) {
                if two.open(piece, &mut received).unwrap() {
                    let (mut answer, mut nothing) = (Vec::new(), Vec::new());
                    two.seal(&mut answer).unwrap();
                    one.open(&answer, &mut nothing).unwrap();
                    assert_eq!(nothing, b"", "an answer of TLS itself");
                }
            }
        }
        assert!(sent == received);
    }

    #[test]
    fn a_byte_that_was_changed_on_the_way_is_an_error() {
        let (mut one, mut two) = pair();
        let mut buffer = b"a frame".to_vec();
        one.seal(&mut buffer).unwrap();
        *buffer.last_mut().unwrap() ^= 1;
        let mut received = Vec::new();
        assert!(two.open(&buffer, &mut received).is_err());
        assert_eq!(received, b"");
    }
}
