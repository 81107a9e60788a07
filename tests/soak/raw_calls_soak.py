"""Makes random calls of `aioraft.raw`, with random arguments, for an hour: `make raw-calls`.

It finds calls that crash the process or hang. Each round prints its seed before it begins, and `--seed` repeats that
round.
"""

from __future__ import annotations

import argparse
import faulthandler
import logging
import random
import sys
import time

from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis.stateful import run_state_machine_as_test

from tests.support.raw_calls import AnyCalls, call_over_lies

ROUND_S = 120
"""A round that takes longer counts as hung: its stack is printed, and the process ends."""


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def run(number: int) -> None:
    say(f"seed {number}")
    faulthandler.dump_traceback_later(ROUND_S, exit=True)
    limits = settings(
        max_examples=100,
        stateful_step_count=50,
        deadline=None,
        database=None,
        suppress_health_check=list(HealthCheck),
        phases=(Phase.generate, Phase.shrink),
    )
    run_state_machine_as_test(seed(number)(AnyCalls), settings=limits)
    call_over_lies(number, nodes=5000)
    faulthandler.cancel_dump_traceback_later()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--seconds", type=float, default=3600)
    parser.add_argument("--seed", type=int)
    options = parser.parse_args()
    logging.disable()  # raft-rs logs a lot about invalid messages
    if options.seed is not None:
        run(options.seed)
        sys.exit()
    begin, rounds = time.monotonic(), 0
    while time.monotonic() < begin + options.seconds:
        run(random.getrandbits(32))
        rounds += 1
    say(f"{rounds} rounds in {time.monotonic() - begin:.0f} s: every call was answered or refused")
