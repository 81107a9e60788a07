"""Runs the checks that every change must pass. It continues after a failed stage, and ends with a table.

.ci/run                 # all stages
.ci/run lints types     # these only
"""

from __future__ import annotations

import os
import pathlib
import subprocess
import sys
import tempfile
from typing import Final

from stages import MAKE, ROOT, Stage, choose, make_parser, run_all

STAGES: Final = (
    Stage("lints", "verify-lints"),
    Stage("types", "verify-types"),
    Stage("dashboard", "test-dashboard"),  # needs Node.js
    Stage("clippy", "verify-rust"),  # also compiles the fuzz targets
    Stage("stubs", "verify-stubs"),
    Stage("test", "test"),
    Stage("pythons", "test-pythons"),
    Stage("lowest", "test-lowest"),
    Stage("rust", "test-rust"),
    Stage("instructions", "instructions", ahead="compile-instructions"),
    Stage("wheel", "wheel", ahead="compile-wheel"),
    Stage("sdist", "sdist"),
    # These two reuse the wheel's optimised crates, which save a third of the slow tests' time.
    Stage("slow", "test-python-slow BUILD=optimised-checked"),
    Stage("upgrade", "test-upgrade BUILD=optimised-checked", ahead="former-package"),  # needs the repository's history
)
"""The quickest answers come first. .github/workflows/checks.yml has a job for each."""


def hide_protoc(shadows: pathlib.Path) -> None:
    """Take every protoc off PATH, to prove that the build needs none but the virtual environment's."""
    os.environ.pop("PROTOC", None)
    folders = [pathlib.Path(folder).absolute() for folder in os.get_exec_path()]
    for place, folder in enumerate(folders):
        if any(folder.glob("protoc*")):
            # The folder holds other tools too, so it is replaced by a folder of links to those.
            folders[place] = shadows / str(place)
            folders[place].mkdir()
            for tool in folder.iterdir():
                if not tool.name.startswith("protoc"):
                    (folders[place] / tool.name).symlink_to(tool)
    os.environ["PATH"] = os.pathsep.join(map(str, folders))


def main() -> int:
    """Return 1 if a stage failed."""
    parser = make_parser(__doc__, STAGES)
    parser.prog = ".ci/run"
    stages = choose(parser, parser.parse_args().stages, STAGES)
    # Before PATH changes, because a virtual environment points at the Python that made it.
    if subprocess.run([*MAKE, "build-tools"], cwd=ROOT, check=False).returncode != 0:
        return 1
    with tempfile.TemporaryDirectory() as shadows:
        hide_protoc(pathlib.Path(shadows))
        return run_all(stages, ROOT / "target" / "checks")


if __name__ == "__main__":
    sys.exit(main())
