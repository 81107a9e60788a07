"""Profile-guided optimisation: builds a wheel that counts its branches, runs a load on it, and builds it again.

maturin's own `--pgo` links both builds alike, and zig cannot link the first one.
"""

from __future__ import annotations

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from typing import Final

import check_wheel

ROOT: Final = pathlib.Path(__file__).parents[1]
WHOLE_PROGRAM: Final = ("--config", 'profile.release.lto="fat"', "--config", "profile.release.codegen-units=1")
"""Link-time optimisation. Without a profile, it gains too little for its compile time."""


def find_profdata() -> str:
    """Return the tool that merges profiles. It must be of the compiler's version of LLVM, so rustup's comes first."""
    libraries = pathlib.Path(subprocess.check_output(["rustc", "--print", "target-libdir"], text=True).strip())
    path = f"{libraries.with_name('bin')}{os.pathsep}{os.environ['PATH']}"
    return shutil.which("llvm-profdata", path=path) or sys.exit("--pgo needs `rustup component add llvm-tools`")


def build_by_profile(build: Callable[..., None], out: str) -> None:
    """`build` runs maturin with further arguments, and with `flags` for the compiler."""
    profdata = find_profdata()
    with tempfile.TemporaryDirectory() as folder:
        build(
            *WHOLE_PROGRAM,
            "--auditwheel=skip",
            "--out",
            folder,
            flags=[f"-Cprofile-generate={folder}/raw", "-Clinker=cc"],
        )
        wheel, site = check_wheel.newest_wheel(folder), f"{folder}/site"
        subprocess.run(
            [sys.executable, "-m", "pip", "install", "-q", "--target", site, wheel, "pydantic"],
            check=True,
        )
        subprocess.run(
            [sys.executable, "-m", "benches.hot_paths.training"],
            cwd=ROOT,
            env=os.environ | {"PYTHONPATH": site},
            check=True,
        )
        subprocess.run([profdata, "merge", "-o", f"{folder}/profile", f"{folder}/raw"], check=True)
        build(*WHOLE_PROGRAM, "--out", out, flags=[f"-Cprofile-use={folder}/profile"])
