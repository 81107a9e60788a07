"""Converts aioraft errors into Django HTTP responses: add `"aioraft.django.answer_errors"` to `MIDDLEWARE`."""

from __future__ import annotations

import importlib
from collections.abc import Callable
from typing import Any

from ._binding._errors import RaftError
from ._web._error_responses import refusal_for

__all__ = ["answer_errors"]


def answer_errors(get_response: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Middleware that logs an aioraft error that a view does not catch, and returns a one-sentence response.

    The status is 503 with Retry-After if there is no quorum, 504 if it is unknown whether a change was made, and so on
    (`docs/reference/errors.md`). Application bugs still return 500. It works under WSGI and ASGI.
    """
    base = importlib.import_module("django.utils.deprecation").MiddlewareMixin
    middleware: Callable[[Any], Any] = type("AnswerErrors", (base,), {"process_exception": _answer})(get_response)
    return middleware


_marked: Any = answer_errors
_marked.sync_capable = _marked.async_capable = True


def _answer(_middleware: object, _request: object, error: Exception) -> Any:
    refused = refusal_for(error) if isinstance(error, RaftError) else None
    if refused is None:
        return None
    return importlib.import_module("django.http").HttpResponse(
        refused.text, status=refused.status, content_type="text/plain; charset=utf-8", headers=refused.headers
    )
