"""The test suites. They share helpers through `tests.support`, and no test file imports another."""

import os
import pathlib

ROOT = pathlib.Path(__file__).parents[1]


def python_path(*folders: str | pathlib.Path) -> str:
    """Return a value for PYTHONPATH that has `folders` first, and with which a program can import this package."""
    paths = [*map(str, folders), *os.environ.get("PYTHONPATH", "").split(os.pathsep), str(ROOT)]
    return os.pathsep.join(dict.fromkeys(filter(None, paths)))


# Tests start modules of this package as programs, in temporary directories.
os.environ["PYTHONPATH"] = python_path()
