"""Turns errors of aioraft into HTTP responses of a Flask application: `aioraft.flask.answer_errors(app)`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ._binding._errors import RaftError
from ._web._refusals import refusal_for

if TYPE_CHECKING:
    from flask import Flask

__all__ = ["answer_errors"]


def answer_errors(app: Flask) -> None:
    """Answer an error of aioraft that a view does not catch with one sentence, and log it.

    The status is 503 with Retry-After if there is no majority, 504 if it is unknown whether a change was made, and so
    on (`docs/reference/errors.md`). Mistakes of the application stay 500. Its handlers for subclasses of `RaftError`
    come first.
    """
    app.register_error_handler(RaftError, _answer)


def _answer(error: RaftError) -> tuple[str, int, dict[str, str]]:
    refused = refusal_for(error)
    if refused is None:
        raise error
    return refused.text, refused.status, {"Content-Type": "text/plain; charset=utf-8", **refused.headers}
