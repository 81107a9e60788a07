##@ Parts of the tests and checks

# The bridge's crate is among the packages so that cargo chooses the features of `make build`, and compiles no dependency again.
test-core: $(BUILD_TOOLS) ## Run the Rust tests of the core
	$(SEEDED) cargo test $(CHECKED) --no-default-features --features aioraft-io/mutants --package aioraft-core --package aioraft --lib --quiet

# The tests of io mostly wait, for disks and timeouts. The simulator's seeds use the processors meanwhile.
test-rust: $(BUILD_TOOLS) ## Run all Rust tests: also those of disks, sockets and the simulator (FILTER=part of a name)
	$(CARGO_TEST) $(or $(FILTER),--no-run)
	@$(if $(FILTER),,$(MAKE_IN_PARALLEL) test-rust-parts test-rust-seeds)

test-rust-parts:
	$(CARGO_TEST) -- --skip seed_tests::

test-rust-seeds:
	nice -n 5 $(SEED_TESTS) seed_tests::

# The bridge's Rust tests, which must link with libpython. The rest of the bridge is tested from Python.
test-bridge: $(BUILD_TOOLS)
	@libdir=$$($(BIN)/python -c 'import sysconfig as s; print(s.get_config_var("LIBDIR") if s.get_config_var("Py_ENABLE_SHARED") else "")'); \
	if [ -n "$$libdir" ] && ls "$$libdir"/libpython3.*.so >/dev/null 2>&1; then LD_LIBRARY_PATH="$$libdir" cargo test $(CHECKED) --package aioraft --lib bridge; \
	else echo "this Python has no libpython to link with: the bridge is tested by pytest alone"; fi

# With only what activating .venv sets, as CONTRIBUTING.md promises.
test-plain-cargo: $(BUILD_TOOLS)
	env -u PYO3_PYTHON VIRTUAL_ENV="$(CURDIR)/$(VENV)" sh -c 'cargo test && cargo clippy -- -D warnings'

test-python: build ## Run the quick Python tests (ARGS=folders, or a test by its name)
	$(SEEDED) $(BIN)/python -m pytest -n $(QUICK_WORKERS) --dist worksteal $(if $(AIORAFT_NIGHTLY)$(findstring ::,$(ARGS)),,-m 'not slow') $(ARGS)

optimised-checked: venv ## Like `make build`, but with the wheel's optimised crates: slow to compile, and quick to test
	@$(BESIDE_TESTS) $(DEVELOP) $(OPTIMISED_CHECKED) </dev/null >&2

test-python-slow: $(BUILD) ## Run the Python tests that are marked as slow (BUILD=optimised-checked as in CI)
	$(SEEDED) $(BIN)/python -m pytest -n $(WORKERS) --dist worksteal -m slow $(ARGS)

verify-lints: venv ## Check formatting, Python's lints and imports, the workflows, and the tags of messages; compiles nothing
	cargo fmt --check --all
	cargo fmt --check --manifest-path fuzz/Cargo.toml
	cargo fmt --check --manifest-path benches/openraft/Cargo.toml
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	PYTHONPATH=python $(BIN)/lint-imports --no-cache
	$(BIN)/zizmor --quiet --offline --pedantic .github
	$(BIN)/python .ci/tags.py

verify-types: venv ## Check Python's types, and compare the public API with the last release's; compiles nothing
	$(BIN)/mypy
	$(BIN)/pyright --pythonpath $(BIN)/python
	$(BIN)/python .ci/surface.py $(FORMER)

# With the options of `make build`, so that both share the macro crates and build scripts.
# `--cfg fuzzing` adds the modules in fuzz/support. The fuzz targets are a workspace of their own, but share our target directory.
verify-rust: $(BUILD_TOOLS) ## Check Rust's lints, also in the fuzz targets, and the links in its comments
	cargo clippy $(CHECKED) $(FEATURES) --features mutants,times --workspace --all-targets -- -D warnings --cfg fuzzing
	RUSTC_WRAPPER="$(CURDIR)/.ci/rustc-fuzzing" cargo clippy $(CHECKED) --locked --no-default-features \
		--manifest-path fuzz/Cargo.toml --target-dir $(or $(CARGO_TARGET_DIR),target) -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc $(CHECKED) $(FEATURES) --features mutants,times --workspace --lib --no-deps --document-private-items

verify-stubs: build ## Check the stubs against the extension module, and the types of the programs in the docs
	rm -rf target/stubs
	$(STUBS) --out target/stubs
	diff -ru target/stubs stubs
	$(BIN)/python -m mypy.stubtest --mypy-config-file pyproject.toml aioraft._core
	$(BIN)/python -m pytest -q $(SHOWN_TYPES)

.PHONY: test-core test-rust test-rust-parts test-rust-seeds test-bridge test-plain-cargo test-python
.PHONY: optimised-checked test-python-slow verify-lints
.PHONY: verify-types verify-rust verify-stubs
