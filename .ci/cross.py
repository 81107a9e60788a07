"""Cross-compiles from any platform that has wheels to any other. zig is the C compiler and the linker; for Windows,
MinGW-w64 is.

.ci/cross.py check macos-arm64 macos-x86_64      # types only: make check-macos
.ci/cross.py wheels dist linux-arm64             # make wheels
"""

from __future__ import annotations

import argparse
import functools
import os
import pathlib
import shutil
import subprocess
import sys
from collections.abc import Sequence
from typing import Final

import check_wheel
import crate_licenses
import pgo
from interpreters import FREE_THREADED, OLDEST

ROOT: Final = pathlib.Path(__file__).parents[1]
TARGETS: Final = {
    "linux-x86_64": ("x86_64-unknown-linux-gnu", "manylinux2014"),
    "linux-arm64": ("aarch64-unknown-linux-gnu", "manylinux2014"),
    "musl-x86_64": ("x86_64-unknown-linux-musl", "musllinux_1_2"),
    "musl-arm64": ("aarch64-unknown-linux-musl", "musllinux_1_2"),
    "macos-arm64": ("aarch64-apple-darwin", None),
    "macos-x86_64": ("x86_64-apple-darwin", None),
    "windows-x86_64": ("x86_64-pc-windows-msvc" if os.name == "nt" else "x86_64-pc-windows-gnu", None),
}
"""Maps a platform's name to its Rust target and to the compatibility tag of its wheel."""

"""Its wheel has the stable ABI, and works with every later version that has a GIL."""

MINGW, MINGW_PACKAGE = "x86_64-w64-mingw32-gcc", "gcc-mingw-w64-x86-64-win32"
DEBIAN_RUST: Final = pathlib.Path("/usr/bin/rustc")
DEBIAN_SOURCES: Final = pathlib.Path("/usr/lib/rustlib/src/rust/library/std")


def has_library(rustc: str, target: str) -> bool:
    """Return whether a compiler has the standard library of a target."""
    command = [rustc, "--print", "target-libdir", "--target", target]
    folder = pathlib.Path(subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip())
    return any(folder.glob("libstd-*"))


def cargo_settings(target: str) -> tuple[dict[str, str], list[str]]:
    """Return the variables and options with which cargo compiles for a target. Ends this program if it cannot."""
    if target.endswith("windows-gnu") and not shutil.which(MINGW):
        sys.exit(f"{target} needs {MINGW}: install MinGW-w64, which Debian calls {MINGW_PACKAGE}")
    if has_library("rustc", target):
        return {}, []
    if not (DEBIAN_RUST.exists() and DEBIAN_SOURCES.exists()):
        sys.exit(
            f"there is no standard library for {target}: `rustup target add {target}`. Where rustup reaches nothing, "
            "install Debian's packages rustc-web, cargo-web, rust-web-src and rust-web-llvm, which have its source"
        )
    # Put only Debian's rustc and cargo first on PATH, not the rest of /usr/bin.
    links = ROOT / "target" / "debian-rust"
    links.mkdir(parents=True, exist_ok=True)
    for program in (DEBIAN_RUST, DEBIAN_RUST.with_name("cargo")):
        links.joinpath(program.name).unlink(missing_ok=True)
        links.joinpath(program.name).symlink_to(program)
    path = f"{links}{os.pathsep}{os.environ['PATH']}"
    options = ["--ignore-rust-version"]  # Debian's Rust is older than the manifests require, but compiles the code
    if has_library(str(DEBIAN_RUST), target):  # such as libstd-rust-web-dev:arm64
        return {"PATH": path}, options
    # Compile the standard library from source, which needs an unstable option.
    return {"PATH": path, "RUSTC_BOOTSTRAP": "1"}, [*options, "-Z", "build-std=std,panic_unwind"]


def run(target: str, *command: str, python: str = OLDEST, flags: Sequence[str] = ()) -> None:
    """Run a command that compiles for `target` and this version of Python, which need not be installed."""
    variables, options = cargo_settings(target)
    environment = os.environ | variables | {"PYO3_CROSS_PYTHON_VERSION": python}
    environment["CARGO_TARGET_DIR"] = str(ROOT / "target" / "cross")  # or `make test` would wait for cargo's lock
    environment.pop("PYO3_PYTHON", None)
    if flags:
        environment["CARGO_ENCODED_RUSTFLAGS"] = "\x1f".join(flags)
    result = subprocess.run([*command, "--target", target, *options], cwd=ROOT, env=environment, check=False)
    if result.returncode != 0:
        sys.exit(f"{target}: {' '.join(command)} ended with {result.returncode}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    check = commands.add_parser("check")
    wheels = commands.add_parser("wheels")
    wheels.add_argument("folder")
    wheels.add_argument("--profile", default="release", help="'dev' compiles in half the time")
    wheels.add_argument("--python", choices=(OLDEST, FREE_THREADED), help="by default all")
    wheels.add_argument("--pgo", action="store_true", help="optimise by a profile; only for this machine's platform")
    for command in (check, wheels):
        command.add_argument("names", nargs="+", choices=TARGETS, metavar="NAME", help=" ".join(TARGETS))
    options = parser.parse_args()
    if options.command == "wheels":
        crate_licenses.write()
    for name in options.names:
        target, tag = TARGETS[name]
        print(f"== {name}", flush=True)
        if options.command == "check":
            run(target, "cargo-zigbuild", "check", "--lib", "--locked")
            continue
        compatibility = [] if tag is None else ["--compatibility", tag]
        is_native_macos = sys.platform == "darwin" and tag is None  # on macOS, use Apple's linker
        is_windows = "windows" in target
        linker = [] if is_native_macos or is_windows else ["--zig"]
        build = ("maturin", "build", "--locked", "--profile", options.profile, *linker, *compatibility)
        pythons = [OLDEST] if is_windows else [OLDEST, FREE_THREADED]
        for python in [options.python] if options.python else pythons:
            if python != OLDEST:
                run(target, *build, "--interpreter", f"python{python}", "--out", options.folder, python=python)
            elif options.pgo:
                pgo.build_by_profile(functools.partial(run, target, *build), options.folder)
            else:
                run(target, *build, "--out", options.folder)
            check_wheel.check_contents(check_wheel.newest_wheel(options.folder))


if __name__ == "__main__":
    main()
