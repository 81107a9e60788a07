//! Measures the speed and the memory of writing, sending and reading a large snapshot.

use std::time::{Duration, Instant};

use super::*;

/// A value of this process from `/proc/self/status`, in KiB.
fn memory_kib(key: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with(key)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// `cargo test --release --no-default-features --lib -- --ignored --nocapture measure_a_gibibyte`
#[test]
#[ignore = "a measurement, of the whole process's memory"]
fn measure_a_gibibyte_of_chunks() {
    const CHUNK_BYTES: usize = 4 << 20;
    const CHUNKS: usize = 256;
    let dir = tempfile::tempdir_in(".").unwrap();
    let other = tempfile::tempdir_in(".").unwrap();
    let (store, to) = (on_disk(dir.path()), on_disk(other.path()));
    let mut chunk: Vec<u8> = (0..CHUNK_BYTES).map(|at| (at * 7 + at / 255) as u8).collect();
    let before = memory_kib("VmRSS");
    let mut peak_kib = 0;
    let mut print = |what: &str, took: Duration| {
        peak_kib = memory_kib("VmHWM") - before;
        let speed = (CHUNK_BYTES * CHUNKS) as f64 / took.as_secs_f64() / f64::from(1 << 20);
        println!("{what}: {speed:.0} MiB/s, memory grew by {peak_kib} KiB at most so far");
    };

    let start = Instant::now();
    let mut slowest = Duration::ZERO;
    let mut writer = store.create(&head(1, SnapshotForm::Chunks)).unwrap();
    for number in 0..CHUNKS {
        chunk[0] = number as u8;
        let start = Instant::now();
        writer.write_chunk(&chunk).unwrap();
        slowest = slowest.max(start.elapsed());
    }
    let last = Instant::now();
    let file = writer.finish().unwrap();
    println!("the slowest chunk took {slowest:?}, the end {:?}", last.elapsed());
    print("taken, synced", start.elapsed());

    let start = Instant::now();
    let mut count = 0;
    for read in file.clone().chunks() {
        assert_eq!(read.unwrap()[0], count as u8);
        count += 1;
    }
    assert_eq!(count, CHUNKS);
    print("read and checked", start.elapsed());

    let start = Instant::now();
    let mut receiver = to.receive(file.name()).unwrap();
    loop {
        let bytes = file.read_at(receiver.offset(), 256 << 10).unwrap();
        if bytes.is_empty() {
            break;
        }
        receiver.write(&bytes).unwrap();
    }
    drop(receiver);
    print("read and received", start.elapsed());
    let start = Instant::now();
    let receiver = to.receive(file.name()).unwrap();
    assert_eq!(receiver.offset(), file.name().bytes);
    receiver.finish().unwrap();
    print("checked again and finished", start.elapsed());
    let start = Instant::now();
    to.open(file.name()).unwrap();
    println!("opened in {:?}", start.elapsed());
    assert!(peak_kib < 64 << 10, "memory grew by {peak_kib} KiB");
}
