"""The two releases. `make test-upgrade` builds the former from git, and names its folder in `AIORAFT_FORMER`."""

import os
import subprocess
import sys

import pytest

FORMER, THIS = "former", "this"


def environment_of(release):
    return os.environ | ({"PYTHONPATH": os.environ["AIORAFT_FORMER"]} if release == FORMER else {})


IS_OF_FORMAT_2 = (
    subprocess.call(
        [sys.executable, "-c", "import aioraft; exit('using' in aioraft.__all__)"], env=environment_of(FORMER)
    )
    == 0
)
beside_format_2 = pytest.mark.skipif(not IS_OF_FORMAT_2, reason="needs FORMER=aea8bd12")
