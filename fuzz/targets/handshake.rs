//! Fuzzes the first frames of an unauthenticated dialer: refusals and offers. An offer introduces its sender, and
//! reports the bootstrap progress of the sender's cluster.

#![no_main]

use aioraft_core::engine::membership::bootstrap::BootstrapReport;
use aioraft_core::messages::handshake::{
    check_non_node_hello, check_peer_hello, decode_offer, decode_refusal, encode_offer, encode_refusal,
};
use aioraft_core::messages::wire::{FrameKind, HANDSHAKE_BYTES_MAX, HANDSHAKE_FORMAT, HEADER_LEN, Header};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    // A node decodes the header alone, before the body has arrived.
    let _ = Header::decode(&bytes[..bytes.len().min(HEADER_LEN)], HANDSHAKE_FORMAT, HANDSHAKE_BYTES_MAX);
    if let Ok(refusal) = decode_refusal(bytes) {
        assert!(!refusal.reason.chars().any(char::is_control));
        assert_eq!(decode_refusal(&encode_refusal(&refusal)[HEADER_LEN..]).unwrap(), refusal);
    }
    let Ok(offer) = decode_offer(FrameKind::Hello, bytes) else { return };
    let _ = offer.common_version();
    let _ = check_peer_hello(&offer.hello, &offer.hello);
    let _ = check_non_node_hello(1, &offer.hello);
    if let Some(report) = BootstrapReport::decode(&offer.hello.bootstrap) {
        assert_eq!(BootstrapReport::decode(&report.encode()), Some(report));
    }
    if let Ok(frame) = encode_offer(FrameKind::Hello, &offer) {
        assert_eq!(decode_offer(FrameKind::Hello, &frame[HEADER_LEN..]).unwrap(), offer);
    }
});
