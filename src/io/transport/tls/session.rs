//! Encrypts and decrypts the frames of a peer's connection in memory, without a task or a wait: encrypted batches are
//! written like plain ones.

use std::io::{self, BufRead, Write};

/// The most data in one TLS record.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// The buffer for encrypted data keeps at most this capacity between two writes.
const RETAINED_CAPACITY_MAX: usize = 1 << 20;

/// The TLS state of one connection. Encrypted data must be written in the order in which it was encrypted.
pub(in crate::transport) struct TlsSession {
    tls: rustls::Connection,
    ciphertext: Vec<u8>,
}

impl TlsSession {
    pub fn new(tls: rustls::Connection) -> Self {
        Self { tls, ciphertext: Vec::new() }
    }

    /// Replaces the frames in `buffer` with their encrypted form.
    pub fn encrypt(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        for record in buffer.chunks(RECORD_BYTES_MAX) {
            self.tls.writer().write_all(record)?;
            self.tls.write_tls(&mut self.ciphertext)?;
        }
        // TLS also sends records of its own, for example when the other side changes its keys.
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.ciphertext)?;
        }
        std::mem::swap(buffer, &mut self.ciphertext);
        self.ciphertext.clear();
        self.ciphertext.shrink_to(RETAINED_CAPACITY_MAX);
        Ok(())
    }

    /// Decrypts `ciphertext`, the next bytes from the socket, and appends the result to `into`. Returns `true` if TLS
    /// has to answer: then call [`encrypt`](Self::encrypt), even without a frame.
    pub fn decrypt(&mut self, mut ciphertext: &[u8], into: &mut Vec<u8>) -> io::Result<bool> {
        loop {
            self.tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            self.read_plaintext(into)?;
            // Data after the other side's end of the stream is ignored.
            if ciphertext.is_empty() || self.tls.read_tls(&mut ciphertext)? == 0 {
                return Ok(self.tls.wants_write());
            }
        }
    }

    fn read_plaintext(&mut self, into: &mut Vec<u8>) -> io::Result<()> {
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
    use crate::transport::tls::Tls;
    use crate::transport::tls::certificate::server_name_of;

    /// Both sides of a connection after its handshake.
    fn pair() -> (TlsSession, TlsSession) {
        let authority = Authority::new();
        let configs = Tls::new(authority.files(1)).unwrap().configs();
        let mut client = ClientConnection::new(configs.client, server_name_of("127.0.0.1:1").unwrap()).unwrap();
        let mut server = ServerConnection::new(configs.server).unwrap();
        while client.is_handshaking() || server.is_handshaking() {
            let (mut to_server, mut to_client) = (Vec::new(), Vec::new());
            client.write_tls(&mut to_server).unwrap();
            server.read_tls(&mut to_server.as_slice()).unwrap();
            server.process_new_packets().unwrap();
            server.write_tls(&mut to_client).unwrap();
            // An empty read would count as the end of the stream.
            if !to_client.is_empty() {
                client.read_tls(&mut to_client.as_slice()).unwrap();
                client.process_new_packets().unwrap();
            }
        }
        (TlsSession::new(client.into()), TlsSession::new(server.into()))
    }

    #[test]
    fn data_survives_the_round_trip_in_any_chunks_and_across_key_updates() {
        let (mut one, mut two) = pair();
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        for (round, length) in [1, 0, 100, 16 << 10, (16 << 10) + 1, 300_000, 7].into_iter().enumerate() {
            let mut buffer: Vec<u8> = (0..length).map(|at: usize| (at * at + round) as u8).collect();
            sent.extend_from_slice(&buffer);
            one.tls.refresh_traffic_keys().unwrap();
            one.encrypt(&mut buffer).unwrap();
            assert!(length < 32 || !buffer.windows(32).any(|part| sent.ends_with(part)), "the plaintext is visible");
            for piece in buffer.chunks(1 + round * 1000) {
                if two.decrypt(piece, &mut received).unwrap() {
                    let (mut answer, mut nothing) = (Vec::new(), Vec::new());
                    two.encrypt(&mut answer).unwrap();
                    one.decrypt(&answer, &mut nothing).unwrap();
                    assert_eq!(nothing, b"", "TLS's own answer must carry no data");
                }
            }
        }
        assert!(sent == received);
    }

    #[test]
    fn a_byte_that_was_changed_in_transit_is_an_error() {
        let (mut one, mut two) = pair();
        let mut buffer = b"a frame".to_vec();
        one.encrypt(&mut buffer).unwrap();
        *buffer.last_mut().unwrap() ^= 1;
        let mut received = Vec::new();
        assert!(two.decrypt(&buffer, &mut received).is_err());
        assert_eq!(received, b"");
    }
}
