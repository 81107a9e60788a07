"""The data directory of `Node.from_env` if neither an argument nor a variable names one. Tests get a temporary one."""

from __future__ import annotations

import hashlib
import os
from typing import Final

from ..._test_run import run_directory

DEFAULT_DIR: Final = "aioraft-data/app"


def default_directory() -> str:
    """Return `DEFAULT_DIR`, or during a test run its substitute. Each working directory has its own."""
    root = run_directory()
    if root is None:
        return DEFAULT_DIR
    return os.path.join(root, hashlib.sha256(os.fsencode(os.getcwd())).hexdigest()[:16])
