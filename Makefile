# Needs Rust, Python 3.11 with pip and venv, gcc and make. Everything else is installed into .venv.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
# Stamp files: each records that a dependency group of pyproject.toml is installed in .venv.
BUILD_TOOLS := $(VENV)/.build-tools
DEV_TOOLS := $(VENV)/.dev-tools
BENCH_TOOLS := $(VENV)/.bench-tools
BROWSER_TOOLS := $(VENV)/.browser-tools
FRAMEWORK_TOOLS := $(VENV)/.framework-tools
PATRONI_TOOLS := $(VENV)/.patroni-tools
DOCS_TOOLS := $(VENV)/.docs-tools
WHEEL_TOOLS := $(VENV)/.wheel-tools
# cargo runs protoc to generate raft's messages, so the virtual environment's comes first on PATH. PROTOC is not used:
# `make wheel` has its own protoc, and a different value would make cargo compile everything that depends on it again.
export PATH := $(CURDIR)/$(BIN):$(PATH)
unexport PROTOC
# Tests start Python a thousand times. Without cached bytecode, compiling aioraft's modules would take most of their time.
unexport PYTHONDONTWRITEBYTECODE
# The build backend is maturin's, behind .ci/build_backend.py.
export MATURIN_NO_MISSING_BUILD_BACKEND_WARNING := 1
export PYO3_PYTHON := $(CURDIR)/$(BIN)/python
# Pin all tools to the tested versions, so that a new release of one cannot break the build.
export PIP_CONSTRAINT := $(CURDIR)/.ci/constraints.txt

# The demo is built to compile quickly. Tests add debug assertions and overflow checks, and share the demo's compiled dependencies.
QUICK := --release --config .ci/quick.toml
CHECKED := $(QUICK) --config .ci/checked.toml

# The simulator. SIM is fully optimised, which pays off from a thousand seeds on.
MUTANTS := --no-default-features --features mutants
WORLD := $(CHECKED) $(MUTANTS)
SIM := --release --config .ci/checked.toml $(MUTANTS) $(foreach crate,core io sim,--config profile.release.package.aioraft-$(crate).opt-level=3)

# Only `make nightly` tries new seeds.
SEEDED := env $(if $(AIORAFT_NIGHTLY),,PROPTEST_RNG_SEED=1 PYTHONHASHSEED=0)
CARGO_TEST := $(SEEDED) cargo test $(WORLD) --lib

# At night the simulator's tests run thousands of seeds, which take a third of the time when fully optimised.
# The bridge's crate is among the packages so that the dependencies keep their features, and are not compiled again.
SEED_TESTS := $(if $(AIORAFT_NIGHTLY),cargo test $(SIM) --package aioraft-sim --package aioraft --lib,$(CARGO_TEST))

# Unlike a wheel, the extension module in .venv has the echo driver, which tests of the Python classes need, and the
# description of its own types, from which the stubs are read.
FEATURES := --features echo,stubs
# With the checks and features of the Rust tests, so that both share the compiled core and io.
TESTED := $(CHECKED) $(FEATURES) --features aioraft-io/mutants
STUBS = $(BIN)/maturin generate-stubs $(TESTED:--release=--profile=release)

# Builds the extension module into .venv.
DEVELOP = PIP_QUIET=1 VIRTUAL_ENV="$(CURDIR)/$(VENV)" $(BIN)/maturin develop --compression-method stored --group build --extras cli
ANNOUNCE_BUILD = test -d target/release || echo "Building aioraft and what it depends on; the first time this takes some minutes." >&2

# Cargo locks its target directory. With their own, `make instructions` and `make wheel` can compile while tests run.
BESIDE_TESTS := CARGO_TARGET_DIR="$(CURDIR)/target/optimised"
INSTRUCTIONS := $(BESIDE_TESTS) cargo bench --quiet --package aioraft-benches --bench instructions

