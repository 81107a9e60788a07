"""Writes LICENSE-THIRD-PARTY: the licence texts of the Rust crates that the extension module links.

Most of their licences require that a binary comes with these texts. maturin puts the file into the wheel, so it must be
written before each build. It is taken from the crates' sources, and so cannot fall behind Cargo.lock.
"""

from __future__ import annotations

import collections
import dataclasses
import json
import pathlib
import re
import subprocess
import sys
from typing import Any, Final

ROOT: Final = pathlib.Path(__file__).parents[1]
FILE: Final = ROOT / "LICENSE-THIRD-PARTY"
SYSTEMS: Final = ("x86_64-unknown-linux-gnu", "aarch64-apple-darwin", "x86_64-pc-windows-msvc", "x86_64-pc-windows-gnu")
"""One file serves the wheels of all platforms, so it has the crates of each operating system."""
LICENSE_NAME: Final = re.compile(r"(licen[cs]e|copying|copyright|notice)([-_][\w.-]+|\.txt|\.md)?", re.IGNORECASE)
UNLINKED_FOLDERS: Final = frozenset({"contrib", "examples", "programs", "tests"})
"""lz4-sys bundles all of LZ4's repository, but compiles only its library. The rest has other licences."""
INTRODUCTION: Final = """\
aioraft's extension module links the Rust crates below, and Rust's standard library (MIT OR Apache-2.0).
Each text follows the names of the crates that it comes with.
"""


@dataclasses.dataclass(frozen=True, order=True)
class Crate:
    """A crate from a registry."""

    name: str
    version: str
    license: str
    """An SPDX expression."""
    folder: pathlib.Path

    def license_texts(self) -> set[str]:
        """Return the crate's licences and notices, with those of the C code that it bundles."""
        files = [
            path
            for path in self.folder.rglob("*")
            if LICENSE_NAME.fullmatch(path.name) and UNLINKED_FOLDERS.isdisjoint(path.relative_to(self.folder).parts)
        ]
        if not files:
            if "Apache-2.0" not in self.license:
                sys.exit(f"the crate {self.name} has no licence file, and does not offer Apache-2.0: replace it")
            # The text of that licence is the same for every work, and aioraft has it too.
            files = [ROOT / "LICENSE"]
        return {path.read_text(encoding="utf-8", errors="replace").strip() for path in files}


def linked_crates() -> list[Crate]:
    """Return the crates whose code can be in the extension module. Macros and build scripts leave none there."""
    command = ["cargo", "metadata", "--format-version=1", *(f"--filter-platform={system}" for system in SYSTEMS)]
    metadata = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)
    packages = {package["id"]: package for package in metadata["packages"]}
    dependencies = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}

    linked: set[str] = set()
    pending = [metadata["resolve"]["root"]]
    while pending:
        id = pending.pop()
        if id in linked or is_macro(packages[id]):
            continue
        linked.add(id)
        pending += [dependency["pkg"] for dependency in dependencies[id] if is_normal(dependency)]

    third_party = [packages[id] for id in linked - set(metadata["workspace_members"])]
    return sorted(
        Crate(package["name"], package["version"], package["license"], pathlib.Path(package["manifest_path"]).parent)
        for package in third_party
    )


def is_macro(package: dict[str, Any]) -> bool:
    return any("proc-macro" in target["kind"] for target in package["targets"])


def is_normal(dependency: dict[str, Any]) -> bool:
    """Return whether a dependency is needed at run time, and not only by tests or a build script."""
    return any(use["kind"] is None for use in dependency["dep_kinds"])


def write() -> None:
    """Write the file. A text that several crates share stands once."""
    crates_by_text = collections.defaultdict(list)
    for crate in linked_crates():
        for text in sorted(crate.license_texts()):
            crates_by_text[text].append(crate)
    sections = [INTRODUCTION]
    for text, crates in crates_by_text.items():
        names = "\n".join(f"{crate.name} {crate.version} ({crate.license})" for crate in crates)
        sections.append(f"{'=' * 80}\n{names}\n{'-' * 80}\n{text}\n")
    FILE.write_text("\n".join(sections), encoding="utf-8")


if __name__ == "__main__":
    write()
