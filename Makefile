# The daily targets. `make help-all` also lists the others, which are in .ci/make.
# Needs Rust, Python 3.11 with pip and venv, gcc and make. Everything else is installed into .venv.

.DEFAULT_GOAL := help
.PHONY: demo build test test-slow verify fix stubs docs clean help help-all

include .ci/make/settings.mk

demo: $(BUILD_TOOLS) ## Run three processes, and kill their leader half-way (ARGS="--input FILE --out DIR")
	@$(BUILD_FOR_DEMO)
	@$(BIN)/python examples/demo.py $(ARGS)

build: venv ## Build the extension module into .venv, and install the tools for tests
	@$(BUILD_FOR_TESTS)

test: test-core test-python ## Run the quick tests of every subject, in Rust and Python

test-slow: test-rust test-python-slow ## Run the tests that `make test` leaves to CI

verify: verify-lints ## Check formatting, lints, types, links in comments, stubs and the public API; changes nothing
	@$(MAKE_IN_PARALLEL) verify-types verify-rust verify-stubs

fix: build ## Format, apply the linters' automatic fixes, and regenerate the pages of settings and metrics and the list of tags
	cargo fmt --all
	cargo fmt --manifest-path fuzz/Cargo.toml
	cargo update --quiet --workspace --manifest-path fuzz/Cargo.toml
	cargo fmt --manifest-path benches/openraft/Cargo.toml
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	$(BIN)/python .ci/reference.py
	$(BIN)/python .ci/tags.py --write

stubs: $(BUILD_TOOLS) ## Regenerate the stubs of the extension module from the Rust sources
	$(STUBS) --out stubs

docs: $(DOCS_TOOLS) build ## Build the manual as HTML in target/docs; fails on warnings
	@$(BIN)/python -m sphinx --fail-on-warning --keep-going --quiet -c docs . target/docs
	@echo "target/docs/README.html"

clean: ## Remove what was built
	rm -rf target dist $(VENV) .tools .demo

help: ## Show the daily targets
	@$(LIST_TARGETS) Makefile | expand -t 20
	@echo "The targets for benchmarks, simulation, compatibility and releases are in .ci/make: see make help-all."

help-all: ## Show all targets
	@$(LIST_TARGETS) $(MAKEFILE_LIST) | expand -t 20

include $(addprefix .ci/make/,checks.mk compatibility.mk faults.mk benchmarks.mk release.mk tools.mk)