# Type checks of the programs in README and docs. They are marked as nightly, but a test that is named always runs.
SHOWN_TYPES := tests/python/documents/test_documents.py::test_the_programs_in_the_documents_pass_mypy

SCENARIOS := $(BIN)/python -m tests.python.simulation.run_scenarios

# The commit of the last release, 0.4.0, for `make test-upgrade` and the check of the public API.
FORMER ?= f8daff24

# The number of seeds that `make sim` runs.
SEEDS ?= 1000

# The number of pytest workers. Each runs up to three processes, which often wait: four workers keep two cores busy.
# The quick tests wait less, and every worker spends ten seconds on collecting them.
WORKERS ?= 4
QUICK_WORKERS ?= $(if $(AIORAFT_NIGHTLY),$(WORKERS),3)

.DEFAULT_GOAL := help
.PHONY: help demo test test-core test-rust test-rust-parts test-rust-seeds test-bridge test-python test-python-slow test-slow test-browser test-chaos test-upgrade test-large sim sim-rust sim-python sim-mutants nightly verify verify-lints verify-types verify-rust verify-stubs verify-features fix bench bench-redis bench-sql compile-openraft bench-openraft bench-headline bench-peers bench-calls bench-service bench-neighbours bench-raw bench-machines bench-sqlite-loop bench-consistency bench-growth bench-long instructions compile-instructions fuzz soak raw-calls chaos judge exits constraints stubs audit build optimised docs venv build-tools wheel compile-wheel wheel-manylinux test-pythons wheels sdist check-macos test-windows test-alerts test-frameworks test-patroni bench-failover test-lowest clean

##@ Every day

demo: $(BUILD_TOOLS) ## Run three processes, and kill their leader half-way (ARGS="--input FILE --out DIR")
	@$(ANNOUNCE_BUILD)
	@$(DEVELOP) $(QUICK) $(FEATURES) </dev/null >&2
	@$(BIN)/python examples/demo.py $(ARGS)

build: $(BUILD_TOOLS) ## Build the extension module into .venv, for tests and trials
	@$(ANNOUNCE_BUILD)
	@$(DEVELOP) $(TESTED) </dev/null >&2

test: test-core test-python ## Run the quick tests of every subject, in Rust and Python

test-slow: test-rust test-python-slow ## Run the tests that `make test` leaves to CI

# The Python checkers use one core each, and so does the last, long crate of a Rust build: in parallel they use two.
verify: verify-lints ## Check formatting, lints, types, links in comments, stubs and the public API; changes nothing
	@$(MAKE) --no-print-directory --jobs 2 --output-sync=target verify-types verify-rust verify-stubs

fix: venv build ## Format, apply the linters' automatic fixes, and regenerate the pages of settings and metrics
	cargo fmt --all
	cargo fmt --manifest-path fuzz/Cargo.toml
	cargo fmt --manifest-path benches/openraft/Cargo.toml
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	$(BIN)/python .ci/reference.py

stubs: $(BUILD_TOOLS) ## Regenerate the stubs of the extension module from the Rust sources
	$(STUBS) --out stubs

docs: $(DOCS_TOOLS) build ## Build README and docs/ as HTML in target/docs; fails on warnings, and on public names missing from the reference
	@$(BIN)/python -m sphinx --fail-on-warning --keep-going --quiet -c docs . target/docs
	@echo "target/docs/README.html"

clean: ## Remove what was built
	rm -rf target dist $(VENV) .tools .demo

help: ## Show this list
	@sed -n -e 's/^##@ \(.*\)/\1:/p' -e 's/^\([a-z-]*\):.*## \(.*\)/  \1\t\2/p' $(MAKEFILE_LIST) | expand -t 20

##@ Parts of the tests and checks

# The bridge's crate is among the packages so that cargo chooses the features of `make build`, and compiles no dependency again.
test-core: $(BUILD_TOOLS) ## Run the Rust tests of the core
	$(SEEDED) cargo test $(CHECKED) --no-default-features --features aioraft-io/mutants --package aioraft-core --package aioraft --lib --quiet

