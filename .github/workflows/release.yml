# Builds the wheels, the sdist and the manual. A pushed tag such as v1.2.3 publishes them; a manual run only builds and
# tests. docs/contributing/releasing.md has the maintainer's steps.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions: {}

concurrency:
  group: release-${{ github.ref }}
  cancel-in-progress: false

env:
  PIP_CONSTRAINT: ${{ github.workspace }}/.ci/constraints.txt

jobs:
  sdist:
    name: sdist
    runs-on: ubuntu-latest
    timeout-minutes: 45
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version: "3.13"
      - name: The tag is the version in Cargo.toml
        if: github.ref_type == 'tag'
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Name this repository's address, for the page on the package index
        run: python .ci/public_address.py "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$GITHUB_REF_NAME"
      - name: Use the Rust that CI tests with
        run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - name: Build it, and install from it
        run: |
          make sdist
          python -m pip install "$(ls dist/*.tar.gz)"
          cd /tmp && aioraft --help
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: dist-sdist
          path: dist/*.tar.gz
          if-no-files-found: error

  wheel:
    name: ${{ matrix.platform }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        # Each wheel is built on a runner of its own platform, so that it can be tested there.
        include:
          - {platform: linux-x86_64, runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu, options: --pgo}
          - {platform: linux-arm64, runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu, options: --pgo}
          - {platform: musl-x86_64, runner: ubuntu-24.04, target: x86_64-unknown-linux-musl}
          - {platform: musl-arm64, runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl}
          - {platform: macos-arm64, runner: macos-15, target: aarch64-apple-darwin}
          - {platform: macos-x86_64, runner: macos-15-intel, target: x86_64-apple-darwin}
    env:
      PLATFORM: ${{ matrix.platform }}
      TARGET: ${{ matrix.target }}
      OPTIONS: ${{ matrix.options }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          # 3.x is the newest release. The last one is `python3`.
          python-version: |
            3.11
            3.14t
            3.x
            3.13
      - name: Name this repository's address, for the page on the package index
        run: python .ci/public_address.py "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$GITHUB_REF_NAME"
      - name: Use the Rust that CI tests with
        run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - name: Build the wheel
        run: |
          rustup target add "$TARGET"
          rustup component add llvm-tools
          make wheels PLATFORMS="$PLATFORM" ARGS="$OPTIONS"
      # The tests of the bridge need the echo driver, which no wheel has.
      - name: Test it with the oldest, the newest and the free-threaded Python
        if: ${{ !startsWith(matrix.platform, 'musl-') }}
        run: >-
          python .ci/pythons.py dist unit tests/python/binding/proposals/test_propose.py tests/python/binding/proposals/test_threads.py
          --deselect tests/python/binding/bridge
      - name: Test it on Alpine
        if: startsWith(matrix.platform, 'musl-')
        run: >-
          docker run --rm --volume "$PWD:/aioraft" --workdir /aioraft --env PIP_CONSTRAINT=/aioraft/.ci/constraints.txt
          python:3.13-alpine python .ci/pythons.py dist unit tests/python/binding/proposals/test_propose.py
          --deselect tests/python/binding/bridge
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: dist-${{ matrix.platform }}
          path: dist/*.whl
          if-no-files-found: error

  windows:
    name: windows-x86_64
    runs-on: windows-2025
    timeout-minutes: 60
    permissions:
      contents: read
    defaults:
      run:
        shell: bash
    steps:
      - name: Keep line ends, and the links to the stubs
        run: |
          git config --global core.autocrlf false
          git config --global core.symlinks true
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version: "3.13"
      - name: Name this repository's address, for the page on the package index
        run: python -X utf8 .ci/public_address.py "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$GITHUB_REF_NAME"
      - name: Use the Rust that CI tests with
        run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - name: Build the wheel
        run: |
          python -m pip install --upgrade 'pip>=25.1'
          python -m pip install --group build
          python .ci/cross.py wheels dist windows-x86_64
      - name: Test it
        run: python .ci/windows.py dist
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: dist-windows-x86_64
          path: dist/*.whl
          if-no-files-found: error

  docs:
    name: docs
    runs-on: ubuntu-latest
    timeout-minutes: 45
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version: "3.13"
      - name: Use the Rust that CI tests with
        run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - name: Build the pages, with the API reference
        run: |
          make docs
          cp target/docs/README.html target/docs/index.html
      - uses: actions/upload-pages-artifact@184611a949513b20f61dfa428290541c8711cfdf # v5.0.1
        with:
          path: target/docs

  publish:
    name: Publish
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: [sdist, wheel, windows]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    # The environment's protection rules set the required approvals and the allowed tags.
    environment: pypi
    permissions:
      id-token: write # the index trusts this workflow: no password is kept
    steps:
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@7245906fb61fa33a13554f9d5fb856fe61758086 # v1.14.3

  pages:
    name: Publish the pages
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: [docs, publish]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    environment: github-pages
    permissions:
      id-token: write # GitHub Pages checks which workflow publishes
      pages: write # replaces the published pages
    steps:
      - uses: actions/deploy-pages@368f82528645a54fb793d4d04e342629a3f51346 # v5.0.1
