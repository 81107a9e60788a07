##@ Test with other software and releases

# Uses the options of `make build`, so that both share the compiled code.
test-pythons: IN_PARALLEL = $(SEEDED) PYTEST_ADDOPTS='-n $(QUICK_WORKERS) --dist worksteal'
test-pythons: TEST_WHEEL = $(BIN)/maturin build $(TESTED) --compatibility linux --out target/pythons/dist
test-pythons: $(BUILD_TOOLS) ## Run the quick tests with the newest Python, which is installed if it is missing, and some with the others (ARGS=unit, or paths)
	$(TEST_WHEEL)
	for python in $$($(BIN)/python .ci/pythons.py --free-threaded); do $(TEST_WHEEL) --interpreter $$python --target-dir target/pythons/free-threaded || exit 1; done
	$(IN_PARALLEL) $(BIN)/python .ci/pythons.py target/pythons/dist $(ARGS)

# The profile dev has debug assertions and overflow checks. PROFILE=release tests the wheel of `make wheels`.
test-windows: build ## Build the wheel for Windows, and test it under wine, which is installed if it is missing (ARGS=tests/windows)
	$(BIN)/python .ci/windows.py --prepare
	CARGO_PROFILE_DEV_DEBUG=0 $(BIN)/python .ci/cross.py wheels --profile $(or $(PROFILE),dev) target/windows/dist windows-x86_64
	$(BIN)/mypy --platform win32 python
	$(BIN)/python .ci/windows.py target/windows/dist $(ARGS)

test-dashboard: ## Test the dashboard's JavaScript modules without a browser; needs Node.js 26
	@node --eval 'process.exitCode = Number(parseInt(process.versions.node) < 26)' || \
		{ echo "these tests need Node.js 26 or newer on PATH" >&2; exit 1; }
	node --test --test-reporter=spec tests/dashboard/modules.test.mjs

# CHROMIUM=/path/to/it if it has another name, or is not on PATH.
test-browser: $(BROWSER_TOOLS) build ## Test the dashboard in headless Chromium, which is installed if it is missing; takes the pictures in docs/
	CHROMIUM=$(CHROMIUM) $(BIN)/python -m pytest $(or $(ARGS),tests/browser)

# PROMETHEUS=/path/to/it if it has another name, or is not on PATH.
test-alerts: PROMETHEUS ?= $(or $(shell command -v prometheus),$(CURDIR)/.tools/usr/bin/prometheus)
test-alerts: build ## Test the documented alerts with promtool and in a real Prometheus; downloads Debian's if none is installed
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

FORMER_PACKAGE = $(CURDIR)/target/former/$(FORMER)/package

test-upgrade: $(BUILD) former-package ## Build the former release from git, and test a rolling upgrade and downgrade under load (FORMER=commit)
	AIORAFT_FORMER=$(FORMER_PACKAGE) $(BIN)/python -m pytest -n $(QUICK_WORKERS) --dist worksteal $(or $(ARGS),tests/upgrade)

# The tests build their network inside a namespace that has no other interface, and their processes end with it.
# To test another release of aioraft, put the absolute path of its package into PYTHONPATH.
test-deployments: ISOLATED = unshare --net --pid --fork --kill-child --mount-proc $(if $(filter-out 0,$(shell id -u)),--map-root-user)
test-deployments: build former-package .tools/sqlite/3.40 .tools/sqlite/3.54 ## Roll builds out and back on the machines of the production guide, and on the pods of the Kubernetes example
	@command -v ip >/dev/null && command -v openssl >/dev/null || \
		{ apt-get update -qq && apt-get install -y -qq --no-install-recommends iproute2 openssl >&2; } || \
		{ echo "install iproute2 and OpenSSL 3: these tests need the commands ip and openssl on PATH" >&2; exit 1; }
	AIORAFT_FORMER=$(FORMER_PACKAGE) $(ISOLATED) $(BIN)/python -m pytest $(or $(ARGS),tests/deployments)

# Two releases of SQLite that round differently, as two base images would have.
.tools/sqlite/%:
	@command -v micromamba >/dev/null || { echo "put micromamba on PATH: it installs SQLite $* for these tests" >&2; exit 1; }
	micromamba create -q -y -p $(CURDIR)/$@ --override-channels -c conda-forge libsqlite=$*

# The former release has its own target directory. In ours, cargo would take one release's library for the other's.
# It gets the demo's profile, which compiles quickly.
former-package: $(BUILD_TOOLS)
	@test -d $(FORMER_PACKAGE) || git cat-file -e '$(FORMER)^{commit}' || \
		{ echo "this clone lacks the commit $(FORMER): git fetch --unshallow" >&2; exit 1; }
	@test -d $(FORMER_PACKAGE) || { rm -rf target/former/$(FORMER) && mkdir -p target/former/$(FORMER) && \
		git archive $(FORMER) | tar -x -C target/former/$(FORMER) && cd target/former/$(FORMER) && \
		cp ../../../.ci/quick.toml .ci && \
		maturin build $(QUICK) $(FEATURES) --compatibility linux --target-dir target --out dist && \
		python -m zipfile -e dist/*.whl package && rm -rf target; }

test-lowest: build ## Test the lowest versions of the dependencies, pydantic and pytest, with the oldest and the newest Python
	$(BIN)/python .ci/lowest.py

.PHONY: test-pythons test-windows test-dashboard test-browser test-alerts test-frameworks test-patroni test-upgrade test-deployments former-package test-lowest