# The tests of io mostly wait, for disks and timeouts. The simulator's seeds use the processors meanwhile.
test-rust: $(BUILD_TOOLS) ## Run all Rust tests: also those of disks, sockets and the simulator (FILTER=part of a name)
	$(CARGO_TEST) $(or $(FILTER),--no-run)
	@$(if $(FILTER),,$(MAKE) --no-print-directory --jobs 2 --output-sync=target test-rust-parts test-rust-seeds)

test-rust-parts:
	$(CARGO_TEST) -- --skip seed_tests::

test-rust-seeds:
	nice -n 5 $(SEED_TESTS) seed_tests::

# The bridge's Rust tests, which must link with libpython. The rest of the bridge is tested from Python.
test-bridge: $(BUILD_TOOLS)
	@libdir=$$($(BIN)/python -c 'import sysconfig as s; print(s.get_config_var("LIBDIR") if s.get_config_var("Py_ENABLE_SHARED") else "")'); \
	if [ -n "$$libdir" ] && ls "$$libdir"/libpython3.*.so >/dev/null 2>&1; then LD_LIBRARY_PATH="$$libdir" cargo test $(CHECKED) --package aioraft --lib bridge; \
	else echo "this Python has no libpython to link with: the bridge is tested by pytest alone"; fi

test-python: venv build ## Run the quick Python tests (ARGS=folders, or a test by its name)
	$(SEEDED) $(BIN)/python -m pytest -n $(QUICK_WORKERS) --dist worksteal $(if $(AIORAFT_NIGHTLY)$(findstring ::,$(ARGS)),,-m 'not slow') $(ARGS)

test-python-slow: venv build ## Run the Python tests that are marked as slow
	$(SEEDED) $(BIN)/python -m pytest -n $(WORKERS) --dist worksteal -m slow $(ARGS)

verify-lints: venv ## Check formatting, Python's lints and imports, and the workflows; compiles nothing
	cargo fmt --check --all
	cargo fmt --check --manifest-path fuzz/Cargo.toml
	cargo fmt --check --manifest-path benches/openraft/Cargo.toml
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	PYTHONPATH=python $(BIN)/lint-imports --no-cache
	$(BIN)/zizmor --quiet --offline --pedantic .github

verify-types: venv ## Check Python's types, and compare the public API with the last release's; compiles nothing
	$(BIN)/mypy
	$(BIN)/pyright --pythonpath $(BIN)/python
	$(BIN)/python .ci/surface.py $(FORMER)

# With the options of `make build`, so that both share the macro crates and build scripts.
verify-rust: $(BUILD_TOOLS) ## Check Rust's lints, and the links in its comments
	cargo clippy $(CHECKED) $(FEATURES) --features mutants,times --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc $(CHECKED) $(FEATURES) --features mutants,times --workspace --lib --no-deps --document-private-items

verify-stubs: venv build ## Check the stubs against the extension module, and the types of the programs in the docs
	rm -rf target/stubs
	$(STUBS) --out target/stubs
	diff -ru target/stubs stubs
	$(BIN)/python -m mypy.stubtest --mypy-config-file pyproject.toml aioraft._core
	$(BIN)/python -m pytest -q $(SHOWN_TYPES)

##@ Test with other software and releases

# Uses the options of `make build`, so that both share the compiled code.
test-pythons: TEST_WHEEL = $(BIN)/maturin build $(TESTED) --compatibility linux --out target/pythons/dist
test-pythons: $(BUILD_TOOLS) ## Run quick tests with every installed Python from 3.11 on (ARGS=unit, or paths)
	$(TEST_WHEEL)
	for python in $$($(BIN)/python .ci/pythons.py --free-threaded); do $(TEST_WHEEL) --interpreter $$python --target-dir target/pythons/free-threaded; done
	$(BIN)/python .ci/pythons.py target/pythons/dist $(or $(ARGS),unit $(addprefix tests/python/,contract binding/workers/test_task_factories.py binding/workers/test_from_env.py binding/proposals/test_propose.py binding/proposals/test_threads.py integrations/sync/test_sync.py))

