"""Sets up how a replica keeps the outcomes of commands with an idempotency key, and reads them for retries."""

from __future__ import annotations

import contextlib
import functools
import logging
import pathlib
from collections.abc import Callable
from typing import Any, Final

from ..._core import OutcomeRecorder
from .._codec._type_hints import hints_of, parameters
from .._codec._values import decoder
from .._errors import ConfigError
from .._state_machine import R, StateMachine, has_database, is_durable
from .._wire._entries import UNREACHABLE_INDEX
from .._wire._first_calls import keep

JOURNAL_NAME: Final = "key-outcomes"
"""The directory, in the data directory, with the outcomes of a state machine that stores its own state."""

_log: Final = logging.getLogger("aioraft")


def open_recorder(machine: StateMachine[Any] | None, data_dir: str | None, durable_index: int) -> OutcomeRecorder:
    """Return the recorder for the application's state machine, whose own state includes the entry `durable_index`.

    Raises `ConfigError` if the outcomes in `data_dir` cannot be read.
    """
    journal = None
    if machine is not None and data_dir is not None and is_durable(machine):
        journal = str(pathlib.Path(data_dir, JOURNAL_NAME))
        if not has_database(machine):
            # Only a database records outcomes before its commit. Any other state machine has applied all that are
            # recorded, even if it has stored no position for the last ones, because it has rejected them.
            durable_index = UNREACHABLE_INDEX
    try:
        return OutcomeRecorder(
            keep=keep if machine is not None and machine._aioraft_keeps_results else None,
            journal=journal,
            durable_index=durable_index,
            warn=functools.partial(_log.warning, "%s %s", journal),
        )
    except OSError as error:
        raise ConfigError(
            f"{journal} cannot be read ({error}): fix that, or delete it. This node then no longer knows the outcomes "
            "of earlier calls with an idempotency key"
        ) from error


@functools.lru_cache(64)
def result_decoder_of(kind: type[StateMachine[Any]]) -> Callable[[bytes], object] | None:
    """Return the decoder for the type that `apply` or the base class declares for results; None without such a type."""
    with contextlib.suppress(Exception):  # the annotation cannot be resolved, or its type cannot be decoded
        hint = hints_of(kind.apply, "apply").get("return", R)
        hint = parameters(kind).get(hint, hint)
        if hint not in (R, Any, object):
            return decoder(hint)
    return None
