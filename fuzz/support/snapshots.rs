//! Runs the parser and the receiver of snapshot files on arbitrary bytes, in slices of any length. This is a module of
//! `src/storage/snapshot.rs`, where these are private.

use super::format::{checksum, word, Counts, Encoder, Parser, PieceKind, HEAD_LEN, MAGIC, PIECE_HEAD_LEN};
use super::{MemoryFolder, SnapshotName, SnapshotStore, Store};

/// Parses bytes. The first one is the length of the slices, and the second one says whether to correct the checksums
/// first.
pub fn parse_anything(bytes: &[u8]) {
    let [slice, corrects, bytes @ ..] = bytes else { return };
    let slice = usize::from(*slice).max(1);
    let mut bytes = bytes.to_vec();
    if corrects % 4 > 0 {
        correct(&mut bytes);
    }
    parse(&bytes, slice);
}

/// Parses a file. If it is valid, encoding the result again must give the same bytes.
fn parse(bytes: &[u8], slice: usize) {
    let mut parser = Parser::default();
    let (mut chunks, mut chunk, mut is_good) = (Vec::new(), Vec::new(), true);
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
                    is_good = false;
                    break 'all;
                }
            }
        }
    }
    assert!(parser.checked() <= parser.taken() && parser.taken() <= bytes.len() as u64);
    let name = parser.name();
    if let (Some(name), Some(head), true) = (name, parser.head(), is_good) {
        let mut again = Vec::new();
        let mut put = |part: &[u8]| -> Result<(), ()> {
            again.extend_from_slice(part);
            Ok(())
        };
        let mut write = || {
            let mut encoder = Encoder::begin(head, &mut put)?;
            chunks.iter().try_for_each(|chunk| encoder.chunk(chunk, &mut put))?;
            encoder.end(&mut put)
        };
        let written = write();
        assert_eq!((written, again.as_slice()), (Ok(name), bytes));
    }
    receive_anything(name.filter(|_| is_good), bytes, slice);
}

/// Receives the same bytes as if another node had sent them, with an interruption in the middle.
fn receive_anything(whole: Option<SnapshotName>, bytes: &[u8], slice: usize) {
    let store = Store::new(MemoryFolder::default());
    let name = whole.unwrap_or(SnapshotName { bytes: bytes.len() as u64, ..Default::default() });
    for end in [bytes.len() / 2, bytes.len()] {
        let Ok(mut receiver) = store.receive(&name) else { return };
        let from = usize::try_from(receiver.offset()).unwrap_or(0);
        let sent = bytes.get(from..end).unwrap_or_default();
        let result = sent.chunks(slice).try_for_each(|slice| receiver.write(slice));
        if end == bytes.len() {
            assert_eq!(result.is_ok() && receiver.finish().is_ok(), whole.is_some());
        }
    }
}

/// Corrects the magic, the checksums and the numbers of the end, so that the input reaches the code after these checks.
fn correct(bytes: &mut [u8]) {
    let Some((head, mut rest)) = bytes.split_at_mut_checked(HEAD_LEN) else { return };
    head[..8].copy_from_slice(MAGIC);
    let right = checksum([&head[..12], &head[16..]]);
    head[12..16].copy_from_slice(&right.to_le_bytes());
    let (mut offset, mut counts) = (HEAD_LEN as u64, Counts::default());
    while let Some((front, behind)) = rest.split_at_mut_checked(PIECE_HEAD_LEN) {
        // Limit the length of pieces, so that there are several.
        front[4..6].fill(0);
        let length = (word(front, 2) as usize).min(behind.len());
        front[2..6].copy_from_slice(&(length as u32).to_le_bytes());
        let (payload, behind) = behind.split_at_mut(length);
        match front[0] {
            2 => counts.add(PieceKind::Chunk, front[1] == 1, length),
            3 if length == 24 => payload.copy_from_slice(&counts.encode()),
            _ => counts.add(PieceKind::Meta, front[1] == 1, length),
        }
        let right = checksum([&offset.to_le_bytes(), &front[..6], payload]);
        front[6..].copy_from_slice(&right.to_le_bytes());
        offset += (PIECE_HEAD_LEN + length) as u64;
        rest = behind;
    }
}