# The profile dev has debug assertions and overflow checks. PROFILE=release tests the wheel of `make wheels`.
test-windows: venv build ## Build the wheel for Windows, and test it under wine, which is installed if it is missing (ARGS=tests/windows)
	$(BIN)/python .ci/windows.py --prepare
	CARGO_PROFILE_DEV_DEBUG=0 $(BIN)/python .ci/cross.py wheels --profile $(or $(PROFILE),dev) target/windows/dist windows-x86_64
	$(BIN)/mypy --platform win32 python
	$(BIN)/python .ci/windows.py target/windows/dist $(ARGS)

# CHROMIUM=/path/to/it if it has another name, or is not on PATH.
test-browser: $(BROWSER_TOOLS) build ## Test the dashboard in headless Chromium, which is installed if it is missing; takes the pictures in docs/
	CHROMIUM=$(CHROMIUM) $(BIN)/python -m pytest $(or $(ARGS),tests/browser)

# PROMETHEUS=/path/to/it if it has another name, or is not on PATH.
test-alerts: PROMETHEUS ?= $(or $(shell command -v prometheus),$(CURDIR)/.tools/usr/bin/prometheus)
test-alerts: venv build ## Test the documented alerts in a real Prometheus; downloads Debian's if none is installed
	@test -x "$(PROMETHEUS)" || $(MAKE) --no-print-directory .tools/usr/bin/prometheus
	PROMETHEUS=$(PROMETHEUS) $(BIN)/python -m pytest $(or $(ARGS),tests/alerts)

# Unpacked, not installed: the package would start a service.
.tools/usr/bin/prometheus:
	@mkdir -p .tools && cd .tools && { apt-get update -qq && apt-get download -qq prometheus && dpkg -x prometheus_*.deb . && rm prometheus_*.deb; } >&2 || \
		{ echo "install Prometheus, or say where it is: make test-alerts PROMETHEUS=/path/to/it" >&2; exit 1; }

test-frameworks: $(FRAMEWORK_TOOLS) build ## Test Django under gunicorn and uWSGI, Celery's beat, and gevent, on aioraft.sync
	$(BIN)/python -m pytest $(or $(ARGS),tests/frameworks)

# The tests mount the disks of three machines, which vanish with the mount namespace.
# POSTGRES_BIN=/path/to/its/bin if PostgreSQL 15 is elsewhere.
test-patroni: $(PATRONI_TOOLS) build ## Test PostgreSQL 15 under Patroni, with aioraft as its configuration store (PATRONI_SOURCE=its/repository)
	unshare --mount $(if $(filter-out 0,$(shell id -u)),--map-root-user) $(BIN)/python -m pytest -s $(or $(ARGS),tests/patroni)

