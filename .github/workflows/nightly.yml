# Runs the checks that are too slow for each push, with new seeds. .ci/nightly.py lists their stages.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions: {}

concurrency:
  group: nightly-${{ github.ref }}
  cancel-in-progress: false

jobs:
  nightly:
    name: make nightly ${{ matrix.selection }}=pythons
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        selection: [EXCEPT, STAGES] # together they would exceed the longest time that a job may take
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
      - name: Use the Rust whose lints and instruction counts are known
        run: rustup toolchain install 1.100.1 --profile minimal --component clippy,rustfmt && rustup default 1.100.1
      - name: Install what the stages need
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends iproute2 postgresql-16 prometheus wine wine64 gcc-mingw-w64-x86-64-win32
          rustup target add x86_64-pc-windows-gnu
          "$CONDA/bin/conda" create -q -y -p "$RUNNER_TEMP/mamba" --override-channels -c conda-forge micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      - name: Allow the user namespaces in which tests mount their disks and build their networks
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the stages
        run: make nightly "$SELECTION=pythons"
        env:
          SELECTION: ${{ matrix.selection }}
          POSTGRES_BIN: /usr/lib/postgresql/16/bin
      - name: Keep the logs with their seeds, and the inputs that fuzzing has found
        if: failure()
        uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: nightly-${{ matrix.selection }}
          path: |
            target/nightly
            fuzz/artifacts
