"""aioraft._binding._wire._outcomes: how nodes encode results and exceptions for clients, and how clients decode them."""

from __future__ import annotations

import json
import pickle
import traceback
from typing import Any

import pytest

import aioraft
from aioraft._binding._wire import _outcomes
from aioraft._binding._wire._entries import OBJECT
from tests.support.machines import Adder

pytestmark = pytest.mark.unit


def raised(error: BaseException) -> Exception:
    with pytest.raises(Exception) as caught:
        _outcomes.decode(_outcomes.of_error(error))
    return caught.value


class Unspeakable(Exception):
    def __repr__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize("value", [None, 5, -(2**63), 1.5, "é", b"\xff", [1, [2]], {"a": {"b": None}}])
def test_results(value: Any) -> None:
    assert _outcomes.decode(_outcomes.of_result(value)) == value


@pytest.mark.parametrize("value", [object(), 2**65, {"a": lambda: 1}])
def test_results_that_cannot_be_encoded(value: object) -> None:
    with pytest.raises(TypeError, match=f"the result is a {type(value).__name__}, which cannot be sent to a client"):
        _outcomes.decode(_outcomes.of_result(value))


@pytest.mark.parametrize(
    "error",
    [ValueError("no"), KeyError("a", 1), TypeError(), aioraft.ConfigError("m"), aioraft.NodeClosedError("m", None)],
    ids=repr,
)
def test_exceptions_that_every_client_knows(error: Exception) -> None:
    found = raised(error)
    assert (type(found), found.args) == (type(error), error.args)


@pytest.mark.parametrize(
    ("error", "name"),
    [
        (Unspeakable(), "Unspeakable"),
        (TimeoutError("at the node"), "builtins.TimeoutError"),  # an OSError would look like the client's own
        (RecursionError(), "builtins.RecursionError"),
        (aioraft.ReadTimeoutError("m"), "aioraft._errors.ReadTimeoutError"),
        (ExceptionGroup("all", [ValueError("no")]), "builtins.ExceptionGroup"),
        (ValueError(b"no"), "builtins.ValueError"),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "no"), "builtins.UnicodeDecodeError"),
        (KeyboardInterrupt(), "builtins.KeyboardInterrupt"),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_other_exceptions_reach_a_client_as_remote_errors(error: BaseException, name: str) -> None:
    found = raised(error)
    assert isinstance(found, aioraft.RemoteError)
    assert found.type.endswith(name)
    assert name.rpartition(".")[2] in str(found)


@pytest.mark.slow
def test_an_error_longer_than_any_message_is_cut() -> None:
    found = raised(ValueError("x" * (65 << 20)))
    assert isinstance(found, aioraft.RemoteError)
    assert 10_000 < len(str(found)) < 11_000


def test_a_query_fails_without_a_query_method_or_objects() -> None:
    for kind, message in ((1, r"Adder has no query\(\)"), (OBJECT, "no replicated objects")):
        with pytest.raises((NotImplementedError, aioraft.ConfigError), match=message):
            _outcomes.decode(_outcomes.ask(Adder(), None, kind, b"", None))


def test_an_error_is_shown_with_its_public_module_and_sent_with_the_released_one() -> None:
    error = aioraft.NotCommittedError("no")
    assert traceback.format_exception_only(error) == ["aioraft.NotCommittedError: no\n"]
    assert json.loads(_outcomes.of_error(error)[1:])[:2] == ["aioraft._errors", "NotCommittedError"]
    assert type(_outcomes.error_of(_outcomes.of_error(error))) is aioraft.NotCommittedError
    assert pickle.loads(b"caioraft._errors\nNotCommittedError\n.") is aioraft.NotCommittedError
