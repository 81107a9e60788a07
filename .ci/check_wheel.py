"""Checks the newest wheel, and installs it as users do: into a new virtual environment, with no cargo on PATH.

The README's programs must run there without any extra, and the tutorial with what it tells its reader to install.
"""

from __future__ import annotations

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import venv
import zipfile

ROOT = pathlib.Path(__file__).parents[1]
EXPECTED = (
    "aioraft/__init__.py",
    "aioraft/_core/__init__.pyi",
    "aioraft/_core/_raw.pyi",
    "aioraft/_cli/__init__.py",
    "aioraft/_web/page/dashboard.html",
    "aioraft/py.typed",
)
LICENSES = ("LICENSE", "LICENSE-THIRD-PARTY")
MACHINES = {
    ("linux", 62): "x86_64",
    ("linux", 183): "aarch64",
    ("macosx", 0x0100_0007): "x86_64",
    ("macosx", 0x0100_000C): "arm64",
    ("win", 0x8664): "amd64",
}
"""Maps the machine numbers in ELF, Mach-O and PE headers to their names in platform tags."""
FORMER_EXTRAS = ("client", "objects")
"""They are empty. pip warns about a requirement with an unknown extra, and other tools refuse it."""
TUTORIAL = "docs/guide/tutorial.md"
TUTORIAL_TOOLS = ("bash", "curl", "mv", "sleep")


def main() -> None:
    compare_requirements()
    wheel = newest_wheel(sys.argv[1])
    check_contents(wheel)
    install(wheel.resolve())
    print(f"{wheel} runs the README's programs and the tutorial where no cargo is on PATH")


def newest_wheel(folder: str, abi: str = "*") -> pathlib.Path:
    wheels = sorted(pathlib.Path(folder).glob(f"aioraft-*-{abi}-*.whl"), key=lambda path: path.stat().st_mtime)
    if not wheels:
        sys.exit(f"there is no wheel aioraft-*-{abi}-*.whl in {folder}")
    return wheels[-1]


def compare_requirements() -> None:
    """Check that pip builds with the same tools as `make`.

    Building the wheel would not show a missing protoc: after an earlier build, cargo does not run it again.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    if project["build-system"]["requires"] != project["dependency-groups"]["build"]:
        sys.exit("pyproject.toml: build-system.requires and the group build differ: let both name the same")


def check_contents(path: pathlib.Path) -> None:
    with zipfile.ZipFile(path) as wheel:
        missing = [name for name in EXPECTED if name not in wheel.namelist()]
        if missing:
            sys.exit(f"{path} lacks {', '.join(missing)}")
        for stub in (name for name in EXPECTED if name.startswith("aioraft/_core/")):
            if wheel.read(stub) != (ROOT / "stubs" / stub).read_bytes():
                sys.exit(f"{path} holds another stub than stubs/{stub}")
        for license in LICENSES:
            if not any(name.endswith(f".dist-info/licenses/{license}") for name in wheel.namelist()):
                sys.exit(f"{path} has no {license}")
        [metadata] = [wheel.read(name).decode() for name in wheel.namelist() if name.endswith(".dist-info/METADATA")]
        if lost := [extra for extra in FORMER_EXTRAS if f"Provides-Extra: {extra}" not in metadata.splitlines()]:
            sys.exit(f"{path} lacks the extras {', '.join(lost)}")
        *_, platform = path.stem.split("-")
        modules = [name for name in wheel.namelist() if name.startswith("aioraft/_core.")]
        if len(modules) != 1:
            sys.exit(f"{path} has {len(modules)} extension modules instead of one")
        if problem := what_is_wrong(platform, wheel.read(modules[0])):
            sys.exit(f"{path}: its extension module {problem}")
    print(f"{path} has the expected files")


def what_is_wrong(platform: str, module: bytes) -> str | None:
    """Return an error if an extension module does not match its wheel's platform tag, or contains test code."""
    if b"aioraft-echo" in module:
        return "has the echo driver, which is for tests: build it without --features echo"
    if module.startswith(b"\x7fELF"):
        system, number = "linux", int.from_bytes(module[18:20], "little")
    elif module.startswith(b"MZ"):
        header = int.from_bytes(module[60:64], "little")
        system, number = "win", int.from_bytes(module[header + 4 : header + 6], "little")
    else:
        system, number = "macosx", int.from_bytes(module[4:8], "little")
    machine = MACHINES.get((system, number))
    if system not in platform or machine is None or not platform.endswith(machine):
        return f"is for {system} on {machine or f'machine {number}'}"
    versions = re.findall(rb"GLIBC_(\d+)\.(\d+)", module)
    needed = max(((int(major), int(minor)) for major, minor in versions), default=(0, 0))
    manylinux = re.search(r"manylinux_(\d+)_(\d+)", platform)
    allowed = (int(manylinux[1]), int(manylinux[2])) if manylinux else (0, 0) if "musllinux" in platform else needed
    return f"needs glibc {needed[0]}.{needed[1]}" if needed > allowed else None


def install(wheel: pathlib.Path) -> None:
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    with tempfile.TemporaryDirectory() as folder:
        venv.create(folder, with_pip=True)
        programs = pathlib.Path(folder, "bin")
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "AIORAFT"))}
        environment["PATH"] = str(programs)

        def run(*command: str, prints: str = "...") -> None:
            """In `prints`, `...` stands for any text."""
            line = [str(programs / command[0]), *command[1:]]
            done = subprocess.run(line, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, timeout=600)
            pattern = ".*".join(map(re.escape, prints.strip().split("...")))
            if done.returncode != 0 or not re.fullmatch(pattern, done.stdout.strip(), re.DOTALL):
                sys.exit(f"{wheel}: `{' '.join(command)}` ends with {done.returncode}, and prints:\n{done.stdout}")

        run("python", "-m", "pip", "install", "--quiet", str(wheel))
        for name, program in re.findall(r"^```python\n# (\w+\.py)\n(.*?)^```$", readme, re.MULTILINE | re.DOTALL):
            pathlib.Path(folder, name).write_text(program, encoding="utf-8")
        for command, output in re.findall(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", readme, re.MULTILINE):
            if "pytest" in command:  # only now, so that the first program has nothing but the wheel
                run("python", "-m", "pip", "install", "--quiet", "aiohttp", "pytest", "pytest-asyncio")
            run(*command.split(), prints=output)
        run("aioraft", "inspect", "data/total")  # which the README's total.py has written

        for tool in TUTORIAL_TOOLS:
            (programs / tool).symlink_to(shutil.which(tool) or sys.exit(f"the tutorial needs {tool}: install it"))
        for command in re.findall(r"^pip install .*", (ROOT / TUTORIAL).read_text(encoding="utf-8"), re.MULTILINE):
            run(*command.split())
        environment["PYTHONPATH"] = str(ROOT)  # for the package `tests`; aioraft itself is in a subdirectory
        run("python", "-m", "tests.support.lessons", TUTORIAL)


if __name__ == "__main__":
    main()
