"""A declared exception keeps its class for every caller, whatever kind of class it is."""

import dataclasses
import errno
from typing import Final, Generic, TypeVar

import attrs
import pydantic
import pytest

import aioraft
import aioraft.opentelemetry
import aioraft.sync
from aioraft._binding._wire._outcomes import decode, of_error
from aioraft.objects import Objects, watch_query
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Cluster

T = TypeVar("T")


class RefusedError(Exception):
    pass


@dataclasses.dataclass(frozen=True)
class FrozenError(RefusedError):
    missing: int


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class SlottedError(RefusedError):
    missing: int


@attrs.frozen
class AttrsError(RefusedError):
    missing: int


@pydantic.dataclasses.dataclass(frozen=True)
class ValidatedError(RefusedError):
    missing: int


@dataclasses.dataclass
class GenericError(RefusedError, Generic[T]):
    missing: T


class FinalError(RefusedError):
    missing: Final[int]

    def __init__(self, *, missing):
        self.missing = missing


class ConstructedError(RefusedError):
    def __new__(cls, *, missing):
        return super().__new__(cls)

    def __init__(self, *, missing):
        super().__init__(f"{missing} are missing")
        self.missing = missing


class FalseError(RefusedError):
    def __init__(self, missing):
        self.missing = missing

    def __len__(self):
        return 0


class ReadOnlyError(RefusedError):
    def __init__(self, missing):
        vars(self)["missing"] = missing

    @property
    def missing(self):
        return vars(self)["missing"]


class UndecodableError(RefusedError, UnicodeDecodeError):
    def __init__(self, missing):
        super().__init__("utf-8", b"\xff", 0, 1, "invalid start byte")
        self.missing = missing


class AbsentError(RefusedError, FileNotFoundError):
    def __init__(self, missing):
        super().__init__(errno.ENOENT, "no such item")
        self.missing = missing


class SeveralError(RefusedError, ExceptionGroup):
    def __new__(cls, missing):
        return super().__new__(cls, "several", [ValueError(missing)])

    def __init__(self, missing):
        super().__init__("several", [ValueError(missing)])
        self.missing = missing


KINDS = {kind.__name__: kind for kind in RefusedError.__subclasses__()}
KINDS["SlottedError"] = SlottedError  # these decorators replace their classes
KINDS["AttrsError"] = AttrsError
RESULTS = [name for name in KINDS if name != "AbsentError"]  # an OSError of `apply` stops the node


def refuse(name):
    raise KINDS[name](missing=3)


class Refusing(aioraft.StateMachine[None], raises=RefusedError, keeps_results=True):
    def apply(self, entry):
        refuse(entry.data.decode())

    def query(self, question):
        refuse(question.decode())


class RefusingDatabase(SQLiteStateMachine[None], raises=RefusedError, keeps_results=True):
    schema = {1: "CREATE TABLE item (name TEXT)"}  # noqa: RUF012
    apply = Refusing.apply
    query = Refusing.query


class RefusingObject(aioraft.Replicated):
    @aioraft.command(raises=RefusedError)
    def take(self, name: str) -> None:
        refuse(name)

    @aioraft.query(raises=RefusedError)
    def look(self, name: str) -> None:
        refuse(name)


async def raised_by(call):
    try:
        await call
    except aioraft.ApplyError as error:
        return error.__cause__
    except Exception as error:
        return error


def sent(error):
    try:
        decode(of_error(error))
    except Exception as received:
        return received


@pytest.mark.parametrize("kind", KINDS.values())
def test_a_client_rebuilds_the_class_with_its_attributes_and_text(kind):
    original = kind(missing=3)
    received = sent(original)
    assert (type(received), received.missing, str(received)) == (kind, 3, str(original))


def test_a_rebuilt_exception_has_the_fields_of_its_builtin_base():
    assert sent(AbsentError(3)).errno == errno.ENOENT


def test_a_rebuilt_group_describes_its_members_in_one_remote_error():
    [member] = sent(SeveralError(3)).exceptions
    assert isinstance(member, aioraft.RemoteError)
    assert "ValueError(3)" in str(member)


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("machine", [Refusing, pytest.param(RefusingDatabase, marks=pytest.mark.slow)])
async def test_commands_retries_queries_and_watches_of_a_state_machine_raise_the_class(machine):
    async with Cluster(1, machine) as cluster, cluster.connect() as client:
        for caller in (cluster.nodes[0], client):
            for name in RESULTS:
                key = f"{name} of {type(caller)}"
                for _ in range(2):
                    assert type(await raised_by(caller.propose(name.encode(), key=key))) is KINDS[name]
            for name, kind in KINDS.items():
                assert type(await raised_by(caller.query(name.encode()))) is kind
                assert type(await raised_by(anext(caller.watch(name.encode())))) is kind


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_commands_and_queries_of_an_object_raise_the_class():
    async with Cluster(1, lambda: Objects({"shop": RefusingObject()})) as cluster, cluster.connect() as client:
        for caller in (cluster.nodes[0], client):
            shop = RefusingObject.on(caller, "shop")
            for name in RESULTS:
                assert type(await raised_by(shop.take(name))) is KINDS[name]
            for name, kind in KINDS.items():
                assert type(await raised_by(shop.look(name))) is kind
                assert type(await raised_by(anext(watch_query(shop.look, name)))) is kind


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.slow
async def test_a_frozen_exception_passes_through_a_span():
    aioraft.opentelemetry.instrument()
    try:
        async with Cluster(1, Refusing) as cluster:
            assert type(await raised_by(cluster.nodes[0].query(b"FrozenError"))) is FrozenError
    finally:
        aioraft.opentelemetry.uninstrument()


@pytest.mark.slow
def test_blocking_queries_raise_the_class():
    with (
        aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Refusing()) as node,
        aioraft.sync.connect(node.address) as client,
    ):
        for caller in (node, client):
            for name, kind in KINDS.items():
                try:
                    answer = caller.query(name.encode())
                except RefusedError as error:
                    answer = error
                assert type(answer) is kind
