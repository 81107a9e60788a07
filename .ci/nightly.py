"""Runs the checks that are too slow for `make test`. It continues after a failed stage, and ends with a table.

make nightly                              # some hours on two cores
make nightly STAGES="sim mutants"         # these only
make nightly SECONDS=60                   # the duration of each stage that runs for a set time
"""

from __future__ import annotations

import argparse
import dataclasses
import os
import pathlib
import re
import subprocess
import sys
import time
from typing import Final

ROOT: Final = pathlib.Path(__file__).parents[1]
LOGS: Final = ROOT / "target" / "nightly"
SEED: Final = re.compile(r"(?:AIORAFT_TEST_SEED=|sim: seeds |--seed |FAILED: seed |[Ss]eed[: ]+)(\d+)")


@dataclasses.dataclass(frozen=True)
class Stage:
    """One invocation of make."""

    name: str
    command: str
    seconds: int | None = None
    """The stage's duration, if it takes `SECONDS`."""


STAGES: Final = (
    Stage("rust", "test-rust AIORAFT_NIGHTLY=1"),
    Stage("python", "test-python AIORAFT_NIGHTLY=1"),
    Stage("bridge", "test-bridge"),
    Stage("lints", "verify verify-features"),
    Stage("large", "test-large"),
    Stage("upgrade", "test-upgrade"),
    Stage("older", "test-upgrade FORMER=c65567d6"),
    Stage("lowest", "test-lowest"),
    Stage("exits", "exits RUNS=200"),
    Stage("browser", "test-browser"),
    Stage("alerts", "test-alerts"),
    Stage("frameworks", "test-frameworks"),
    Stage("patroni", "test-patroni"),
    Stage("windows", "test-windows"),
    Stage("mutants", "sim-mutants"),
    Stage("sim", "sim-rust SEEDS=1000000000", seconds=3600),
    Stage("scenarios", "sim-python", seconds=1200),
    Stage("judge", "test-chaos"),
    Stage("chaos", "chaos", seconds=600),
    Stage("raw-calls", "raw-calls", seconds=600),
    Stage("fuzz", "fuzz", seconds=300),
    Stage("instructions", "instructions"),
    Stage("docs", "docs"),
    Stage("wheel", "wheel"),
    Stage("manylinux", "wheel-manylinux"),
    Stage("audit", "audit"),
)


@dataclasses.dataclass(frozen=True)
class Result:
    """The result of a stage."""

    stage: Stage
    status: int
    took_s: float
    seed: str
    """The last seed that the stage printed. A stage stops at its first failure, so this seed reproduces it."""

    @property
    def row(self) -> str:
        """A line of the table."""
        result = "passed" if self.status == 0 else f"FAILED ({self.status})"
        minutes, seconds = divmod(round(self.took_s), 60)
        return f"{self.stage.name:<14}{result:<14}{minutes:>4}:{seconds:02}  {self.seed}"


def run(stage: Stage, seconds: int | None) -> Result:
    """Run a stage. Its output goes to the terminal and to a log file."""
    command = ["make", "--no-print-directory", *stage.command.split()]
    if stage.seconds is not None:
        command.append(f"SECONDS={seconds or stage.seconds}")
    print_line(f"\n=== {stage.name}: {' '.join(command)}")
    seed, begin = "", time.monotonic()
    with (
        (LOGS / f"{stage.name}.log").open("w") as log,
        subprocess.Popen(
            command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
        ) as process,
    ):
        assert process.stdout is not None
        for line in process.stdout:
            print_line(line.removesuffix("\n"))
            log.write(line)
            seed = next((found[1] for found in SEED.finditer(line)), seed)
    return Result(stage, process.returncode, time.monotonic() - begin, seed)


def print_line(line: str) -> None:
    """Print a line and flush it."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def main() -> int:
    """Return 1 if a stage failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stages", nargs="*", help=" ".join(stage.name for stage in STAGES))
    parser.add_argument("--seconds", type=int, help="for each stage that could go on for ever")
    options = parser.parse_args()
    unknown = set(options.stages) - {stage.name for stage in STAGES}
    if unknown:
        parser.error(f"there is no stage {', '.join(sorted(unknown))}")
    LOGS.mkdir(parents=True, exist_ok=True)
    os.environ["CI"] = "true"
    results = [run(stage, options.seconds) for stage in STAGES if not options.stages or stage.name in options.stages]
    print_line(f"\n{'stage':<14}{'result':<14}{'time':>7}  seed")
    for result in results:
        print_line(result.row)
    failed = sum(result.status != 0 for result in results)
    print_line(f"\n{len(results) - failed} passed, {failed} failed; their output is in {LOGS.relative_to(ROOT)}")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
