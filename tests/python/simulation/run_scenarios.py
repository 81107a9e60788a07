"""Runs the scenarios with many seeds (`make sim-python`), or looks for their planted bugs (`make sim-mutants`)."""

import argparse
import logging
import random
import re
import sys
import time

from aioraft.testing import SimulationError
from tests.python.simulation.scenarios import scenarios

SEEDS_PER_BUG = 200


def say(line):
    print(line, flush=True)  # noqa: T201


def find_bug(scenario, name):
    """Return the first seed that finds a planted bug, if one does."""
    patch, pattern = scenario.BUGS[name]
    with patch:
        for seed in range(1, SEEDS_PER_BUG + 1):
            try:
                scenario.run(seed)
            except SimulationError as error:
                if re.search(pattern, str(error)):
                    return seed
                raise
    return None


def find_bugs(chosen):
    missed = 0
    for name, scenario in chosen.items():
        for bug in scenario.BUGS:
            missed += (seed := find_bug(scenario, bug)) is None
            say(f"{name:<12}{bug:<36}{'NOT FOUND' if seed is None else f'seed {seed}'}")
    return missed


def run_seeds(chosen, seeds, seconds):
    say(f"sim: seeds {seeds[0]} and on")
    began, reports, failures = time.monotonic(), [], 0
    for seed in seeds:
        for name, scenario in chosen.items():
            try:
                reports.append(scenario.run(seed))
            except SimulationError as error:
                failures += 1
                say(f"FAILED: seed {seed}: make sim-python ARGS={name} SEED={seed}\n{error}\n")
        if time.monotonic() > began + seconds:
            break
    minutes = sum(it.seconds for it in reports) / 60
    say(
        f"{len(reports)} passed, {failures} failed: {minutes:.0f} virtual minutes in {time.process_time():.0f} s of CPU"
    )
    return failures


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=" ".join(scenarios()))
    parser.add_argument("--seed", type=int, help="run only this one, and print its digest or traceback")
    parser.add_argument("--first", type=int, default=random.getrandbits(32))
    parser.add_argument("--seeds", type=int, default=10**9)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--bugs", action="store_true")
    parser.add_argument("--tell", action="store_true", help="print what the processes log")
    options = parser.parse_args()
    chosen = {name: scenarios()[name] for name in options.names or scenarios()}
    handler = logging.StreamHandler(sys.stdout)
    handler.addFilter(
        lambda record: vars(record).update(at=time.monotonic(), of=vars(record).get("aioraft", "")) or True
    )
    level = logging.INFO if options.tell else logging.CRITICAL
    logging.basicConfig(level=level, handlers=[handler], format="%(at)9.3f s  %(message)s %(of)s")
    if options.bugs:
        return find_bugs(chosen)
    if options.seed is None:
        return run_seeds(chosen, range(options.first, options.first + options.seeds), options.seconds)
    for name, scenario in chosen.items():
        say(f"{name} {scenario.run(options.seed).digest}")
    return 0


if __name__ == "__main__":
    sys.exit(bool(main()))
