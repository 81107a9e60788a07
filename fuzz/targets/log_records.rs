//! Fuzzes the parsers of data on the disk: log records, the guard file (which says how much of the log is durable), the
//! write batches in the newest log file, and the node record (the node's id and identity).

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    aioraft_io::storage::disk::read_anything(bytes);
    aioraft_io::driver::read_node_record(bytes);
});
