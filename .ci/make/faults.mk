##@ Search for rare failures

nightly: venv ## Run the long checks, for hours; continues after a failure and ends with a table (STAGES="sim chaos" SECONDS=60)
	@$(BIN)/python .ci/nightly.py $(STAGES) $(if $(SECONDS),--seconds $(SECONDS)) $(if $(EXCEPT),--except $(EXCEPT))

# SEED=x replays one seed (EDITION=n: with version n of the generator; TELL=1: printing every event).
# FROM=x starts at that seed instead of a random one.
sim: sim-rust $(if $(SEED),,sim-python) ## Run the simulator with all faults and checkers, then `make sim-python` (SEEDS=n FROM=seed, or SEED=x to replay one)

sim-rust: $(BUILD_TOOLS)
	@cargo run --quiet $(SIM) --example sim -- \
		$(if $(SEED),$(if $(TELL),tell,seed) $(SEED) $(EDITION),seeds $(SEEDS) $(or $(FROM),new) $(SECONDS))

sim-python: build ## Run the Python package's scenarios with new seeds (SECONDS=60 FROM=seed, or ARGS=bank SEED=x TELL=1 to replay one)
	@$(SCENARIOS) $(ARGS) $(if $(SEED),--seed $(SEED)) $(if $(FROM),--first $(FROM)) $(if $(SECONDS),--seconds $(SECONDS)) $(if $(TELL),--tell)

sim-mutants: build ## Inject deliberate bugs, and show which of the simulator's checkers finds each, and how soon
	@cargo run --quiet $(SIM) --example sim -- mutants
	@$(SCENARIOS) --bugs

test-large: build ## Take, send and restore a snapshot of 1 GiB, and a database of 3 GiB (needs 60 GiB of disk); prints stalls, memory and the latency of proposals
	AIORAFT_NIGHTLY=1 AIORAFT_STATE_MIB=1024 $(BIN)/python -m pytest -rP tests/python/binding/snapshots/test_snapshot_size.py tests/python/binding/snapshots/test_snapshot_transfer.py
	AIORAFT_NIGHTLY=1 AIORAFT_DATABASE_MIB=3072 $(BIN)/python -m pytest -rP tests/python/binding/state_machines/test_large_database.py tests/python/integrations/sqlite/test_sqlite_processes.py

test-chaos: build judge ## Test that `make chaos` detects violations
	$(BIN)/python -m pytest tests/chaos

# Only the sanitizers need a nightly Rust, and the fuzzers look for panics.
fuzz: $(BUILD_TOOLS) .tools/bin/cargo-fuzz ## Fuzz frames, the handshake, log records, snapshots and the engine (SECONDS=1200 for each)
	@for target in frames handshake log_records snapshots peers; do \
		.tools/bin/cargo-fuzz run --fuzz-dir fuzz --sanitizer none $$target -- -max_total_time=$(or $(SECONDS),1200) -print_final_stats=1 || exit 1; \
	done

soak: build ## Run three processes under faults; check for leaks and for lost or repeated commands (SECONDS=3600)
	@$(BIN)/python -m tests.soak.soak --seconds $(or $(SECONDS),3600)

raw-calls: build ## Call aioraft.raw at random; no call may crash the process or hang (SECONDS=3600)
	@$(BIN)/python -m tests.soak.raw_calls_soak --seconds $(or $(SECONDS),3600)

chaos: build judge ## Make processes, disks and links fail, and check linearizability (SECONDS=600 NODES=5 SEED=x)
	@$(BIN)/python -m tests.chaos.chaos --seconds $(or $(SECONDS),600) --nodes $(or $(NODES),5) $(if $(SEED),--seed $(SEED))

judge: $(BUILD_TOOLS)
	@cargo build --quiet $(WORLD) --example sim

exits: build ## Repeat the tests that interrupt a node or end its process (RUNS=200)
	AIORAFT_EXIT_RUNS=$(or $(RUNS),200) $(BIN)/python -m pytest -n $(WORKERS) --dist worksteal --timeout 3600 -rP tests/python/binding/nodes/test_node_exit.py tests/python/binding/bridge/test_driver_exit.py

.PHONY: nightly sim sim-rust sim-python sim-mutants test-large test-chaos fuzz soak raw-calls chaos judge exits
