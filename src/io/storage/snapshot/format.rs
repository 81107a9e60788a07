//! The format of a snapshot file, with its encoder and its parser. The parser never panics: it returns damage as an
//! error.
//!
//! A file has a head, and then pieces: first the engine's state, then the application's chunks, then an end piece. The
//! end piece contains the number of pieces before it, so that a truncated file is detected. Integers are little-endian.
//! The engine's state is the part of a snapshot that aioraft itself needs, such as members and sessions.
//!
//! | offset in the head | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic |
//! | 8 | 4 | format version |
//! | 12 | 4 | CRC-32 of the head's other bytes |
//! | 16 | 8 | group |
//! | 24 | 8 | index |
//! | 32 | 8 | term |
//! | 40 | 1 | form of the application's data: 1 for a single value, 2 for chunks whose boundaries are kept, 3 for [chunks with a tail](crate::storage::tail) |
//!
//! | offset in a piece | bytes | field |
//! |---|---|---|
//! | 0 | 1 | kind: 1 the engine's state, 2 a chunk, 3 the end |
//! | 1 | 1 | 1 if the next piece continues the same state or chunk, else 0 |
//! | 2 | 4 | length of the payload, at most 1 MiB; exactly that if the next piece continues it |
//! | 6 | 4 | CRC-32 of the piece's offset in the file (8 bytes), its first six bytes, and the payload |
//! | 10 | .. | payload. In the end piece: the number of pieces before it, of chunks, and of the chunks' bytes (8 bytes each) |
//!
//! Each checksum is in front of the data that it covers. A CRC-32 over data followed by their own CRC-32 does not
//! depend on the data. So with the checksums after the data, the CRC-32 of the whole file could not tell two files'
//! contents apart.

use std::borrow::Cow;
use std::path::Path;

use crc32fast::Hasher;

use super::{Head, SnapshotForm, SnapshotName};
use crate::storage::StorageError;

/// The longest payload of a piece.
pub(super) const PIECE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the engine's state, which a reader keeps in memory.
pub(super) const META_BYTES_MAX: usize = 256 << 20;
/// Length of the end piece.
pub(super) const END_LEN: usize = PIECE_HEAD_LEN + 24;

const _: () = assert!(super::FILE_BYTES_MIN == (HEAD_LEN + PIECE_HEAD_LEN + END_LEN) as u64);

pub(super) const HEAD_LEN: usize = 41;
pub(super) const PIECE_HEAD_LEN: usize = 10;
pub(super) const MAGIC: &[u8; 8] = b"aiosnaps";
const VERSION: u32 = 1;
/// The format version in the head of a backup with groups ([`super::backup`]). Snapshot files never get this number, so
/// a release that cannot read such a backup refuses it as too new.
pub(super) const BACKUP_VERSION: u32 = 2;
/// The format version of a file with a tail, and of no other. Earlier releases refuse it as too new.
const VERSION_WITH_TAIL: u32 = 3;

/// The kind of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum PieceKind {
    /// The file's head. It is not a piece, but the parser returns it as one.
    Head = 0,
    /// Engine's state.
    Meta = 1,
    /// Data of a chunk.
    Chunk = 2,
    /// The end.
    End = 3,
}

/// Why bytes are not a valid snapshot file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// A newer build has written the file, in this format version.
    Newer(u32),
    /// The data at this offset is invalid, for this reason.
    At(u64, Cow<'static, str>),
}

impl Damage {
    fn at(offset: u64, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::At(offset, reason.into())
    }

    /// A description for an error.
    pub fn detail(&self) -> String {
        match self {
            Self::Newer(found) => {
                format!("it has format {found}, and this aioraft reads formats up to {VERSION_WITH_TAIL}")
            }
            Self::At(offset, reason) => format!("{reason} (byte {offset})"),
        }
    }

    /// The error for a file in this node's data directory.
    pub fn to_storage_error(&self, path: &Path) -> StorageError {
        match self {
            Self::Newer(found) => StorageError::newer_format(path, *found, VERSION_WITH_TAIL),
            Self::At(..) => StorageError::damaged(path, self.detail()),
        }
    }
}

/// The numbers in the end piece.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pieces: u64,
    chunks: u64,
    bytes: u64,
}

