"""The two releases. `make test-upgrade` builds the former from git, and names its folder in `AIORAFT_FORMER`."""

import os
import subprocess
import sys

from tests import python_path

FORMER, THIS = "former", "this"


def environment_of(release):
    return os.environ | ({"PYTHONPATH": python_path(os.environ["AIORAFT_FORMER"])} if release == FORMER else {})


# A release is recognised by a public name that came with it.
_PRINT_FORMAT = """
import aioraft.objects
print(7 if "removed" in aioraft.__all__ else 6 if "Topic" in aioraft.objects.__all__ else 5)
"""
FORMER_FORMAT = int(subprocess.check_output([sys.executable, "-c", _PRINT_FORMAT], env=environment_of(FORMER)))
_PRINT_VERSION = "import aioraft; print(aioraft.__version__, end='')"
FORMER_VERSION = subprocess.check_output([sys.executable, "-c", _PRINT_VERSION], env=environment_of(FORMER), text=True)
IS_TOO_OLD = FORMER_FORMAT < 7
"""Whether `FORMER` names a release whose nodes this one refuses. Only `test_older_releases.py` is for those."""
HAS_VERSIONS = FORMER_VERSION not in ("0.1.0", "0.2.0")
"""Whether `FORMER` has what 0.3.0 has added: state machine versions, SQLite, and the outcomes of retried keys."""
HAS_HEALTH_CHECKS = HAS_VERSIONS and FORMER_VERSION != "0.3.0"
"""Whether `FORMER` has what 0.4.0 has added: stall reports, row checks, and the readiness of diverged nodes."""
