"""A snapshot that keeps instances of subclasses needs no gate: the previous release restores their base class."""

import subprocess
import sys

from tests.upgrade.releases import FORMER, THIS, environment_of

PROGRAM = """
import dataclasses, pathlib, pickle, sys
import aioraft
from aioraft.objects import Objects

@dataclasses.dataclass
class Event:
    account: str

@dataclasses.dataclass
class Deposit(Event):
    cents: int

class Ledger(aioraft.Replicated):
    events: list[Event]

path, ledger = pathlib.Path(sys.argv[1]), Ledger()
machine = Objects({"ledger": ledger})
if path.exists():
    machine.restore(iter(pickle.loads(path.read_bytes())))
else:
    ledger.events.append(Deposit("ann", 5))
    path.write_bytes(pickle.dumps(list(machine.snapshot())))
print(type(ledger.events[0]).__name__)
"""


def test_both_releases_restore_it(tmp_path):
    for release, name in (THIS, "Deposit"), (FORMER, "Event"), (THIS, "Deposit"):
        command = sys.executable, "-c", PROGRAM, tmp_path / "snapshot"
        done = subprocess.run(command, env=environment_of(release), capture_output=True, text=True, check=False)
        assert done.stdout.strip() == name, done.stderr
