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

.PHONY: verify-features check-macos constraints audit wheel compile-wheel sdist wheel-manylinux wheels
