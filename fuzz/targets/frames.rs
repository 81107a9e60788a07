//! Fuzzes the frames that follow the handshake: the header and every kind of body.

#![no_main]

use aioraft_core::messages::GroupReport;
use aioraft_core::messages::admin::{decode_request, decode_response, encode_request, encode_response};
use aioraft_core::messages::client::{channels, read_answers, read_requests};
use aioraft_core::messages::wire::{self, FrameKind, HEADER_LEN, Header, PROTOCOL_VERSION};
use aioraft_io::transport::snapshots::frames::{
    BEGIN_BYTES_MAX, PIECE_BYTES_MAX, decode_begin, decode_data, decode_offset, encode_begin, encode_data,
    encode_offset,
};
use libfuzzer_sys::fuzz_target;

const BODY_BYTES_MAX: usize = 1 << 20;

/// Prepends the correct checksum, which the fuzzer would not find by chance. The unchanged body is tried as well.
fn checksummed(body: &[u8]) -> Vec<u8> {
    let mut checked = crc32fast::hash(body).to_le_bytes().to_vec();
    checked.extend(body);
    checked
}

fuzz_target!(|bytes: &[u8]| {
    let Ok(Some(header)) = Header::decode(bytes, PROTOCOL_VERSION, BODY_BYTES_MAX) else { return };
    let body = &bytes[HEADER_LEN..];
    let body = &body[..header.body_len.min(body.len())];
    match header.kind {
        FrameKind::Raft => {
            let Ok((messages, weight)) = wire::decode_raft(body, BODY_BYTES_MAX) else { return };
            assert!(weight <= BODY_BYTES_MAX);
            // Encoding and decoding again must give the same messages.
            let mut again = Vec::new();
            for message in &messages {
                wire::put_message(&mut again, message, wire::size_of_message(message));
            }
            assert_eq!(wire::decode_raft(&again, usize::MAX).unwrap().0, messages);
        }
        FrameKind::Propose => {
            let Ok(proposed) = wire::decode_propose(body, BODY_BYTES_MAX) else { return };
            assert!(proposed.weight <= BODY_BYTES_MAX);
            let mut again = Vec::new();
            for command in &proposed.commands {
                wire::put_command(&mut again, command);
            }
            let again = wire::decode_propose(&again, usize::MAX).unwrap().commands;
            assert!(again.iter().map(|c| c.as_bytes()).eq(proposed.commands.iter().map(|c| c.as_bytes())));
        }
        FrameKind::Rejected => {
            let Ok(rejected) = wire::decode_rejected(body) else { return };
            let mut again = Vec::new();
            wire::put_rejected(&mut again, &rejected);
            let again = wire::decode_rejected(&again).unwrap();
            assert_eq!((again.boot, again.numbers), (rejected.boot, rejected.numbers));
        }
        FrameKind::Dropped => {
            let Ok(reason) = wire::decode_dropped(body) else { return };
            assert!(!reason.chars().any(char::is_control));
        }
        FrameKind::Durable => {
            let _ = wire::decode_durable(body);
            let _ = GroupReport::read(body);
        }
        FrameKind::Alive => {
            let _ = wire::decode_alive(body);
        }
        FrameKind::SnapshotBegin => {
            for body in [body, &checksummed(body)] {
                let Ok(announced) = decode_begin(header.group, body) else { continue };
                assert_eq!(announced.name.group, header.group);
                let frame = encode_begin(header.group, &announced.message);
                assert!(frame.is_ok() || body.len() > BEGIN_BYTES_MAX / 2);
                let Ok(frame) = frame else { continue };
                assert_eq!(decode_begin(header.group, &frame[HEADER_LEN..]).unwrap(), announced);
            }
        }
        FrameKind::SnapshotData => {
            for body in [body, &checksummed(body)] {
                let Ok((offset, bytes)) = decode_data(body) else { continue };
                assert!(!bytes.is_empty());
                let Ok(frame) = encode_data(header.group, offset, bytes) else {
                    assert!(bytes.len() > PIECE_BYTES_MAX);
                    continue;
                };
                assert_eq!(decode_data(&frame[HEADER_LEN..]).unwrap(), (offset, bytes));
            }
        }
        FrameKind::SnapshotOffset => {
            let Ok(offset) = decode_offset(body) else { return };
            assert_eq!(decode_offset(&encode_offset(header.group, offset)[HEADER_LEN..]).unwrap(), offset);
        }
        FrameKind::ClientRequest => {
            let Ok(requests) = read_requests(body).collect::<Result<Vec<_>, _>>() else { return };
            let mut again = Vec::new();
            requests.iter().for_each(|request| request.put(&mut again));
            assert_eq!(again, body);
        }
        FrameKind::ClientAnswer => {
            let Ok(answers) = read_answers(body).collect::<Result<Vec<_>, _>>() else { return };
            let mut again = Vec::new();
            answers.iter().for_each(|answer| answer.put(&mut again));
            assert_eq!(again, body);
        }
        FrameKind::ClientCredit => {
            let _ = channels::decode_credit(body);
        }
        FrameKind::AdminRequest => {
            for body in [body, &checksummed(body)] {
                let Ok(request) = decode_request(body) else { continue };
                let Ok(frame) = encode_request(&request) else { continue };
                assert_eq!(decode_request(&frame[HEADER_LEN..]).unwrap(), request);
            }
        }
        FrameKind::AdminResponse => {
            for body in [body, &checksummed(body)] {
                let Ok(response) = decode_response(body) else { continue };
                let Ok(frame) = encode_response(&response) else { continue };
                assert_eq!(decode_response(&frame[HEADER_LEN..]).unwrap(), response);
            }
        }
        FrameKind::SnapshotWait | FrameKind::SnapshotDone => {}
        FrameKind::Hello
        | FrameKind::Welcome
        | FrameKind::Confirm
        | FrameKind::Refuse
        | FrameKind::Formation
        | FrameKind::Goodbye => {}
    }
});
