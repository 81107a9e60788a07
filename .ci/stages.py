"""Runs targets of the Makefile as stages. It continues after a failed stage, and ends with a table."""

from __future__ import annotations

import argparse
import concurrent.futures
import dataclasses
import pathlib
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Final

ROOT: Final = pathlib.Path(__file__).parents[1]
MAKE: Final = ("make", "--no-print-directory")
SEED: Final = re.compile(r"(?:AIORAFT_TEST_SEED=|sim: seeds |--seed |FAILED: seed |[Ss]eed[: ]+)(\d+)")


@dataclasses.dataclass(frozen=True)
class Stage:
    """One invocation of make."""

    name: str
    command: str
    seconds: int | None = None
    """The stage's duration, if it takes `SECONDS`."""
    ahead: str | None = None
    """A target that compiles what the stage needs, with the processor time that earlier stages leave unused. It must
    write nothing that they use. Its result does not count, because the stage itself makes that target again."""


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
        """A line of the table, without the seed."""
        return _row(self.stage.name, "passed" if self.status == 0 else f"FAILED ({self.status})", self.took_s)


def _row(name: str, result: str, took_s: float) -> str:
    minutes, seconds = divmod(round(took_s), 60)
    return f"{name:<14}{result:<14}{minutes:>4}:{seconds:02}"


def make_parser(description: str | None, stages: Sequence[Stage]) -> argparse.ArgumentParser:
    """Return a parser whose arguments are names of stages."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stages", nargs="*", help=" ".join(stage.name for stage in stages))
    return parser


def choose(parser: argparse.ArgumentParser, names: Sequence[str], stages: Sequence[Stage]) -> list[Stage]:
    """Return the stages with these names in their usual order, or all without any name. Exit for an unknown one."""
    known = [stage.name for stage in stages]
    if unknown := sorted(set(names) - set(known)):
        parser.error(f"there is no stage {', '.join(unknown)}: the stages are {' '.join(known)}")
    return [stage for stage in stages if not names or stage.name in names]


def run_all(stages: Sequence[Stage], logs: pathlib.Path, *, shows_seeds: bool = False) -> int:
    """Run the stages in turn, and print their table. Return 1 if one has failed."""
    logs.mkdir(parents=True, exist_ok=True)
    results = []
    background = concurrent.futures.ThreadPoolExecutor(max_workers=1)
    try:
        compiling = {stage: background.submit(_compile_ahead, stage.ahead) for stage in stages[1:] if stage.ahead}
        for stage in stages:
            begin = time.monotonic()
            if stage in compiling:
                _print_line(f"\n=== {stage.name}: waiting for make {stage.ahead}")
                compiling[stage].result()
            status, seed = _run(stage, logs)
            results.append(Result(stage, status, time.monotonic() - begin, seed))
    finally:
        background.shutdown(cancel_futures=True)  # Ctrl-C also ends the make that runs
    _print_line(f"\n{'stage':<14}{'result':<14}{'minutes':>7}{'  seed' if shows_seeds else ''}")
    for result in results:
        _print_line(f"{result.row}  {result.seed}" if shows_seeds else result.row)
    _print_line(_row("all", "", sum(result.took_s for result in results)))
    failed = sum(result.status != 0 for result in results)
    _print_line(f"\n{len(results) - failed} passed, {failed} failed; their output is in {logs.relative_to(ROOT)}")
    return int(failed > 0)


def _compile_ahead(target: str) -> None:
    command = ["nice", "-n", "19", *MAKE, target]
    subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True, check=False)


def _run(stage: Stage, logs: pathlib.Path) -> tuple[int, str]:
    """Return the stage's status and its last seed. Its output goes to the terminal and to a log file."""
    command = [*MAKE, *stage.command.split()]
    if stage.seconds is not None:
        command.append(f"SECONDS={stage.seconds}")
    _print_line(f"\n=== {stage.name}: {' '.join(command)}")
    seed = ""
    with (
        (logs / f"{stage.name}.log").open("w") as log,
        subprocess.Popen(
            command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
        ) as process,
    ):
        assert process.stdout is not None
        for line in process.stdout:
            _print_line(line.removesuffix("\n"))
            log.write(line)
            seed = next((found[1] for found in SEED.finditer(line)), seed)
    return process.returncode, seed


def _print_line(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()
