"""The processes that the benchmarks start: `python -m benches.programs.NAME ARGUMENTS`."""
