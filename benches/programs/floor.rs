//! The baseline: the minimum cost of three durable replicas on this machine, without Raft and without Python.
//!
//!     floor NUMBER ID=HOST:PORT,ID=HOST:PORT,... DATA_DIR
//!
//! Each process has one thread. Number 1 sends all calls in flight as one batch to the others, stores it, and goes on
//! after the first answer. To store a batch, a process checksums it, writes it over a file that it has filled before, and
//! calls fdatasync. It reads and writes the same messages as `bench_node.py`.

#![allow(clippy::expect_used, clippy::panic)] // an error ends the measurement

mod protocol;

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use protocol::{Arguments, Load};

const LEADER: u64 = 1;

/// The size of the file, which is written in a circle.
const FILE_BYTES: u64 = 16 << 20;

/// What aioraft adds to each value: its command's header, and the fields of its entry.
const ENTRY_OVERHEAD_BYTES: usize = 76;

/// A batch begins with the length of the rest.
const LENGTH_BYTES: usize = 8;

fn main() {
    let Arguments { id, members, data_dir } = Arguments::read();
    let log = Log::create(&data_dir);
    protocol::report_leader(Some(LEADER));
    match id {
        LEADER => lead(&members[&LEADER], members.len() - 1, log),
        _ => follow(&members[&LEADER], log),
    }
}

struct Log {
    file: File,
    offset: u64,
}

impl Log {
    fn create(dir: &Path) -> Self {
        std::fs::create_dir_all(dir).expect("a new folder");
        let mut file = File::create(dir.join("log")).expect("a new file");
        // In small writes: the kernel caches a large one in large pages, and each sync would go through a whole page.
        (0..FILE_BYTES / 4096).for_each(|_| file.write_all(&[0; 4096]).expect("the disk writes"));
        file.sync_all().expect("the disk syncs");
        Self { file, offset: 0 }
    }

    fn store(&mut self, batch: &[u8]) {
        std::hint::black_box(crc32fast::hash(batch));
        if self.offset + batch.len() as u64 > FILE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(batch, self.offset).expect("the disk writes");
        self.file.sync_data().expect("the disk syncs");
        self.offset += batch.len() as u64;
    }
}

fn follow(leader_address: &str, mut log: Log) {
    let mut leader = loop {
        match TcpStream::connect(leader_address) {
            Ok(stream) => break stream,
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    };
    leader.set_nodelay(true).expect("a TCP socket");
    protocol::report_ready();
    let (mut length, mut batch) = ([0; LENGTH_BYTES], Vec::new());
    while leader.read_exact(&mut length).is_ok() {
        batch.resize(u64::from_le_bytes(length) as usize, 0);
        leader.read_exact(&mut batch).expect("a whole batch");
        log.store(&batch);
        leader.write_all(&[1]).expect("the leader reads");
    }
}

struct Follower {
    stream: TcpStream,
    /// It answers each batch with one byte.
    stored_batches: usize,
}

fn lead(address: &str, follower_count: usize, mut log: Log) {
    let listener = TcpListener::bind(address).expect("a free address");
    let accept = |_| {
        let (stream, _) = listener.accept().expect("a follower");
        stream.set_nodelay(true).expect("a TCP socket");
        Follower { stream, stored_batches: 0 }
    };
    let mut followers: Vec<_> = (0..follower_count).map(accept).collect();
    protocol::report_ready();
    let mut sent_batches = 0;
    for command in std::io::stdin().lines().map_while(Result::ok) {
        let mut load = Load::begin(&command);
        let entries = [load.value(), &[0; ENTRY_OVERHEAD_BYTES]].concat().repeat(load.in_flight);
        let batch = [&(entries.len() as u64).to_le_bytes()[..], &entries].concat();
        while let Some(start) = load.next_start() {
            followers.iter_mut().for_each(|follower| follower.stream.write_all(&batch).expect("a follower reads"));
            sent_batches += 1;
            log.store(&entries);
            while followers.iter().all(|follower| follower.stored_batches < sent_batches) {
                read_answers(&mut followers);
            }
            load.record(start, load.in_flight);
        }
        load.report();
    }
}

/// Waits until a follower answers, and counts all answers that have arrived.
fn read_answers(followers: &mut [Follower]) {
    let watch =
        |follower: &Follower| libc::pollfd { fd: follower.stream.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let mut watched: Vec<_> = followers.iter().map(watch).collect();
    // SAFETY: the pointer is valid for this many entries.
    unsafe { libc::poll(watched.as_mut_ptr(), watched.len() as libc::nfds_t, -1) };
    for (follower, _) in followers.iter_mut().zip(watched).filter(|(_, watched)| watched.revents != 0) {
        let answers = follower.stream.read(&mut [0; 4096]).expect("a follower answers");
        assert!(answers > 0, "a follower has ended");
        follower.stored_batches += answers;
    }
}
