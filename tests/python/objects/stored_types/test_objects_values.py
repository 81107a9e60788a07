"""aioraft.objects: what is put is what is read, or it is refused."""

import dataclasses
import datetime
import traceback
import tracemalloc
import uuid
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import attrs
import msgspec
import pydantic
import pytest

import aioraft
from aioraft._binding._codec._composite_decoding import Reading
from aioraft._binding._codec._schemas import schema_of
from aioraft._binding._codec._values import decoder, encoder, writer
from aioraft.objects import Dict, List, Map, Objects, Table
from aioraft.objects._evolution._custom_classes._methods import Methods
from aioraft.objects._evolution._custom_classes._types import local_types_of
from aioraft.objects._evolution._describe._losses import losses
from aioraft.objects._replica._checks._digests import ObjectDigests
from tests.support.replicas import alone, snapshot

pytestmark = pytest.mark.unit

AT = datetime.datetime.fromisoformat("2027-01-01T00:30:00+09:00")
needs_validation_by_name = pytest.mark.skipif(
    tuple(map(int, pydantic.VERSION.split(".")[:2])) < (2, 11),
    reason="before pydantic 2.11, a dict must use the alias",
)


def stored(hint, value, later=None):
    """Put a value, and read it from a snapshot, perhaps with the type of a `later` build."""
    replicas, restored = alone(Dict[hint]), Objects({"it": Dict[later or hint]()})
    replicas.apply(Dict[hint].put.encode("it", "a", value))
    restored.restore(iter(snapshot(replicas.machines[0])))
    return restored._aioraft_targets["it"]._items["a"]


class Payment(pydantic.BaseModel):
    cents: pydantic.NonNegativeInt = 0


class CardPayment(Payment):
    card: str = "visa"


class OpenPayment(Payment, extra="allow"):
    pass


class Event(pydantic.BaseModel, extra="allow"):
    user_id: int = pydantic.Field(alias="userId")


@dataclasses.dataclass
class Cart:
    prices: Annotated[list[int], msgspec.Meta(max_length=2)]
    total: int = 0

    def __post_init__(self):
        if not self.prices:
            raise ValueError("the cart is empty")
        self.total += sum(self.prices)
        self.view = self.prices


@dataclasses.dataclass
class GiftCart(Cart):
    to: str = "ann"


@attrs.define
class Seat:
    row: int = attrs.field(validator=attrs.validators.gt(0))
    _owner: str = ""


@pytest.mark.parametrize(
    ("hint", "value", "says"),
    [
        (Payment, CardPayment(), "CardPayment.card would be lost"),
        (list[Payment | Cart], [GiftCart([1])], "GiftCart.to would be lost"),
        (Payment, OpenPayment(tip=1), "OpenPayment.tip would be lost"),
        (Payment | int, Event(userId=1), "got `Event`"),
        (Event, Event(userId=1, user_id=-2), "extra key `user_id`"),
        (Event, Event(userId=1, _type="click"), "extra key `_type`"),
        (Payment, {"cents": -1}, "greater than .* `value.cents`"),
        (Payment | Cart, {"prices": []}, "the cart is empty"),
        (Payment | CardPayment, {"cents": 1}, "fits several"),
        (Cart, Cart([1, 2, 3]), "length <= 2"),
        (Seat, {"row": 0}, "must be > 0"),
        (Annotated[int | None, pydantic.Field(gt=0)], -1, "greater than"),
        (Annotated[int | float, pydantic.Field(gt=0)] | None, -1, "greater than"),
        (TypedDict("Row", {"cents": int}), CardPayment(), "got `CardPayment`"),
        (pydantic.PositiveInt, 0, "greater than"),
        (uuid.UUID | str | dict[str, str], {"_type": "UUID", "_value": ""}, "another member"),
        (Any, pydantic.SecretStr("a"), "plain text"),
    ],
)
def test_what_is_invalid_or_would_be_changed_is_not_sent(hint, value, says):
    with pytest.raises(TypeError, match=says):
        Dict[hint].put.encode("it", "a", value)


