"""Checks the newest source distribution, without the minutes that it takes to compile it."""

from __future__ import annotations

import pathlib
import subprocess
import sys
import tarfile
import tempfile

ROOT = pathlib.Path(__file__).parents[1]


def main() -> None:
    sdist = max(pathlib.Path(sys.argv[1]).glob("aioraft-*.tar.gz"), key=lambda path: path.stat().st_mtime)
    tracked = subprocess.run(["git", "ls-files"], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    with tempfile.TemporaryDirectory() as folder, tarfile.open(sdist) as archive:
        archive.extractall(folder, filter="data")
        [source] = pathlib.Path(folder).iterdir()
        if missing := [name for name in tracked.splitlines() if not (source / name).is_file()]:
            sys.exit(f"{sdist} lacks {', '.join(missing)}")
        locked = ["cargo", "metadata", "--locked", "--format-version=1"]
        if subprocess.run(locked, cwd=source, stdout=subprocess.DEVNULL, check=False).returncode != 0:
            sys.exit(f"{sdist} does not build with --locked")
    print(f"{sdist} has every file of the repository, and its Cargo.lock fits it")


if __name__ == "__main__":
    main()