# The former release has its own target directory. In ours, cargo would take one release's library for the other's.
# It begins as a copy of ours without aioraft's own crates, and gets the demo's profile, so that little else is compiled.
test-upgrade: venv build ## Build the former release from git, and test a rolling upgrade and downgrade under load (FORMER=commit)
	@test -d target/former/$(FORMER)/package || git cat-file -e '$(FORMER)^{commit}' || \
		{ echo "this clone lacks the commit $(FORMER): git fetch --unshallow" >&2; exit 1; }
	@test -d target/former/$(FORMER)/package || { rm -rf target/former/$(FORMER) && mkdir -p target/former/$(FORMER)/target && \
		git archive $(FORMER) | tar -x -C target/former/$(FORMER) && cd target/former/$(FORMER) && \
		cp ../../../.ci/quick.toml .ci && \
		tar -c -C ../.. --format=posix --exclude='*aioraft*' release/.fingerprint release/build release/deps | tar -x -C target && \
		maturin build $(QUICK) $(FEATURES) --compatibility linux --target-dir target --out dist && \
		python -m zipfile -e dist/*.whl package && rm -rf target; }
	AIORAFT_FORMER=$(CURDIR)/target/former/$(FORMER)/package $(BIN)/python -m pytest $(or $(ARGS),tests/upgrade)

test-lowest: venv build ## Test with the oldest allowed versions of the dependencies, pydantic and pytest
	$(BIN)/python .ci/lowest.py

##@ Search for rare failures

nightly: venv ## Run the long checks, for hours; continues after a failure and ends with a table (STAGES="sim chaos" SECONDS=60)
	@$(BIN)/python .ci/nightly.py $(STAGES) $(if $(SECONDS),--seconds $(SECONDS))

# SEED=x replays one seed (EDITION=n: with version n of the generator; TELL=1: printing every event).
# FROM=x starts at that seed instead of a random one.
sim: sim-rust $(if $(SEED),,sim-python) ## Run the simulator with all faults and checkers, then `make sim-python` (SEEDS=n FROM=seed, or SEED=x to replay one)

sim-rust: $(BUILD_TOOLS)
	@cargo run --quiet $(SIM) --example sim -- \
		$(if $(SEED),$(if $(TELL),tell,seed) $(SEED) $(EDITION),seeds $(SEEDS) $(or $(FROM),new) $(SECONDS))

sim-python: venv build ## Run the Python package's scenarios with new seeds (SECONDS=60 FROM=seed, or ARGS=bank SEED=x TELL=1 to replay one)
	@$(SCENARIOS) $(ARGS) $(if $(SEED),--seed $(SEED)) $(if $(FROM),--first $(FROM)) $(if $(SECONDS),--seconds $(SECONDS)) $(if $(TELL),--tell)

sim-mutants: venv build ## Inject deliberate bugs, and show which of the simulator's checkers finds each, and how soon
	@cargo run --quiet $(SIM) --example sim -- mutants
	@$(SCENARIOS) --bugs

test-large: venv build ## Take, send and restore a snapshot of 1 GiB, and a database of 3 GiB (needs 60 GiB of disk); prints stalls, memory and the latency of proposals
	AIORAFT_NIGHTLY=1 AIORAFT_STATE_MIB=1024 $(BIN)/python -m pytest -rP tests/python/binding/snapshots/test_snapshot_size.py tests/python/binding/snapshots/test_snapshot_transfer.py
	AIORAFT_NIGHTLY=1 AIORAFT_DATABASE_MIB=3072 $(BIN)/python -m pytest -rP tests/python/binding/state_machines/test_large_database.py tests/python/integrations/sqlite/test_sqlite_processes.py

test-chaos: venv build judge ## Test that `make chaos` detects violations
	$(BIN)/python -m pytest tests/chaos

# Only the sanitizers need a nightly Rust, and the fuzzers look for panics.
fuzz: $(BUILD_TOOLS) .tools/bin/cargo-fuzz ## Fuzz frames, the handshake, log records, snapshots and the engine (SECONDS=1200 for each)
	@for target in frames handshake log_records snapshots peers; do \
		.tools/bin/cargo-fuzz run --fuzz-dir fuzz --sanitizer none $$target -- -max_total_time=$(or $(SECONDS),1200) -print_final_stats=1 || exit 1; \
	done

soak: build ## Run three processes under faults; check for leaks and for lost or repeated commands (SECONDS=3600)
	@$(BIN)/python -m tests.soak.soak --seconds $(or $(SECONDS),3600)

raw-calls: venv build ## Call aioraft.raw at random; no call may crash the process or hang (SECONDS=3600)
	@$(BIN)/python -m tests.soak.raw_calls_soak --seconds $(or $(SECONDS),3600)

chaos: build judge ## Make processes, disks and links fail, and check linearizability (SECONDS=600 NODES=5 SEED=x)
	@$(BIN)/python -m tests.chaos.chaos --seconds $(or $(SECONDS),600) --nodes $(or $(NODES),5) $(if $(SEED),--seed $(SEED))

judge: $(BUILD_TOOLS)
	@cargo build --quiet $(WORLD) --example sim

exits: venv build ## Repeat the tests that interrupt a node or end its process (RUNS=200)
	AIORAFT_EXIT_RUNS=$(or $(RUNS),200) $(BIN)/python -m pytest -n $(WORKERS) --dist worksteal --timeout 3600 -rP tests/python/binding/nodes/test_node_exit.py tests/python/binding/bridge/test_driver_exit.py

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

bench-growth: optimised ## Measure time and memory with ten times the keys, waiters, watchers and clients (ARGS=--publish)
	@$(BIN)/python -m benches.scaling.growth $(ARGS)

bench-long: optimised ## Measure memory over 5 million proposals, and the time to open and replay a million entries
	@$(BIN)/python -m benches.scaling.long_run $(ARGS)

instructions: venv build ## Count the instructions and Python calls of the hot paths, and compare with the saved counts (ARGS=--write saves new ones)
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
	@$(BIN)/python -m benches.comparisons.beside_openraft $(ARGS)

bench-headline: $(BENCH_TOOLS) compile-openraft ## Measure and publish all figures of the README's table, on one machine and with one release
	@$(BIN)/python -m benches.comparisons.headline --measure $(ARGS)

bench-peers: $(BENCH_TOOLS) bench-openraft ## Compare the binding with openraft, the floor, etcd and PySyncObj, in alternating runs (ARGS="--rounds 5 --seconds 2 --publish")
	cargo build --quiet --release --package aioraft-benches --bin without_python
	@$(BIN)/python -m benches.comparisons.side_by_side $(ARGS)

bench-calls: $(BENCH_TOOLS) optimised ## Compare objects, locks and clients with Redis, etcd and PySyncObj, in alternating runs (ARGS="--rounds 5 --publish")
	@$(BIN)/python -m benches.comparisons.applications $(ARGS)
	@$(BIN)/python -m benches.comparisons.events $(ARGS)

bench-raw: optimised ## Compare aioraft.raw with raft-rs without Python, in alternating runs (ARGS="--rounds 5 --seconds 2")
	cargo build --quiet --release --package aioraft-benches --bin raw_pump
	@$(BIN)/python -m benches.hot_paths.raw_pump $(ARGS)

##@ Release

verify-features: $(BUILD_TOOLS) ## Lint each set of features by itself
	for package in aioraft-core aioraft-io aioraft-sim aioraft; do cargo clippy --release --package $$package -- -D warnings || exit 1; done

# On Linux, the macOS code can only be type-checked.
check-macos: venv $(WHEEL_TOOLS) ## Type-check Rust and Python for macOS, on arm64 and x86_64
	$(BIN)/python .ci/cross.py check macos-arm64 macos-x86_64
	$(BIN)/mypy --platform darwin python

# Later versions of cryptography have no wheels for Intel Macs, on which the release job runs tests.
constraints: ## Update .ci/constraints.txt to the newest version of every tool
	@rm -rf target/newest
	@$(PYTHON) -m venv target/newest
	@PIP_CONSTRAINT= target/newest/bin/python -m pip install --quiet --upgrade 'pip>=25.1'
	@PIP_CONSTRAINT= target/newest/bin/python -m pip install --quiet $(addprefix --group ,dev browser frameworks patroni docs wheel bench)
	@target/newest/bin/python -m pip freeze --all --exclude setuptools | sed '/^cryptography==/s/$$/; sys_platform != "darwin" or platform_machine != "x86_64"/' >.ci/constraints.txt
	@echo 'cryptography==48.0.1; sys_platform == "darwin" and platform_machine == "x86_64"' >>.ci/constraints.txt

audit: venv .tools/bin/cargo-deny ## Check the known vulnerabilities, licenses and sources of the dependencies
	@PATH="$(CURDIR)/.tools/bin:$$PATH" BIN=$(BIN) .ci/audit

wheel: compile-wheel ## Build a wheel into dist/ as `pip install .` does, and check it
	$(BIN)/python .ci/check_wheel.py dist

# Without the virtual environment on PATH, as pip is used elsewhere.
compile-wheel: $(BUILD_TOOLS)
	PATH="$${PATH#*:}" $(BESIDE_TESTS) $(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir dist .

sdist: $(BUILD_TOOLS) ## Build the source distribution into dist/, and check that it is complete
	$(BIN)/maturin sdist --out dist
	$(BIN)/python .ci/check_sdist.py dist

wheel-manylinux: $(WHEEL_TOOLS) ## Build a wheel into dist/ that runs on any Linux since 2014 (glibc 2.17)
	$(BIN)/python .ci/crate_licenses.py
	$(BIN)/maturin build --release --compatibility manylinux2014 --zig --out dist
	$(BIN)/python .ci/check_wheel.py dist

wheels: $(WHEEL_TOOLS) ## Build wheels into dist/ for Linux, Alpine, macOS and Windows, and check each (PLATFORMS="linux-arm64 musl-arm64")
	$(BIN)/python .ci/cross.py wheels $(ARGS) dist $(or $(PLATFORMS),linux-x86_64 linux-arm64 musl-x86_64 macos-arm64 macos-x86_64 windows-x86_64)

venv: $(DEV_TOOLS)

build-tools: $(BUILD_TOOLS)

$(BUILD_TOOLS): pyproject.toml .ci/constraints.txt
	@echo "Making $(VENV) with what building needs." >&2
	@$(PYTHON) -c 'import sys; assert sys.version_info >= (3, 11), "aioraft needs Python 3.11 or newer: make PYTHON=python3.11"'
	@$(PYTHON) -m venv $(VENV)
	@$(BIN)/python -m pip install --quiet --upgrade 'pip>=25.1'
	@$(BIN)/python -m pip install --quiet --group build
	@touch $@

$(DEV_TOOLS): $(BUILD_TOOLS)
	@echo "Installing into $(VENV) what testing and checking need." >&2
	@$(BIN)/python -m pip install --quiet --group dev
	@touch $@

$(BENCH_TOOLS): $(BUILD_TOOLS)
	@echo "Installing into $(VENV) what aioraft is measured beside." >&2
	@$(BIN)/python -m pip install --quiet --group bench
	@touch $@

$(BROWSER_TOOLS): $(DEV_TOOLS)
	@echo "Installing into $(VENV) what drives a browser." >&2
	@$(BIN)/python -m pip install --quiet --group browser
	@test -n "$(CHROMIUM)" || command -v chromium google-chrome >/dev/null || \
		{ apt-get update -qq && apt-get install -y -qq --no-install-recommends chromium fonts-inter >&2; } || \
		{ echo "install Chromium, or say where it is: make test-browser CHROMIUM=/path/to/it" >&2; exit 1; }
	@touch $@

$(FRAMEWORK_TOOLS): $(DEV_TOOLS)
	@echo "Installing into $(VENV) the frameworks that aioraft.sync is tested with." >&2
	@$(BIN)/python -m pip install --quiet --group frameworks
	@touch $@

$(PATRONI_TOOLS): $(DEV_TOOLS)
	@echo "Installing into $(VENV) Patroni, and what its tests need." >&2
	@$(BIN)/python -m pip install --quiet --group patroni
	@touch $@

$(DOCS_TOOLS): $(BUILD_TOOLS)
	@echo "Installing into $(VENV) what makes pages." >&2
	@$(BIN)/python -m pip install --quiet --group docs
	@touch $@

$(WHEEL_TOOLS): $(BUILD_TOOLS)
	@echo "Installing into $(VENV) what links for older systems." >&2
	@$(BIN)/python -m pip install --quiet --group wheel
	@touch $@

.tools/bin/cargo-fuzz:
	cargo install --locked --root .tools cargo-fuzz

.tools/bin/cargo-deny:
	cargo install --locked --root .tools cargo-deny
