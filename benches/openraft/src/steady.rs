//! The load of `pace` in `load.py`: calls begin at a fixed rate, and latency counts from each call's planned start.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::protocol::{parameter, random_values};
use crate::{Command, Raft};

/// The times of one call, counted from its planned start.
struct Timing {
    number: usize,
    start_delay: Duration,
    latency: Duration,
}

/// Runs the load that `command` asks for, and reports the calls after the warm-up.
pub async fn run(raft: Raft, command: String) {
    let per_s = parameter(&command, "per_s");
    let warm_up_calls = (per_s * parameter(&command, "warm_up_s")).round() as usize;
    let count = warm_up_calls + (per_s * parameter(&command, "seconds")).round() as usize;
    let values: Vec<_> =
        random_values(parameter(&command, "value_bytes") as usize).into_iter().map(Bytes::from).collect();

    let (sender, mut timings) = mpsc::unbounded_channel();
    let began = Instant::now();
    for (number, value) in values.iter().cycle().take(count).enumerate() {
        let planned = began + Duration::from_secs_f64(number as f64 / per_s);
        if planned > Instant::now() {
            tokio::time::sleep_until(planned).await;
        }
        let (raft, command, sender) = (raft.clone(), Command(value.clone()), sender.clone());
        tokio::spawn(async move {
            let start_delay = planned.elapsed();
            raft.client_write(command).await.expect("this node leads");
            sender.send(Timing { number, start_delay, latency: planned.elapsed() }).unwrap();
        });
    }
    drop(sender);

    let mut latencies_ms = vec![0.0; count];
    let mut start_delays_ms = vec![0.0; count];
    while let Some(timing) = timings.recv().await {
        latencies_ms[timing.number] = timing.latency.as_secs_f64() * 1000.0;
        start_delays_ms[timing.number] = timing.start_delay.as_secs_f64() * 1000.0;
    }
    report(count, per_s as usize, &latencies_ms[warm_up_calls..], &start_delays_ms[warm_up_calls..]);
}

fn report(calls: usize, per_s: usize, latencies_ms: &[f64], start_delays_ms: &[f64]) {
    let by_second: Vec<_> =
        latencies_ms.chunks(per_s).map(|second| format!("{:.2}", percentile(second, 1.0))).collect();
    let fields = [
        format!(r#""calls": {calls}"#),
        format!(r#""p50_ms": {}"#, percentile(latencies_ms, 0.5)),
        format!(r#""p99_ms": {}"#, percentile(latencies_ms, 0.99)),
        format!(r#""p999_ms": {}"#, percentile(latencies_ms, 0.999)),
        format!(r#""slowest_ms": {}"#, percentile(latencies_ms, 1.0)),
        format!(r#""slowest_by_second_ms": [{}]"#, by_second.join(", ")),
        format!(r#""start_delay_p50_ms": {}"#, percentile(start_delays_ms, 0.5)),
    ];
    println!(r#"{{"found": {{{}}}}}"#, fields.join(", "));
}

/// The same as `percentile_ms` of `load.py`. A `quantile` of 1 gives the maximum.
fn percentile(values: &[f64], quantile: f64) -> f64 {
    let mut ordered = values.to_vec();
    ordered.sort_by(f64::total_cmp);
    let rank = (ordered.len() as f64 * quantile) as usize;
    ordered[rank.min(ordered.len() - 1)]
}
