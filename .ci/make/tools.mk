# Installs the tools into .venv and .tools, each when a target first needs it.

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

.PHONY: build-tools
