##@ Measure

optimised: $(BUILD_TOOLS) ## Like `make build`, but optimised like a wheel, for measurements
	@$(DEVELOP) --release --features echo </dev/null >&2

bench: $(BUILD_TOOLS) optimised ## Measure hot paths, the bridge alone, one node, three processes and failover (ARGS="--rounds 3 --seconds 3")
	@rm -rf target/criterion
	cargo bench --quiet --package aioraft-benches --features times --bench hot_paths -- --noplot --quiet
	@$(BIN)/python -m benches.hot_paths.criterion_results
	@$(BIN)/python -m benches.hot_paths.end_to_end $(ARGS)

bench-redis: $(BENCH_TOOLS) optimised ## Compare speed, CPU time and memory with one Redis (ARGS=--publish, or ARGS="--only transfer memory")
	@$(BIN)/python -m benches.comparisons.beside_redis $(ARGS)

bench-sql: $(BENCH_TOOLS) optimised ## Compare replicated SQLite with replicated PostgreSQL (ARGS=--publish, or ARGS="--only TPC-B --beside FOLDER")
	@$(BIN)/python -m benches.comparisons.beside_postgresql $(ARGS)

bench-service: $(BENCH_TOOLS) optimised ## Compare an aiohttp service on aioraft, on Redis and without Raft (ARGS=--publish, or ARGS="--only node")
	@$(BIN)/python -m benches.comparisons.service $(ARGS)

bench-neighbours: $(BENCH_TOOLS) optimised ## Measure a worker's latency beside a busy or blocked one, and beside Redis (ARGS=--publish)
	@$(BIN)/python -m benches.comparisons.neighbours $(ARGS)

bench-failover: $(BENCH_TOOLS) optimised ## Measure how long a cluster is unavailable when its leader is killed (ARGS=--publish, or ARGS="--kills 40 --nodes 3")
	@$(BIN)/python -m benches.availability.failover $(ARGS)

bench-sqlite-loop: optimised ## Measure how long 300 MB of SQLite block the event loop (ARGS="--beside FOLDER" compares another build)
	@$(BIN)/python -m benches.state_machines.sqlite_loop $(ARGS)

bench-consistency: optimised ## Measure the cost of SQLite's consistency check (ARGS="--megabytes 1000" takes 45 minutes)
	@$(BIN)/python -m benches.state_machines.consistency $(ARGS)

bench-machines: optimised ## Compare a state in SQLite with one that only counts, and watchers with readers of the log
	@$(BIN)/python -m benches.state_machines.state_machines $(ARGS)

bench-fences: optimised ## Compare the CPU time of writes under a lock with that of the same writes outside
	@$(BIN)/python -m benches.hot_paths.fences $(ARGS)

bench-growth: optimised ## Measure time and memory with ten times the keys, waiters, watchers and clients (ARGS=--publish)
	@$(BIN)/python -m benches.scaling.growth $(ARGS)

bench-long: optimised ## Measure memory over 5 million proposals, and the time to open and replay a million entries
	@$(BIN)/python -m benches.scaling.long_run $(ARGS)

instructions: build ## Count the instructions and Python calls of the hot paths, and compare with the saved counts (ARGS=--write saves new ones)
	@$(INSTRUCTIONS) -- $(ARGS)
	@$(BIN)/python -m benches.hot_paths.python_calls $(ARGS)

compile-instructions: $(BUILD_TOOLS)
	@$(INSTRUCTIONS) --no-run

# No other target builds openraft, so its node is linted here.
compile-openraft: OPENRAFT := --quiet --locked --release --manifest-path benches/openraft/Cargo.toml --target-dir $(or $(CARGO_TARGET_DIR),target)/openraft
compile-openraft: optimised
	cargo build --quiet --release --package aioraft-benches --bin floor
	cargo build $(OPENRAFT)
	cargo clippy $(OPENRAFT) -- -D warnings

bench-openraft: $(BENCH_TOOLS) compile-openraft ## Compare the binding with openraft, the floor and the limit (ARGS=--publish, or ARGS="--only propose_many --beside FOLDER")
	cargo build --quiet --release --package aioraft-benches --bin without_python
	@$(BIN)/python -m benches.comparisons.beside_openraft $(ARGS)

bench-steady: $(BENCH_TOOLS) compile-openraft ## Measure tail latency at a fixed rate for a minute, beside openraft and etcd (ARGS=--publish, or ARGS="--only Dict --beside FOLDER")
	@$(BIN)/python -m benches.comparisons.steady $(ARGS)

bench-headline: $(BENCH_TOOLS) compile-openraft ## Measure and publish the README's table and chart, on one machine and with one release (35 minutes)
	@$(BIN)/python -m benches.comparisons.headline --measure $(ARGS)

bench-calls: $(BENCH_TOOLS) optimised ## Compare objects, locks and clients with Redis, etcd and PySyncObj, in alternating runs (ARGS="--rounds 5 --publish")
	@$(BIN)/python -m benches.comparisons.applications $(ARGS)
	@$(BIN)/python -m benches.comparisons.events $(ARGS)

bench-raw: optimised ## Compare aioraft.raw with raft-rs without Python, in alternating runs (ARGS="--rounds 5 --seconds 2")
	cargo build --quiet --release --package aioraft-benches --bin raw_pump
	@$(BIN)/python -m benches.hot_paths.raw_pump $(ARGS)

.PHONY: optimised bench bench-redis bench-sql bench-service bench-neighbours bench-failover bench-sqlite-loop
.PHONY: bench-consistency bench-machines bench-fences bench-growth bench-long instructions compile-instructions compile-openraft
.PHONY: bench-openraft bench-steady bench-headline bench-calls bench-raw
