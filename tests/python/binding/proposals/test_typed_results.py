"""`result=` of `propose` and `query` gives the same value, or the same error, on every way."""

import asyncio
import contextlib
import dataclasses
import datetime
from decimal import Decimal

import pydantic
import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter
from aioraft.testing import Cluster


@dataclasses.dataclass
class Receipt:
    total: Decimal
    lines: tuple[str, ...] = ()


@dataclasses.dataclass
class Refusal:
    reason: str


class Invoice(pydantic.BaseModel):
    receipt: Receipt
    tags: set[str]
    due_at: datetime.datetime = pydantic.Field(alias="dueAt")


RECEIPT = Receipt(Decimal("1.50"), ("bolt",))
RESULTS = [
    (Receipt, RECEIPT),
    (Invoice, Invoice(receipt=RECEIPT, tags={"a", "b"}, dueAt="2030-01-01T12:00+02:00")),
    (dict[tuple[int, int], list[Receipt]], {(1, 2): [RECEIPT]}),
    (Receipt | Refusal, Refusal("closed")),
    (Receipt | None, None),
]


class Till(aioraft.StateMachine):
    count = 0

    def apply(self, entry):
        self.count += 1
        return self.query(entry.data)

    def query(self, question):
        return RESULTS[int(question)][1] if question else self.count

    def snapshot(self):
        return b"%d" % self.count

    def restore(self, data):
        self.count = int(data)


@contextlib.asynccontextmanager
async def reached_by(way, folder):
    if way == "from_env":
        async with aioraft.Node.from_env(state_machine=Till, data_dir=folder) as node:
            yield node
    else:
        async with Cluster(1, Till) as cluster, cluster.connect() as client:
            [node] = cluster.nodes
            yield {"node": node, "client": client, "group": await node.groups("tills", Till).open("a")}[way]


@pytest.mark.asyncio
@pytest.mark.parametrize("way", ["from_env", "node", "client", "group"])
async def test_a_result_has_the_named_type(way, tmp_path):
    async with reached_by(way, tmp_path) as till:
        for call in till.propose, till.query:
            for number, (kind, expected) in enumerate(RESULTS):
                assert await call(b"%d" % number, result=kind) == expected
            assert await call(b"0") == (RECEIPT if way in ("node", "group") else {"total": "1.50", "lines": ["bolt"]})
        assert await till.propose(b"0", key="once", result=Receipt) == RECEIPT
        with pytest.raises(aioraft.AppliedWithoutResultError):
            await till.propose(b"0", key="once", result=Receipt)


@pytest.mark.asyncio
@pytest.mark.parametrize("way", ["from_env", "node"])
async def test_a_wrong_type_is_refused_before_sending_and_a_misfit_says_that_it_was_applied(way, tmp_path):
    async with reached_by(way, tmp_path) as till:
        for wrong in RECEIPT, "Receipt", 5, Till, [Receipt]:
            with pytest.raises(aioraft.ConfigError, match="result="):
                await till.propose(b"0", result=wrong)
        with pytest.raises(aioraft.UnreadableValueError, match="was applied") as misfit:
            await till.propose(b"", result=Receipt)
        assert (misfit.value.outcome, misfit.value.values) == (aioraft.Outcome.APPLIED, {None: 1})
        with pytest.raises(aioraft.UnreadableValueError, match="Invoice") as misfit:
            await till.query(b"0", result=Invoice)
        assert misfit.value.outcome is None


@dataclasses.dataclass
class Invoices:
    last_number: int = 0


class Numbering(Till):
    """Its result is a part of its state."""

    def __init__(self):
        self.invoices = Invoices()

    def apply(self, entry):
        self.invoices.last_number += 1
        return self.invoices


@pytest.mark.virtual
@pytest.mark.asyncio
@pytest.mark.parametrize("objects", [False, True], ids=["alone", "beside objects"])
@pytest.mark.parametrize("way", ["node", "client", "group"])
async def test_a_typed_result_shows_the_state_right_after_its_own_command(way, objects):
    def make():
        return aioraft.objects.Objects({"hits": Counter()}, Numbering()) if objects else Numbering()

    async with Cluster(1, make, check_replicas=False) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        home = {"node": node, "client": client, "group": await node.groups("numbers", make).open("a")}[way]
        calls = [home.propose(b"", result=Invoices, key=f"{it}" if it % 2 else None) for it in range(20)]
        assert sorted(it.last_number for it in await asyncio.gather(*calls)) == list(range(1, 21))


def test_blocking_calls_take_a_type(tmp_path):
    with aioraft.sync.Node.from_env(state_machine=Till, data_dir=tmp_path) as till:
        assert till.propose(b"0", result=Receipt) == till.query(b"0", result=Receipt) == RECEIPT
