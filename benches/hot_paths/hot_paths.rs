//! Measures the time of the hot paths: engine, log, frames between nodes, and the queues to the application
//! (`make bench`).

#![allow(clippy::expect_used, clippy::panic)] // an error ends the measurement

mod hot;

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, Throughput};

use hot::engines::Engines;
use hot::frames::Frames;
use hot::logs::{Log, PlainFile};
use hot::queues::Queues;

const BATCH_SIZES: [u64; 3] = [1, 64, 1024];

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    engine(&mut criterion);
    log(&mut criterion);
    frames(&mut criterion);
    bridge(&mut criterion);
    criterion.final_summary();
}

fn engine(criterion: &mut Criterion) {
    for (name, nodes) in [("engine, one node", 1), ("engine, three nodes in one thread", 3)] {
        let mut engines = Engines::new(nodes);
        bench_batch_sizes(criterion, name, |count| engines.propose(count));
    }
}

fn log(criterion: &mut Criterion) {
    let mut log = Log::new();
    bench_batch_sizes(criterion, "log: append, durable", |count| log.append(count));
    let mut plain = PlainFile::new();
    bench_batch_sizes(criterion, "append + fdatasync of the same bytes", |count| plain.append(count));
}

fn frames(criterion: &mut Criterion) {
    for (name, decodes) in [("frames: encode", false), ("frames: decode", true)] {
        let mut all = BATCH_SIZES.map(|count| (count, Frames::new(count)));
        bench_batch_sizes(criterion, name, |count| {
            let Some((_, frames)) = all.iter_mut().find(|(entries, _)| *entries == count) else { return };
            if decodes {
                black_box(frames.decode());
            } else {
                black_box(frames.encode());
            }
        });
    }
}

fn bridge(criterion: &mut Criterion) {
    let mut queues = Queues::new();
    bench_batch_sizes(criterion, "bridge: both queues, without Python", |count| {
        black_box(queues.round_trip(count));
    });
}

fn bench_batch_sizes(criterion: &mut Criterion, name: &str, mut run: impl FnMut(u64)) {
    let mut group = criterion.benchmark_group(name);
    for count in BATCH_SIZES {
        group.throughput(Throughput::Elements(count));
        group.bench_function(BenchmarkId::from_parameter(count), |bencher| bencher.iter(|| run(count)));
    }
    group.finish();
}