@pytest.mark.parametrize(
    ("hint", "value", "read"),
    [
        (Payment, OpenPayment(cents=1), Payment(cents=1)),
        (Payment, Payment.model_construct(cents=-1), Payment.model_construct(cents=-1)),
        (Payment | Event, {"userId": "1"}, Event(userId=1)),
        pytest.param(Event, {"user_id": 1}, Event(userId=1), marks=needs_validation_by_name),
        (Payment | CardPayment, {"_type": "CardPayment"}, CardPayment()),
        (Cart, {"prices": [2]}, Cart([2])),
        (Seat, Seat(1, "ann"), Seat(1, "ann")),
        (pydantic.ByteSize, "1KiB", 1024),
    ],
)
def test_builtin_types_are_validated_once_and_instances_never(hint, value, read):
    assert stored(hint, value) == read


class Accepted(pydantic.BaseModel):
    ok: Literal[True] = True


@pytest.mark.parametrize(
    ("hint", "value", "encoded", "wrong"),
    [
        (Literal[True], True, True, 1),
        (Literal[False] | int, False, False, True),
        (Literal[False, "auto"] | Payment, "auto", "auto", True),
        (Literal[False, "auto"] | uuid.UUID, "auto", "auto", True),
        (Accepted, Accepted(ok=True), {"ok": True}, {"ok": False}),
    ],
)
def test_a_boolean_literal_is_stored_alike_with_every_version_of_msgspec(hint, value, encoded, wrong):
    assert repr(stored(hint, value)) == repr(value)
    assert writer(hint)(value) == msgspec.msgpack.encode(encoded)
    with pytest.raises(TypeError):
        Dict[hint].put.encode("it", "a", wrong)


def test_a_read_runs_no_validator_and_sets_the_attributes_that_are_not_fields():
    with attrs.validators.disabled():
        seat = Seat(0)
    assert stored(Seat, seat).row == 0
    cart = stored(Cart, Cart([2]))
    assert cart.view is cart.prices


def test_a_hook_that_changes_nothing_keeps_the_bytes_of_the_former_release():
    kind = dataclasses.make_dataclass("Checked", [("n", int, 0)], namespace={"__post_init__": id})
    assert writer(kind)(decoder(kind)(b"\x80")) == encoder()(msgspec.msgpack.decode(b"\x80", type=kind))


def test_structs_that_are_arrays_keep_their_fields_in_a_union():
    class One(msgspec.Struct, array_like=True, tag=True):
        n: int

        def __post_init__(self):
            self.n += 1

    class Other(One):
        pass

    assert stored(One | Other, Other(1)) == Other(1)


def test_equal_sets_have_equal_bytes():
    tagged = dataclasses.make_dataclass("Tagged", [("tags", set[int])])
    one, other = (set(order) for order in ([0, 8], [8, 0]))
    assert [*one] != [*other]
    assert writer(tagged)(tagged(one)) == writer(tagged)(tagged(other))


@pytest.mark.parametrize("value", [uuid.UUID(int=1), str(uuid.UUID(int=1))])
def test_a_value_keeps_its_class_when_a_union_gains_or_loses_a_member(value):
    assert stored(type(value), value, uuid.UUID | str) == value
    assert stored(uuid.UUID | str, value, uuid.UUID | str | datetime.date) == value
    assert stored(uuid.UUID | str, value, type(value)) == value


@pytest.mark.parametrize(("held", "count"), [(uuid.UUID | str | None, 0), (uuid.UUID, 1), (datetime.date | str, 1)])
def test_only_a_build_that_knows_its_label_can_hold_a_member(held, count):
    value = decoder(Any)(writer(uuid.UUID | str)(uuid.UUID(int=1)))
    assert len([*losses(value, schema_of(uuid.UUID | str), schema_of(held), "id")]) == count


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr
    at: datetime.datetime


def later_login(migration):
    later = pydantic.create_model("Login", __base__=Login)
    aioraft.migration(later, version=2)(migration)
    return later


@pytest.mark.slow
def test_errors_do_not_show_a_secret():
    secret = "hunter2"
    with pytest.raises(TypeError) as invalid:
        stored(Login, {"password": secret})
    with pytest.raises(aioraft.ConfigError, match="migration") as failed:
        stored(Login, Login(password=secret, at=AT), later_login(lambda old: int(old["password"])))
    assert secret not in "".join(traceback.format_exception(invalid.value) + traceback.format_exception(failed.value))


