# Runs all checks that a change must pass, each stage of .ci/checks.py as a job of its own.
name: Checks

on:
  push:
    branches: ["**"]
  pull_request:

permissions: {}

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        stage: [lints, types, dashboard, clippy, stubs, test, pythons, lowest, rust, instructions, wheel, sdist, slow, upgrade]
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # former releases are built from the history
          persist-credentials: false
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version: "3.11"
      - if: matrix.stage == 'dashboard'
        uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: "26"
          package-manager-cache: false
      - name: Use the Rust whose lints and instruction counts are known
        run: rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt && rustup default 1.100.1
      - name: Keep cargo's downloads and the compiled dependencies
        uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          path: |
            ~/.cargo/registry/index
            ~/.cargo/registry/cache
            target/release
            target/optimised
            target/former
          # Each stage compiles other things. These files decide how the dependencies are compiled.
          key: cargo-1.100.1-${{ matrix.stage }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'fuzz/Cargo.*', '.ci/make/settings.mk', '.ci/quick.toml', '.ci/checked.toml') }}
      - name: Provide conda, with which a stage installs the newest Python
        run: sudo ln -sf "$CONDA/bin/conda" /usr/local/bin/
      - name: Run the stage
        run: .ci/run "$STAGE"
        env:
          STAGE: ${{ matrix.stage }}
