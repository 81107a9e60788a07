"""No secret is shown to operators, wherever it is in a value, and whichever build has stored it."""

from typing import NamedTuple

import msgspec
import pytest
from pydantic import SecretBytes, SecretStr, create_model

from aioraft._binding._codec._schemas import schema_of
from aioraft._binding._codec._values import builtin, writer
from aioraft.objects._codec._masking import Mask
from aioraft.objects._evolution._describe._encoding import describe, parse_description

pytestmark = pytest.mark.unit

TEXT, DATA = SecretStr("hunter2"), SecretBytes(b"hunter2")
Login = create_model("Login", name=(str, "ann"), password=(SecretStr, TEXT), key=(SecretBytes | None, DATA))
Plain = create_model("Plain", name=(str, "ann"), password=(str, "hunter2"), former=(str, "hunter2"))


class Password(SecretStr):
    pass


class Pair(NamedTuple):
    secret: SecretStr
    name: str


class Tagged(msgspec.Struct, array_like=True, tag=True):
    secret: SecretBytes
    name: str


def stored(hint):
    return parse_description(describe(schema_of(hint)))


@pytest.mark.parametrize("is_declared", [True, False])
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Login, Login()),
        (dict[str, list[Login | None]], {"a": [None, Login()]}),
        (Login | Plain, Login()),
        (Pair, Pair(TEXT, "ann")),
        (Tagged, Tagged(DATA, "ann")),
        (tuple[Password, str], (Password("hunter2"), "ann")),
        (tuple[SecretStr | str, str], (TEXT, "ann")),
        (tuple[dict[SecretStr, int], str], ({TEXT: 1}, "ann")),
    ],
)
def test_only_the_secret_is_hidden(hint, value, is_declared):
    mask, data = Mask(schema_of(hint) if is_declared else None, [stored(hint)]), writer(hint)(value)
    assert b"hunter2" in data
    shown = repr(mask.value(builtin(data)))
    assert "hunter2" not in shown
    assert "ann" in shown
    assert mask.text("ann:hunter2 is wrong") == "ann:********** is wrong"


@pytest.mark.parametrize(("value", "reader"), [(Plain(), Login), (Login(), Plain)])
def test_a_field_is_hidden_if_it_may_be_a_secret_in_any_build(value, reader):
    mask = Mask(schema_of(reader), [stored(Plain), stored(Login)])
    shown = mask.value(builtin(writer(type(value))(value)))
    assert [*shown.values()] == ["ann", "**********", "**********"]


def test_declared_bytes_are_shown():
    assert Mask(schema_of(bytes), [stored(bytes)]).value(b"a") == b"a"


@pytest.mark.parametrize("word", ["/pay?key=a%2Bb/0123456789abcdef%3D", "a+b/0123456789abc..."])
def test_a_secret_is_recognised_in_a_url_and_where_it_is_cut_off(word):
    mask = Mask(schema_of(SecretStr))
    mask.value("a+b/0123456789abcdef=")
    assert mask.text(f"404 for {word}\nagain") == "404 for **********\nagain"
