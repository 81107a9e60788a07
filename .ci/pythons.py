"""Runs quick tests with every Python on this machine. One wheel works for all that have a GIL.

.ci/pythons.py dist unit                # passes the rest to pytest; `unit` stands for the files with that marker
.ci/pythons.py --free-threaded          # prints the path of the free-threaded Python that has wheels, if there is one
"""

from __future__ import annotations

import dataclasses
import os
import pathlib
import shutil
import subprocess
import sys
from collections.abc import Iterator
from typing import Final

import check_wheel

ROOT: Final = pathlib.Path(__file__).parents[1]
OLDEST: Final = (3, 11)
INSTALL_GLOBS: Final = ("~/.pyenv/versions/*/bin/python3", "~/.local/share/uv/python/*/bin/python3")
"""Where pyenv and uv install interpreters. All others are found on PATH."""
VERSION_PROGRAM: Final = """
import sys, sysconfig
print(*sys.version_info[:3], sys.implementation.name, sysconfig.get_config_var("Py_GIL_DISABLED") or 0)
"""


@dataclasses.dataclass(frozen=True, order=True)
class Python:
    """An interpreter."""

    version: tuple[int, int, int]
    is_free_threaded: bool
    path: str

    @property
    def name(self) -> str:
        """The command's name without "python", such as "3.13t"."""
        return f"{self.version[0]}.{self.version[1]}{'t' if self.is_free_threaded else ''}"


def find_pythons() -> Iterator[Python]:
    """Yield every supported CPython, also several of the same version."""
    on_path = (shutil.which(f"python3.{minor}{kind}") for minor in range(OLDEST[1], 30) for kind in ("", "t"))
    installed = (
        str(path) for pattern in INSTALL_GLOBS for path in pathlib.Path("/").glob(os.path.expanduser(pattern)[1:])
    )
    for path in {path for path in (*on_path, *installed) if path is not None}:
        result = subprocess.run([path, "-c", VERSION_PROGRAM], capture_output=True, text=True, check=False)
        if result.returncode != 0:  # a pyenv shim of a version that is not selected
            continue
        major, minor, patch, name, is_free_threaded = result.stdout.split()
        if name == "cpython" and (int(major), int(minor)) >= OLDEST:
            yield Python((int(major), int(minor), int(patch)), is_free_threaded == "1", path)


def unit_tests() -> list[str]:
    """Return the files that are marked `unit`. `pytest -m unit` would import the others, and some need Linux."""
    files = sorted((ROOT / "tests/python").rglob("test_*.py"))
    return [it.relative_to(ROOT).as_posix() for it in files if b"pytest.mark.unit" in it.read_bytes()]


def run(python: Python, wheel: pathlib.Path, tests: list[str]) -> bool:
    """Run the tests in a virtual environment of this interpreter, which is kept for the next time."""
    folder = ROOT / "target" / "pythons" / python.name
    program = str(folder / "bin" / "python")
    pip = [program, "-m", "pip", "install", "--quiet"]
    commands = [
        [python.path, "-m", "venv", str(folder)],
        [*pip, "--upgrade", "pip>=25.1"],
        [*pip, "--group", "test"],
        [*pip, "--no-deps", "--force-reinstall", str(wheel)],
        [program, "-m", "pytest", "-q", "-p", "no:cacheprovider", *tests],
    ]
    return all(subprocess.run(command, cwd=ROOT, check=False).returncode == 0 for command in commands)


def main() -> int:
    """Return 1 if a test failed."""
    newest = {python.name: python for python in sorted(find_pythons())}
    if sys.argv[1] == "--free-threaded":
        print(*(python.path for name, python in newest.items() if name == check_wheel.FREE_THREADED))
        return 0
    tests = [test for it in sys.argv[2:] for test in (unit_tests() if it == "unit" else [it])]
    results = {}
    for name, python in newest.items():
        if python.is_free_threaded and name != check_wheel.FREE_THREADED:
            results[name] = "left out: there are no wheels for it"
            continue
        abi = f"cp{name.replace('.', '')}" if python.is_free_threaded else "abi3"
        wheel = check_wheel.newest_wheel(sys.argv[1], abi).resolve()
        print(f"== Python {name}: {python.path}", flush=True)
        results[name] = "passed" if run(python, wheel, tests) else "FAILED"
    for name, result in results.items():
        print(f"{name:<8}{result}")
    return int(not results or "FAILED" in results.values())


if __name__ == "__main__":
    sys.exit(main())
