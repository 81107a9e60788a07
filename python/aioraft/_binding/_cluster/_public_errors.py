"""`public_text`: an error's message for probes and the dashboard, which need no authentication.

The text of the application's exception may quote a command, so only callers and the log get it.
"""

from __future__ import annotations

from typing import Final

from .._errors import RaftError
from .._wire._remote_tracebacks import application_frames

NODE_FAILURE_INTRODUCTION: Final = ". This machine's node has failed within the last minute: "
"""In the message of a worker's timeout, this precedes the error that has stopped its node."""


def public_text(error: Exception) -> str:
    """Return the message of an error, without the text of an exception that has stopped the node."""
    cause, text = error.__cause__, str(error)
    is_quoted = type(cause).__name__ in text  # for a full disk, for example, aioraft has a text of its own
    if is_quoted and isinstance(cause, Exception) and not isinstance(cause, RaftError) and application_frames(cause):
        return f"the application's code raised {type(cause).__name__}, which has stopped the node: see the log"
    return text.partition(NODE_FAILURE_INTRODUCTION)[0]
