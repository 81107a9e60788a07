"""The two releases. `make test-upgrade` builds the former from git, and names its folder in `AIORAFT_FORMER`."""

import os
import subprocess
import sys

import pytest

FORMER, THIS = "former", "this"


def environment_of(release):
    return os.environ | ({"PYTHONPATH": os.environ["AIORAFT_FORMER"]} if release == FORMER else {})


# A release is recognised by a public name that came with its format.
_PRINT_FORMAT = """
import aioraft.objects
print(6 if "Topic" in aioraft.objects.__all__ else 5 if "using" in aioraft.__all__ else 2)
"""
FORMER_FORMAT = int(subprocess.check_output([sys.executable, "-c", _PRINT_FORMAT], env=environment_of(FORMER)))
IS_OF_FORMAT_2 = FORMER_FORMAT == 2
beside_format_2 = pytest.mark.skipif(not IS_OF_FORMAT_2, reason="needs FORMER=aea8bd12")
beside_format_5 = pytest.mark.skipif(FORMER_FORMAT != 5, reason="needs FORMER=c65567d6")
