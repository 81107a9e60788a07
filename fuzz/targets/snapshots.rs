//! Fuzzes the reading and receiving of a snapshot file, in slices of any length.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| aioraft_io::storage::snapshot::parse_anything(bytes));
