"""No message that aioraft composes quotes a command, although the `repr` of an exception may."""

import dataclasses
import enum
import ipaddress
import json
import traceback
from unittest import mock

import msgspec
import pytest

import aioraft
from aioraft._binding._errors import exception_for_log
from aioraft._binding._wire._outcomes import error_of, of_error, of_replicated_error, replicated_error_of
from aioraft._binding._wire._version_reports import decode_failure, encode_failure
from aioraft.objects import Dict
from aioraft.objects._classes import _keyed_and_fenced_commands as keyed_commands
from aioraft.objects._transactions._errors import TransactionErrors
from aioraft.objects._wire._queries import decode_object_query
from aioraft.testing import Cluster

SECRET = "correct-horse"


class PlainError(Exception):
    pass


class RejectedError(Exception):
    def __init__(self, command: str) -> None:
        self.command = command

    def __str__(self) -> str:
        return "it is rejected"


class DeclaredError(RejectedError):
    pass


@dataclasses.dataclass
class RecordError(Exception):
    command: str


def undecodable(text):
    return UnicodeDecodeError("utf-8", text.encode() + b"\xff", len(text), len(text) + 1, "invalid start byte")


ERRORS = {
    "undecodable": (undecodable, "invalid start byte"),
    "unencodable": (lambda text: UnicodeEncodeError("ascii", text, 0, 1, "not in range"), "not in range"),
    "own __str__": (RejectedError, "it is rejected"),
    "declared": (DeclaredError, "it is rejected"),
    "own __repr__": (lambda text: RecordError(command=text), "RecordError"),
    "wrapped": (lambda text: PlainError(undecodable(text)), "invalid start byte"),
    "group": (lambda text: ExceptionGroup("all", [undecodable(text)]), "invalid start byte"),
}


def shown(error):
    """Return all that a logger or an error tracker may print for `error`."""
    return "".join(traceback.format_exception(error)) + (repr(error) if isinstance(error, aioraft.RaftError) else "")


async def raised_by(call):
    with pytest.raises((aioraft.RaftError, TypeError)) as raised:
        await call
    return raised.value


@pytest.mark.parametrize("kind", ERRORS)
def test_the_text_of_an_exception_has_its_message_and_no_more(kind):
    make, message = ERRORS[kind]
    error = make(SECRET)
    texts = [
        exception_for_log(error),
        shown(error_of(of_error(error))),
        shown(decode_failure(encode_failure(0, error))[1]),
        str(TransactionErrors(None).failed_step(error)),
    ]
    for text in texts:
        assert message in text
        assert SECRET not in text


@pytest.mark.parametrize("kind", ERRORS)
def test_the_replicated_state_keeps_the_repr_and_a_retry_does_not_show_it(kind):
    error = ERRORS[kind][0](SECRET)
    stored = of_replicated_error(error)
    assert json.loads(stored[1:])[2] == repr(error)
    assert SECRET not in shown(replicated_error_of(stored))


@pytest.mark.parametrize(
    "error", [PlainError("no 'nuts'\n"), PlainError("nut", 3), PlainError(), PlainError("x" * 5000)]
)
def test_an_ordinary_message_arrives_whole(error):
    assert str(error_of(of_error(error))) == str(replicated_error_of(of_replicated_error(error))) == repr(error)


class Stateless(aioraft.StateMachine[object]):
    def apply(self, entry):
        return entry.data.decode()

    def snapshot(self):
        return b""

    def restore(self, data):
        pass


class Machine(Stateless, raises=DeclaredError, keeps_results=True):
    def apply(self, entry):
        kind, text = json.loads(entry.data)
        raise ERRORS[kind][0](text)


class Users(aioraft.Replicated):
    @aioraft.command(raises=DeclaredError)
    def register(self, kind: str, text: str) -> None:
        raise ERRORS[kind][0](text)


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("place", ["node", "client"])
async def test_an_apply_error_and_the_log_have_no_command(place, caplog):
    async with (
        Cluster(1, Machine, objects={"users": Users()}) as cluster,
        cluster.connect(objects={"users": Users()}) as client,
    ):
        calls = client if place == "client" else cluster.nodes[0]
        users = calls.objects["users"]
        for kind, (make, message) in ERRORS.items():
            command = json.dumps([kind, SECRET]).encode()
            first = [
                await raised_by(calls.propose(command, key=kind)),
                await raised_by(users.register(kind, SECRET)),
                await raised_by(aioraft.using(users, key=kind).register(kind, SECRET)),
                await raised_by(calls.propose_many([command])),
                await raised_by(calls.propose(command, key=kind)),
            ]
            with mock.patch.object(keyed_commands, "replicated_error_of", wraps=replicated_error_of) as decode:
                retried = await raised_by(aioraft.using(users, key=kind).register(kind, SECRET))
            assert decode.call_args.args == (of_replicated_error(make(SECRET)),)
            for error in first:
                assert message in str(error)
            for error in [*first, retried]:
                assert SECRET not in shown(error)
                assert kind != "declared" or error.__cause__.command == SECRET
    assert SECRET not in caplog.text


class Color(enum.Enum):
    RED = "red"


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("hint", [Color, ipaddress.IPv4Address])
async def test_a_value_that_does_not_fit_its_type_is_not_quoted(hint):
    async with Cluster(1, Stateless, objects={"it": Dict[list[hint]]()}) as cluster:
        node = cluster.nodes[0]
        argument = shown(await raised_by(node.objects["it"].put("key", [SECRET])))
        result = shown(await raised_by(node.propose(SECRET.encode(), result=hint)))
    assert "`value[0]`" in argument
    assert SECRET not in argument + result


def test_an_unknown_request_is_named_without_its_arguments():
    with pytest.raises(aioraft.ConfigError, match="search") as raised:
        decode_object_query(msgspec.msgpack.encode(["search", SECRET]))
    assert SECRET not in str(raised.value)
