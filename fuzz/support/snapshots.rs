//! Runs the parser and the receiver of snapshot files on arbitrary bytes, in slices of any length. This is a module of
//! `src/io/storage/snapshot.rs`, where both are private.

use super::format::{Counts, Encoder, HEAD_LEN, MAGIC, PIECE_HEAD_LEN, Parser, PieceKind, checksum, u32_at};
use super::{FolderStore, MemoryFolder, SnapshotName, SnapshotStore};

/// Parses bytes. The first one is the length of the slices, and the second one says whether to correct the checksums
/// first.
pub fn parse_anything(bytes: &[u8]) {
    let [slice, repair_mode, bytes @ ..] = bytes else { return };
    let slice = usize::from(*slice).max(1);
    let mut bytes = bytes.to_vec();
    if repair_mode % 4 > 0 {
        repair_checksums(&mut bytes);
    }
    parse(&bytes, slice);
}

/// Parses a file. If it is valid, encoding the result again must give the same bytes.
fn parse(bytes: &[u8], slice: usize) {
    let mut parser = Parser::default();
    let (mut chunks, mut chunk, mut is_valid) = (Vec::new(), Vec::new(), true);
    'all: for mut slice in bytes.chunks(slice) {
        loop {
            match parser.feed(&mut slice) {
                Ok(Some(piece)) if piece.kind == PieceKind::Chunk => {
                    chunk.extend_from_slice(parser.payload());
                    if !piece.is_continued {
                        chunks.push(std::mem::take(&mut chunk));
                    }
                }
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => {
                    is_valid = false;
                    break 'all;
                }
            }
        }
    }
    assert!(parser.checked_bytes() <= parser.consumed_bytes() && parser.consumed_bytes() <= bytes.len() as u64);
    let name = parser.name();
    if let (Some(name), Some(head), true) = (name, parser.head(), is_valid) {
        let mut encoded = Vec::new();
        let mut put = |part: &[u8]| -> Result<(), ()> {
            encoded.extend_from_slice(part);
            Ok(())
        };
        let mut write = || {
            let mut encoder = Encoder::begin(head, &mut put)?;
            chunks.iter().try_for_each(|chunk| encoder.chunk(chunk, &mut put))?;
            encoder.end(&mut put)
        };
        let written = write();
        assert_eq!((written, encoded.as_slice()), (Ok(name), bytes));
    }
    receive_interrupted(name.filter(|_| is_valid), bytes, slice);
}

/// Receives the same bytes as if another node had sent them, with an interruption in the middle.
fn receive_interrupted(valid_name: Option<SnapshotName>, bytes: &[u8], slice: usize) {
    let store = FolderStore::new(MemoryFolder::default());
    let name = valid_name.unwrap_or(SnapshotName { bytes: bytes.len() as u64, ..Default::default() });
    for end in [bytes.len() / 2, bytes.len()] {
        let Ok(mut receiver) = store.receive(&name) else { return };
        let from = usize::try_from(receiver.offset()).unwrap_or(0);
        let sent = bytes.get(from..end).unwrap_or_default();
        let result = sent.chunks(slice).try_for_each(|slice| receiver.write(slice));
        if end == bytes.len() {
            assert_eq!(result.is_ok() && receiver.finish().is_ok(), valid_name.is_some());
        }
    }
}

/// Corrects the magic, the checksums and the counts in the last piece, so that the input gets past these checks.
fn repair_checksums(bytes: &mut [u8]) {
    let Some((head, mut rest)) = bytes.split_at_mut_checked(HEAD_LEN) else { return };
    head[..8].copy_from_slice(MAGIC);
    let expected = checksum([&head[..12], &head[16..]]);
    head[12..16].copy_from_slice(&expected.to_le_bytes());
    let (mut offset, mut counts) = (HEAD_LEN as u64, Counts::default());
    while let Some((piece_head, tail)) = rest.split_at_mut_checked(PIECE_HEAD_LEN) {
        // Limit the length of pieces, so that there are several.
        piece_head[4..6].fill(0);
        let length = (u32_at(piece_head, 2) as usize).min(tail.len());
        piece_head[2..6].copy_from_slice(&(length as u32).to_le_bytes());
        let (payload, tail) = tail.split_at_mut(length);
        match piece_head[0] {
            2 => counts.add(PieceKind::Chunk, piece_head[1] == 1, length),
            3 if length == 24 => payload.copy_from_slice(&counts.encode()),
            _ => counts.add(PieceKind::Meta, piece_head[1] == 1, length),
        }
        let expected = checksum([&offset.to_le_bytes(), &piece_head[..6], payload]);
        piece_head[6..].copy_from_slice(&expected.to_le_bytes());
        offset += (PIECE_HEAD_LEN + length) as u64;
        rest = tail;
    }
}
