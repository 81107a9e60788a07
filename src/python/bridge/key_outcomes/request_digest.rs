//! The hash from which Python builds a [`RequestDigest`](crate::state::command::RequestDigest).

use pyo3::prelude::*;
use twox_hash::XxHash3_64;

/// Return a hash of `data` in 64 bits, which is never 0, and the same in every process and release. Another `seed`
/// gives an unrelated one. Private.
// It need not be cryptographic. A collision must be with the earlier request of the same key, whose digest no caller
// sees, and even then nothing is applied.
#[pyfunction]
#[pyo3(signature = (data: "bytes", seed: "int", /))]
pub fn hash_request(data: &[u8], seed: u64) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, data).max(1)
}
