"""Installs the wheel for Windows into a virtual environment, and tests it: on Windows, or on Linux under wine.

.ci/windows.py --prepare                 # on Linux: installs the cross-compiler, wine and CPython
.ci/windows.py dist                      # make test-windows
.ci/windows.py dist tests/windows -x     # these arguments for pytest instead
"""

from __future__ import annotations

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import tomllib
from typing import Final

import check_wheel
import cross
import pythons

ROOT: Final = pathlib.Path(__file__).resolve().parents[1]
FOLDER: Final = ROOT / "target" / "windows"
IS_NATIVE: Final = os.name == "nt"
WINE: Final = [] if IS_NATIVE else ["wine"]
BASE_PYTHON: Final = pathlib.Path(sys.executable) if IS_NATIVE else FOLDER / "python" / "python.exe"
PYTHON: Final = [*WINE, str(FOLDER / "venv" / "Scripts" / "python.exe")]
PYTEST: Final = [*PYTHON, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
WINE_PYTHON_VERSION: Final = "3.11"
"""Later ones ask WMI for the system's name, which aborts wine 8."""

SUBJECTS: Final = {
    "integrations/cli": "cli_backup cli_keys cli_round_trip",
    "integrations/sync": "sync sync_groups",
    "integrations/testing": "testing simulation_fixture",
    "integrations/web": "admin aiohttp",
    "binding/clients": "clients clients_tls",
    "binding/coordination": "elections locks_lost locks_next_run",
    "binding/groups": "groups",
    "binding/proposals": "propose",
    "binding/snapshots": "snapshots",
    "binding/workers": "from_env",
    "repository": "formats",
}
"""The quick tests of each feature, by their folders."""
TESTS: Final = (
    "tests/windows",
    *pythons.unit_tests(),
    *(f"tests/python/{folder}/test_{name}.py" for folder, names in SUBJECTS.items() for name in names.split()),
)
PROCESS_TESTS: Final = tuple(
    f"tests/python/binding/nodes/test_processes.py::test_{name}"
    for name in (
        "no_command_is_lost_or_applied_twice_when_the_leader_is_killed",
        "nothing_acknowledged_is_lost_when_all_are_killed_at_once",
    )
)
"""The tests with processes that need no Unix signal. They run apart, because naming a test turns on nightly ones."""
UNNEEDED_PACKAGES: Final = ("check-jsonschema", "gunicorn", "kubernetes-validate", "uvicorn-worker", "uvloop")
"""Those of the group `test` that need Unix, or only check files for it."""

PROCESS_PRNG: Final = b"""
#include <windows.h>
BOOLEAN NTAPI SystemFunction036(PVOID, ULONG);
__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE to, SIZE_T bytes) { return SystemFunction036(to, (ULONG)bytes); }
"""
"""Rust's standard library needs this function, which wine 8 lacks. It goes into wine's files, never into a wheel."""

WINE_VARIABLES: Final = {
    "WINEPREFIX": str(FOLDER / "prefix"),
    "WINEDEBUG": "-all",
    "WINEDLLOVERRIDES": "mscoree=;mshtml=;winemenubuilder.exe=d",
    "WINEPATH": "Z:" + str(FOLDER / "python" / "Library" / "bin").replace("/", "\\"),
    "CONDA_OVERRIDE_WIN": "10",
    "LC_ALL": "C.UTF-8",  # for the names of files
}


def run(*command: str | pathlib.Path, stdin: bytes = b"") -> None:
    """Run a command, or end this program. Under wine, Python starts only if its standard streams are pipes."""
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        with process.stdin:
            process.stdin.write(stdin)
        while output := os.read(process.stdout.fileno(), 4096):
            sys.stdout.buffer.write(output)
            sys.stdout.flush()
    if process.returncode != 0:
        sys.exit(f"`{' '.join(map(str, command))}` ended with {process.returncode}")


def prepare() -> None:
    packages = [] if shutil.which("wine") else ["wine", "wine64"]
    packages += [] if shutil.which(cross.MINGW) else [cross.MINGW_PACKAGE]
    if packages:
        install = ["apt-get", "install", "-y", "-qq", "--no-install-recommends", *packages]
        if not (shutil.which("apt-get") and os.access("/var/lib/dpkg", os.W_OK)):
            sys.exit(f"install wine and MinGW-w64. On Debian: sudo {' '.join(install)}")
        run("apt-get", "update", "-qq")
        run(*install)
    if not BASE_PYTHON.exists():
        if not shutil.which("micromamba"):
            sys.exit("install micromamba (https://mamba.readthedocs.io), which fetches CPython for Windows")
        source = ("--platform", "win-64", "-c", "conda-forge", f"python={WINE_PYTHON_VERSION}")
        run("micromamba", "create", "-q", "-y", "-p", BASE_PYTHON.parent, *source)
    if not (stamp := FOLDER / "prefix" / "prepared").exists():
        run("wine", "wineboot", "--init")
        run("wine", "winecfg", "-v", "win10")
        library = stamp.parent / "drive_c/windows/system32/bcryptprimitives.dll"
        if not library.exists():
            run(cross.MINGW, "-shared", "-o", library, "-x", "c", "-", "-ladvapi32", stdin=PROCESS_PRNG)
        stamp.touch()


def install_tools() -> None:
    """Make the virtual environment, unless it is up to date."""
    group = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]["test"]
    # pip evaluates markers for the system that it runs on, so it would miss the last two.
    packages = [*(it for it in group if not it.startswith(UNNEEDED_PACKAGES)), "colorama", "tzdata"]
    venv, wanted = FOLDER / "venv", f"{BASE_PYTHON} {packages} {(ROOT / '.ci/constraints.txt').read_text()}"
    if (stamp := venv / "installed").exists() and stamp.read_text() == wanted:
        return
    run(*WINE, BASE_PYTHON, "-m", "venv", "--clear", venv)
    platform = [] if IS_NATIVE else ["--platform", "win_amd64", "--python-version", WINE_PYTHON_VERSION]
    options = ["--quiet", "--no-compile", "--only-binary=:all:", "--target", str(venv / "Lib" / "site-packages")]
    run(sys.executable, "-m", "pip", "install", *options, *platform, *packages)
    stamp.write_text(wanted)


def exchange_data_directories() -> None:
    """Let Linux and Windows write to a data directory in turns, once with each of them as its creator."""
    for systems in ([[sys.executable], PYTHON], [PYTHON, [sys.executable]]):
        with tempfile.TemporaryDirectory() as folder:
            for turn in range(3):
                run(*systems[turn % 2], "-m", "tests.windows.take_turn", folder, str(turn))


def main() -> None:
    if not IS_NATIVE:
        os.environ.update(WINE_VARIABLES)
        prepare()
    install_tools()
    folder, *arguments = sys.argv[1:]
    if folder == "--prepare":
        return
    wheel = check_wheel.newest_wheel(folder, "abi3").resolve()
    run(*PYTHON, "-m", "pip", "install", "--quiet", "--no-index", "--no-deps", "--force-reinstall", wheel)
    if arguments:
        run(*PYTEST, *arguments)
        return
    if not IS_NATIVE:
        exchange_data_directories()
    run(*PYTEST, "-n", "2", "--dist", "worksteal", *TESTS)
    run(*PYTEST, *PROCESS_TESTS)


if __name__ == "__main__":
    main()