impl Counts {
    pub fn add(&mut self, kind: PieceKind, is_continued: bool, bytes: usize) {
        self.pieces = self.pieces.saturating_add(1);
        if kind == PieceKind::Chunk {
            self.chunks = self.chunks.saturating_add(u64::from(!is_continued));
            self.bytes = self.bytes.saturating_add(bytes as u64);
        }
    }

    pub fn encode(self) -> [u8; 24] {
        let mut bytes = [0; 24];
        for (at, number) in [self.pieces, self.chunks, self.bytes].into_iter().enumerate() {
            bytes[at * 8..at * 8 + 8].copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }
}

/// Encodes a snapshot file. `put` receives its bytes in order.
pub(super) struct Encoder {
    /// The head, without the engine's state.
    head: Head,
    offset: u64,
    file_hasher: Hasher,
    counts: Counts,
}

impl Encoder {
    /// Encodes the head and the engine's state.
    pub fn begin<E>(head: &Head, put: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<Self, E> {
        let Head { group, index, term, form, .. } = *head;
        let head_without_meta = Head { group, index, term, form, meta: Vec::new() };
        let mut encoder =
            Self { head: head_without_meta, offset: 0, file_hasher: Hasher::new(), counts: Counts::default() };
        encoder.put(&encode_head(head), put)?;
        encoder.encode_pieces(PieceKind::Meta, &head.meta, true, put)?;
        Ok(encoder)
    }

    /// Encodes a chunk.
    pub fn chunk<E>(&mut self, chunk: &[u8], put: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        match self.head.form {
            // The application ignores the boundaries between chunks, so no piece is empty or continues another.
            SnapshotForm::Bytes => chunk
                .chunks(PIECE_BYTES_MAX)
                .try_for_each(|part| self.encode_pieces(PieceKind::Chunk, part, false, put)),
            SnapshotForm::Chunks | SnapshotForm::WithTail => self.encode_pieces(PieceKind::Chunk, chunk, true, put),
        }
    }

    /// Encodes the end, and returns the snapshot's name: its group, index and term, and the file's length and checksum.
    pub fn end<E>(mut self, put: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<SnapshotName, E> {
        let counts = self.counts.encode();
        self.encode_pieces(PieceKind::End, &counts, false, put)?;
        let Head { group, index, term, .. } = self.head;
        Ok(SnapshotName { group, index, term, bytes: self.offset, checksum: self.file_hasher.finalize() })
    }

    fn encode_pieces<E>(
        &mut self,
        kind: PieceKind,
        bytes: &[u8],
        may_continue: bool,
        put: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rest = bytes;
        loop {
            let (payload, after) = rest.split_at(rest.len().min(PIECE_BYTES_MAX));
            let is_continued = may_continue && !after.is_empty();
            let head = encode_piece_head(self.offset, kind, is_continued, payload);
            self.put(&head, put)?;
            self.put(payload, put)?;
            self.counts.add(kind, is_continued, payload.len());
            rest = after;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    fn put<E>(&mut self, bytes: &[u8], put: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.file_hasher.update(bytes);
        self.offset = self.offset.saturating_add(bytes.len() as u64);
        put(bytes)
    }
}

fn encode_head(head: &Head) -> [u8; HEAD_LEN] {
    let mut bytes = [0; HEAD_LEN];
    bytes[16..24].copy_from_slice(&head.group.to_le_bytes());
    bytes[24..32].copy_from_slice(&head.index.to_le_bytes());
    bytes[32..40].copy_from_slice(&head.term.to_le_bytes());
    bytes[40] = head.form as u8;
    with_version(&bytes, version_for(head.form))
}

fn version_for(form: SnapshotForm) -> u32 {
    match form {
        SnapshotForm::Bytes | SnapshotForm::Chunks => VERSION,
        SnapshotForm::WithTail => VERSION_WITH_TAIL,
    }
}

/// Returns the same head with another format version, and with the magic and the checksum that it must have.
pub(super) fn with_version(head: &[u8; HEAD_LEN], version: u32) -> [u8; HEAD_LEN] {
    let mut bytes = *head;
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..12].copy_from_slice(&version.to_le_bytes());
    let checksum = checksum([&bytes[..12], &bytes[16..]]);
    bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

/// The format version in a head.
pub(super) fn version_of(head: &[u8; HEAD_LEN]) -> u32 {
    u32_at(head, 8)
}

fn encode_piece_head(offset: u64, kind: PieceKind, is_continued: bool, payload: &[u8]) -> [u8; PIECE_HEAD_LEN] {
    let mut bytes = [0; PIECE_HEAD_LEN];
    bytes[0] = kind as u8;
    bytes[1] = u8::from(is_continued);
    bytes[2..6].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    let checksum = checksum([&offset.to_le_bytes(), &bytes[..6], payload]);
    bytes[6..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

pub(super) fn checksum<const N: usize>(parts: [&[u8]; N]) -> u32 {
    let mut hasher = Hasher::new();
    parts.into_iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |word| u32::from_le_bytes(*word))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |number| u64::from_le_bytes(*number))
}

/// A checked piece.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece {
    pub kind: PieceKind,
    /// The next piece continues the same state or chunk.
    pub is_continued: bool,
}

/// Parses a file from its beginning, in slices of any length. Keeps one piece and the engine's state in memory.
#[derive(Debug, Default)]
pub(super) struct Parser {
    /// The bytes of the current piece that have arrived.
    pending: Vec<u8>,
    /// Whether the current piece is complete, and [`Self::feed`] has returned it.
    is_returned: bool,
    /// All bytes before this offset are checked.
    offset: u64,
    /// The checksum of these bytes.
    file_hasher: Hasher,
    counts: Counts,
    head: Option<Head>,
    expected: Expected,
}

/// Which piece may come next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expected {
    #[default]
    Head,
    Meta,
    /// A new chunk, or the end.
    Chunk,
    /// The continuation of the same chunk.
    RestOfChunk,
    Nothing,
}

impl Parser {
    /// Takes bytes until a piece is complete, and returns it. [`Self::raw`] and [`Self::payload`] are its data until
    /// the next call. Returns `None` if all bytes are taken and the piece is incomplete. After an error, the caller
    /// must discard the piece.
    pub fn feed(&mut self, bytes: &mut &[u8]) -> Result<Option<Piece>, Damage> {
        if self.is_returned {
            self.rewind();
        }
        loop {
            let missing = self.current_piece_len()?.saturating_sub(self.pending.len());
            if missing == 0 {
                break;
            }
            if bytes.is_empty() {
                return Ok(None);
            }
            if self.expected == Expected::Nothing {
                return Err(Damage::at(self.offset, "it continues after its end"));
            }
            let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
            self.pending.extend_from_slice(taken);
            *bytes = rest;
        }
        let (kind, is_continued) = match self.expected {
            Expected::Head => {
                self.head = Some(self.check_head()?);
                self.expected = Expected::Meta;
                (PieceKind::Head, false)
            }
            _ => self.check_piece()?,
        };
        self.file_hasher.update(&self.pending);
        self.offset = self.offset.saturating_add(self.pending.len() as u64);
        self.is_returned = true;
        Ok(Some(Piece { kind, is_continued }))
    }

    /// All bytes of the piece, as in the file.
    pub fn raw(&self) -> &[u8] {
        &self.pending
    }

    pub fn payload(&self) -> &[u8] {
        self.pending.get(PIECE_HEAD_LEN..).unwrap_or_default()
    }

    /// Discards the current piece, so that the parser continues at its beginning.
    pub fn rewind(&mut self) {
        self.pending.clear();
        self.is_returned = false;
    }

    /// The offset up to which all pieces are checked.
    pub fn checked_bytes(&self) -> u64 {
        self.offset
    }

    /// The number of bytes taken, including those of an incomplete piece.
    pub fn consumed_bytes(&self) -> u64 {
        let partial_bytes = if self.is_returned { 0 } else { self.pending.len() as u64 };
        self.offset.saturating_add(partial_bytes)
    }

    /// The head. The engine's state in it is complete if [`Self::has_meta`].
    pub fn head(&self) -> Option<&Head> {
        self.head.as_ref()
    }

    /// Whether the engine's state is complete.
    pub fn has_meta(&self) -> bool {
        !matches!(self.expected, Expected::Head | Expected::Meta)
    }

    /// The snapshot's name, after the end of the file was parsed.
    pub fn name(&self) -> Option<SnapshotName> {
        let Head { group, index, term, .. } = *self.head.as_ref()?;
        let checksum = self.file_hasher.clone().finalize();
        let name = SnapshotName { group, index, term, bytes: self.offset, checksum };
        (self.expected == Expected::Nothing).then_some(name)
    }

    /// How much memory is allocated for the current piece.
    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.pending.capacity()
    }

    /// The length of the current piece, or only that of the piece's head while the head is incomplete.
    fn current_piece_len(&self) -> Result<usize, Damage> {
        if self.expected == Expected::Head {
            return Ok(HEAD_LEN);
        }
        if self.pending.len() < PIECE_HEAD_LEN {
            return Ok(PIECE_HEAD_LEN);
        }
        match u32_at(&self.pending, 2) as usize {
            length if length <= PIECE_BYTES_MAX => Ok(PIECE_HEAD_LEN + length),
            length => Err(Damage::at(self.offset, format!("a piece of {length} bytes is longer than allowed"))),
        }
    }

    fn check_head(&self) -> Result<Head, Damage> {
        let bytes = &self.pending;
        if !bytes.starts_with(MAGIC) {
            return Err(Damage::at(0, "it is not a snapshot file"));
        }
        let before = bytes.get(..12).unwrap_or_default();
        let after = bytes.get(16..).unwrap_or_default();
        if u32_at(bytes, 12) != checksum([before, after]) {
            return Err(Damage::at(0, "the checksum of its head is wrong"));
        }
        let version = u32_at(bytes, 8);
        match version {
            VERSION | VERSION_WITH_TAIL => {}
            BACKUP_VERSION => return Err(Damage::at(8, "it is a backup, which only `aioraft restore` can take")),
            _ => return Err(Damage::Newer(version)),
        }
        let form = bytes.get(40).and_then(|form| SnapshotForm::from_i32((*form).into()));
        let form = form.filter(|form| version_for(*form) == version);
        let form = form.ok_or_else(|| Damage::at(40, "its form is not one that its version has"))?;
        let group = u64_at(bytes, 16);
        let index = u64_at(bytes, 24);
        let term = u64_at(bytes, 32);
        Ok(Head { group, index, term, form, meta: Vec::new() })
    }

    fn check_piece(&mut self) -> Result<(PieceKind, bool), Damage> {
        let damage = |reason: &'static str| Err(Damage::at(self.offset, reason));
        let Some((piece_head, payload)) = self.pending.split_at_checked(PIECE_HEAD_LEN) else {
            return damage("a piece is too short");
        };
        if u32_at(piece_head, 6)
            != checksum([&self.offset.to_le_bytes(), piece_head.get(..6).unwrap_or_default(), payload])
        {
            return damage("the checksum of a piece is wrong");
        }
        let Some(head) = &mut self.head else { return damage("a piece comes before the head") };
        let is_continued = match piece_head[1] {
            0 => false,
            1 if payload.len() == PIECE_BYTES_MAX => true,
            _ => return damage("a piece has an invalid continuation flag"),
        };
        let (kind, next) = match (self.expected, piece_head[0]) {
            (Expected::Meta, 1) if head.meta.len() + payload.len() <= META_BYTES_MAX => {
                // A continuation is never empty.
                if payload.is_empty() && !head.meta.is_empty() {
                    return damage("a continuation is empty");
                }
                head.meta.extend_from_slice(payload);
                (PieceKind::Meta, if is_continued { Expected::Meta } else { Expected::Chunk })
            }
            (Expected::Meta, 1) => return damage("the engine's state is longer than allowed"),
            (Expected::Chunk | Expected::RestOfChunk, 2) => {
                let is_empty_continuation = payload.is_empty() && self.expected == Expected::RestOfChunk;
                let is_invalid_split = head.form == SnapshotForm::Bytes && (is_continued || payload.is_empty());
                if is_empty_continuation || is_invalid_split {
                    return damage("a chunk is divided into pieces in an invalid way");
                }
                (PieceKind::Chunk, if is_continued { Expected::RestOfChunk } else { Expected::Chunk })
            }
            (Expected::Chunk, 3) if !is_continued && payload == self.counts.encode() => {
                (PieceKind::End, Expected::Nothing)
            }
            (Expected::Chunk, 3) => return damage("the numbers in its end do not match its pieces"),
            _ => return damage("a piece has an unexpected kind"),
        };
        self.counts.add(kind, is_continued, payload.len());
        self.expected = next;
        Ok((kind, is_continued))
    }
}

/// Whether these bytes, at this offset, are an end piece. The numbers in it are not checked.
pub(super) fn is_end(offset: u64, bytes: &[u8]) -> bool {
    let Some((piece_head, payload)) = bytes.split_at_checked(PIECE_HEAD_LEN) else { return false };
    bytes.len() == END_LEN && piece_head == encode_piece_head(offset, PieceKind::End, false, payload)
}
