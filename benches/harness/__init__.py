"""What the benchmarks share: starting systems, generating load, and reporting results."""
