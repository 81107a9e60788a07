"""The supported versions of Python, and where their interpreters are on this machine.

The classifiers in pyproject.toml are the only list of those versions, so the package claims none that no stage runs.
"""

from __future__ import annotations

import dataclasses
import os
import pathlib
import re
import shutil
import sqlite3
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from typing import Final

ROOT: Final = pathlib.Path(__file__).parents[1]
PROJECT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text())

SUPPORTED: Final[list[str]] = re.findall(r"Python :: (3\.\d+)", "\n".join(PROJECT["project"]["classifiers"]))
OLDEST: Final = SUPPORTED[0]
NEWEST: Final = SUPPORTED[-1]
FREE_THREADED: Final = "3.14t"
"""The Python without a GIL that has wheels. It needs its own, because it lacks the stable ABI."""

IS_NIGHTLY: Final = bool(os.environ.get("AIORAFT_NIGHTLY"))
"""Whether every version is tested, and installed if it is missing."""

_INSTALLED: Final = ROOT / ".tools" / "pythons"
_VERSION_PROGRAM: Final = """
import sqlite3, sys, sysconfig
suffix = "t" if sysconfig.get_config_var("Py_GIL_DISABLED") else ""
print(sys.implementation.name, "%d.%d" % sys.version_info[:2] + suffix, *sqlite3.sqlite_version_info)
"""


@dataclasses.dataclass(frozen=True)
class Python:
    """An interpreter."""

    name: str
    """Its version, such as "3.13" or "3.14t"."""
    path: str
    sqlite: tuple[int, ...]

    def __str__(self) -> str:
        return f"Python {self.name} with SQLite {'.'.join(map(str, self.sqlite))}: {self.path}"


def find(name: str) -> Python | None:
    """Return the installed CPython of this version that has the newest SQLite, or None."""
    found = [python for path in _candidates(name) if (python := _describe(path)) and python.name == name]
    return max(found, key=lambda python: python.sqlite, default=None)


def require(name: str) -> Python:
    """Return a CPython of this version. Install conda-forge's if there is none, and exit if that is impossible."""
    python = find(name)
    # Builds that use the system's SQLite all have the same one, and the newest Python must also test a newer SQLite.
    lacks_newer_sqlite = name == NEWEST and python is not None and python.sqlite <= sqlite3.sqlite_version_info
    if (python is None or lacks_newer_sqlite) and not (_INSTALLED / name).exists():
        _install(name)
    return find(name) or sys.exit(f"the Python in {_INSTALLED / name} does not run: delete it, and try again")


def _candidates(name: str) -> Iterator[str]:
    """Yield the paths of interpreters that may have this version: ours, PATH's, and those of pyenv and uv."""
    home = pathlib.Path.home()
    version = name.removesuffix("t")
    yield str(_INSTALLED / name / "bin" / "python")
    yield from filter(None, [shutil.which(f"python{name}")])
    yield from map(str, home.glob(f".pyenv/versions/{version}*/bin/python3"))
    yield from map(str, home.glob(f".local/share/uv/python/cpython-{version}*/bin/python3"))


def _describe(path: str) -> Python | None:
    """Return None unless `path` is a CPython that runs. A pyenv shim of a version that is not selected does not."""
    if not os.path.exists(path):
        return None
    result = subprocess.run([path, "-c", _VERSION_PROGRAM], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        return None
    implementation, name, *sqlite = result.stdout.split()
    return Python(name, path, tuple(map(int, sqlite))) if implementation == "cpython" else None


def _install(name: str) -> None:
    """Install conda-forge's build, which has its own, recent SQLite. Progress goes to standard error."""
    installer = shutil.which("micromamba") or shutil.which("conda")
    if installer is None:
        sys.exit(f"the tests need Python {name} with a recent SQLite: put micromamba or conda on PATH to install it")
    packages = [f"python={name.removesuffix('t')}", "pip"]
    if name.endswith("t"):
        packages.append("python-freethreading")
    print(f"Installing Python {name} into {_INSTALLED.relative_to(ROOT)}.", file=sys.stderr, flush=True)
    options = ["--quiet", "--yes", "--prefix", str(_INSTALLED / name), "--override-channels", "--channel=conda-forge"]
    if subprocess.run([installer, "create", *options, *packages], stdout=sys.stderr, check=False).returncode != 0:
        shutil.rmtree(_INSTALLED / name, ignore_errors=True)
        sys.exit(f"Python {name} could not be installed from conda-forge: see the error above")