def test_a_migration_gets_a_datetime_and_keeps_its_offset():
    later = later_login(lambda old: old | {"at": old["at"] + datetime.timedelta(days=1)})
    assert stored(Login, Login(password="a", at=AT), later).at.isoformat() == "2027-01-02T00:30:00+09:00"


@pytest.mark.asyncio
async def test_a_client_and_a_transaction_get_secrets_offsets_and_members_of_unions(tmp_path):
    values = {
        "a": (Login, Login(password="a", at=AT)),
        "b": (datetime.datetime, AT),
        "c": (uuid.UUID | str, uuid.uuid4()),
    }
    objects = {name: Dict[hint]() for name, (hint, _) in values.items()}

    async def copy(t, it):
        await t.on(it).put("copy", await t.on(it).get("a"))

    async with (
        aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=tmp_path, objects=objects) as node,
        aioraft.connect([node.address]) as client,
    ):
        for name, (hint, value) in values.items():
            it = Dict[hint].on(client, name)
            await it.put("a", value)
            await client.transact(copy, it)
            for read in await it.get("copy"), await it.pop("copy"):
                assert (read, str(read)) == (value, str(value))


@pytest.mark.asyncio
async def test_a_transaction_reads_its_changes_of_a_list_with_offsets(tmp_path):
    times = List[datetime.datetime]()

    async def rotate(t):
        await t.on(times).insert(0, AT)
        await t.on(times).pop()
        return await t.on(times).items()

    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=tmp_path, objects={"times": times}) as node:
        await times.append(AT)
        assert [await node.transact(rotate) for _ in range(2)] == [[AT], [AT]]


def digests(machine):
    return ObjectDigests(machine._aioraft_targets, None).for_comparison({"it": {"parcel": b""}})


@pytest.mark.parametrize("kind", [List[datetime.datetime], Map[datetime.datetime, datetime.datetime]])
def test_offsets_do_not_count_in_digests_since_the_former_release_drops_them(kind):
    def run(at):
        replicas, utc = alone(kind), AT.astimezone(datetime.UTC)
        calls = [("put", at, at), ("put", utc, at), ("delete", utc), ("put", at, at), ("clear",)]
        if hasattr(kind, "insert"):
            calls = [("append", utc), ("insert", 0, at), ("append", at), ("pop", 1), ("set", 0, utc), ("clear",)]
        for name, *arguments in calls:
            replicas.apply(getattr(kind, name).encode("it", *arguments))
            replicas.restart()
            yield from map(digests, replicas.machines)

    assert [*run(AT)] == [*run(AT.astimezone(datetime.UTC))]


class Parcel(pydantic.BaseModel):
    weight: float = 0


class Shop(aioraft.Replicated):
    parcel: Parcel | None = None
    carts: Table[str, Cart]

    @aioraft.command
    def fill(self) -> None:
        self.parcel, self.carts["a"] = Parcel(), Cart([1])
        cart = Cart([1])
        cart.prices.append(5)
        self.carts["b"] = cart


def test_a_restored_copy_does_not_differ():
    replicas = alone(Shop)
    replicas.apply(Shop.fill.encode("it"))
    replicas.machines[1].restore(iter(snapshot(replicas.machines[0])))
    assert digests(replicas.machines[0]) == digests(replicas.machines[1])
    assert replicas.target("it").carts["b"].total == 1


