# The variables that all targets share.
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
# The target that builds the extension module for the slow tests and the upgrade tests. CI chooses `optimised-checked`.
BUILD := build
ANNOUNCE_BUILD = test -d target/release || echo "Building aioraft and what it depends on; the first time this takes some minutes." >&2
BUILD_FOR_DEMO = $(ANNOUNCE_BUILD); $(DEVELOP) $(QUICK) $(FEATURES) </dev/null >&2
BUILD_FOR_TESTS = $(ANNOUNCE_BUILD); $(DEVELOP) $(TESTED) </dev/null >&2

# The Python checkers use one core each, and so does the last, long crate of a Rust build: in parallel they use two.
MAKE_IN_PARALLEL = $(MAKE) --no-print-directory --jobs 2 --output-sync=target

# Prints each target that has a comment after two number signs, and each heading.
LIST_TARGETS := sed -n -e 's/^\#\#@ \(.*\)/\1:/p' -e 's/^\([a-z-]*\):.*\#\# \(.*\)/  \1\t\2/p'

# Cargo locks its target directory. With their own, `make instructions` and `make wheel` can compile while tests run.
BESIDE_TESTS := CARGO_TARGET_DIR="$(CURDIR)/target/optimised"
INSTRUCTIONS := $(BESIDE_TESTS) cargo bench --quiet --package aioraft-benches --bench instructions
# Optimised like a wheel. The bridge is mostly tested from Python, so it also gets its checks and the echo driver.
OPTIMISED_CHECKED := --release --features echo $(addprefix --config profile.release.package.aioraft.,debug-assertions=true overflow-checks=true)

# Type checks of the programs in README and docs. They are marked as nightly, but a test that is named always runs.
SHOWN_TYPES := tests/python/documents/test_documents.py::test_the_programs_in_the_documents_pass_mypy

SCENARIOS := $(BIN)/python -m tests.python.simulation.run_scenarios

# The commit of the last release, 0.6.0, for `make test-upgrade` and the check of the public API.
FORMER ?= 46cc011b

# The number of seeds that `make sim` runs.
SEEDS ?= 1000

# The number of pytest workers. Each runs up to three processes, which often wait: four workers keep two cores busy.
# The quick tests wait less, and every worker spends ten seconds on collecting them.
WORKERS ?= 4
QUICK_WORKERS ?= $(if $(AIORAFT_NIGHTLY),$(WORKERS),3)
