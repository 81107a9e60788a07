"""Converts aioraft errors into Flask HTTP responses: `aioraft.flask.answer_errors(app)`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ._binding._errors import RaftError
from ._web._error_responses import refusal_for

if TYPE_CHECKING:
    from flask import Flask

__all__ = ["answer_errors"]


def answer_errors(app: Flask) -> None:
    """Log any aioraft error that a view does not catch, and return a one-sentence response.

    The status is 503 with Retry-After if there is no quorum, 504 if it is unknown whether a change was made, and so on
    (`docs/reference/errors.md`). Application bugs still return 500. The application's handlers for subclasses of
    `RaftError` take precedence.
    """
    app.register_error_handler(RaftError, _answer)


def _answer(error: RaftError) -> tuple[str, int, dict[str, str]]:
    refused = refusal_for(error)
    if refused is None:
        raise error
    return refused.text, refused.status, {"Content-Type": "text/plain; charset=utf-8", **refused.headers}