def test_whole_models_are_not_split_in_python(monkeypatch):
    monkeypatch.setattr(
        Reading, "_record_decoder", lambda *_: lambda _: pytest.fail("the mirror has refused the value")
    )
    hint, value = (
        tuple[list[Payment | Parcel | None], dict[str, Event]],
        ([Parcel(), None], {"a": Event(userId=1, b=2)}),
    )
    assert decoder(hint)(writer(hint, keeps_unset=True)(value)) == value


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "item"),
    [
        ({"x": (int, ...)}, {"x": 1}),
        (dict.fromkeys("abcdefgh", (int, ...)), dict.fromkeys("abcdefgh", 1)),
        (dict.fromkeys("abcdefgh", (list[int], [])), {}),
        ({"x": (set[int], ...)}, {"x": [1]}),
        ({"x": (bytes, ...)}, {"x": b"\x80" * 2000}),
    ],
)
def test_the_memory_gate_counts_what_decoded_models_take(fields, item):
    target = alone(List[pydantic.create_model("Item", **fields)]).target("it")
    [extend], data = Methods({"it": target}).newest_first(target, "extend"), encoder()([[item] * 1000])
    tracemalloc.start()
    try:
        extend.signature.decode(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes <= extend.growth.need(target, data).transient_bytes - 6 * len(data) <= 2.5 * peak_bytes


@pytest.mark.parametrize(
    ("hook", "total"),
    [
        (lambda self: setattr(self, "total", sum(it for it in self.prices)), 5),
        (lambda self: setattr(self, "total", self.total + sum(self.prices)), 0),
        (lambda self: setattr(self, "total", self.prices and datetime.date.today().year or 0), 0),  # noqa: RUF021
        (lambda self: setattr(self, "total", hash(str(self.prices)) if self.prices else 0), 0),
    ],
)
def test_a_command_stores_a_derived_field_if_every_replica_derives_the_same(hook, total, caplog):
    kind = dataclasses.make_dataclass(
        "Cart", [("prices", list[int]), ("total", int)], namespace={"__post_init__": hook}
    )
    own = type("Carts", (aioraft.Replicated,), {"__annotations__": {"rows": Table[str, kind]}})()
    ready_made, cart = aioraft.objects.Dict[kind](), kind([], 0)
    aioraft.objects.Objects({"own": own, "ready-made": ready_made})
    cart.prices.append(5)
    own.rows["a"] = ready_made._items["a"] = cart
    assert (own.rows["a"].total, ready_made._items["a"].total) == (total, 0)
    assert ("Cart.total is not updated" in caplog.text) == (total == 0)


SHIPPING = 5


def with_shipping(prices):
    return sum(prices) + SHIPPING


@dataclasses.dataclass
class Invoice:
    prices: list[int]
    due: int = dataclasses.field(init=False)
    payments: list[int] = dataclasses.field(init=False)

    def __post_init__(self):
        self.due, self.payments = with_shipping(self.prices), []


class Books(aioraft.Replicated):
    open: Table[str, Invoice]
    closed: Table[str, Invoice]
    lists: Table[str, list[Invoice]]


def test_a_hook_updates_only_the_fields_that_the_command_has_not_set():
    Objects({"it": (books := Books())})
    invoice = Invoice([])
    for price in 60, 40:
        invoice.prices.append(price)
        books.open["a"] = invoice
    invoice = books.open.pop("a")
    invoice.due -= 100
    invoice.payments.append(100)
    books.closed["a"] = invoice
    assert (books.closed["a"].due, books.closed["a"].payments) == (5, [100])
    books.lists["a"] = [invoice, Invoice([1])]
    invoices = books.lists["a"][::-1]
    invoices[0].prices.append(2)
    books.lists["a"] = invoices
    assert [it.due for it in books.lists["a"]] == [8, 5]


def test_a_model_keeps_what_its_hook_sets_beside_the_fields():
    class Priced(Payment):
        def model_post_init(self, _):
            self._euros = self.cents // 100

    assert stored(Priced, Priced(cents=200))._euros == 2


def test_a_look_up_takes_what_is_no_longer_valid():
    kind = Map[pydantic.PositiveInt, Annotated[int, pydantic.AfterValidator(lambda n: n + 1)]]
    assert kind.compare_and_delete.encode("it", -1, 1).endswith(encoder()([-1, 1]))
    assert kind.compare_and_set.encode("it", 1, 1, 1).endswith(encoder()([1, 1, 2]))
    assert kind.pop.encode("it", "1").endswith(encoder()([1]))


def test_the_refusal_of_an_init_var_names_it():
    with pytest.raises(aioraft.ConfigError, match=r"User\.password"):
        alone(Dict[dataclasses.make_dataclass("User", [("password", dataclasses.InitVar[str])])])


def test_stored_types_do_not_have_the_default_of_a_secret():
    kind = pydantic.create_model("Account", password=(pydantic.SecretStr, pydantic.SecretStr("hunter2")))
    assert b"hunter2" not in local_types_of(alone(Dict[kind]).target("it")._schema()).encoded


class Place(NamedTuple):
    row: int
    number: int


def test_a_dict_finds_its_named_tuple_keys_after_a_restore():
    """This fails with msgspec 0.20.0 on Python 3.14, which the requirements exclude."""
    assert stored(dict[Place, str], {Place(1, 2): "ann"}).get(Place(1, 2)) == "ann"
