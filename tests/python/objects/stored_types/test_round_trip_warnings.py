"""The warning about a value that will not come back as it was put. In these tests it is an error, unless expected."""

import asyncio
import dataclasses
import functools
import math
import re
import subprocess
import sys
import threading
from collections.abc import Sequence
from decimal import Decimal
from typing import Annotated, Any, Generic, TypedDict, TypeVar

import pydantic
import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Dict, List, Queue, Topic
from aioraft.objects._classes._replicated import ClassSchema

T = TypeVar("T")


class Rule(pydantic.BaseModel):
    pattern: str = "secret"
    _compiled: re.Pattern

    @pydantic.model_validator(mode="after")
    def compile(self):
        self._compiled = re.compile(self.pattern)
        return self


class Line(pydantic.BaseModel):
    _tax: int = 0

    def __init__(self):
        super().__init__()
        self._tax = 19


class Hook(pydantic.BaseModel):
    url: Annotated[pydantic.HttpUrl, pydantic.AfterValidator(str)]


@dataclasses.dataclass(init=False)
class Row:
    id: int

    def __init__(self):
        self.id, self.session = 1, object()


@dataclasses.dataclass
class NamedRow(Row):
    name: str


class Rules(TypedDict):
    first: Rule


class Page(pydantic.BaseModel, Generic[T], extra="allow"):
    item: T
    number: Annotated[int, pydantic.AfterValidator(lambda it: it + 1)] = 0
    _lock: Any = pydantic.PrivateAttr(default_factory=threading.Lock)

    @functools.cached_property
    def text(self):
        return str(self.item)


@dataclasses.dataclass(eq=False)
class Reading:
    value: float
    tags: Sequence[str] = ("a",)
    notes: Any = (Decimal(1),)

    def __post_init__(self):
        self.twice, self.itself, self.again = 2 * self.value, self, self.__post_init__


def read_page():
    page = Page[int](item=1, number=1, extra=(1, 2))
    assert page.text
    return page


def put(kind, *values):
    round_trip_warnings = ClassSchema(kind).round_trip_warnings
    for value in values:
        round_trip_warnings.check("put", ("key", value), {})


@pytest.mark.parametrize(
    ("kind", "values", "words"),
    [
        (Dict[Rule], [Rule()], "Rule._compiled .* lost.*model_post_init"),
        (Dict[Line | Reading], [Reading(1), Line()], "Line._tax .* changed"),
        (Dict[Hook], [Hook(url="https://example.org/secret")], "Hook.url .* Declare"),
        (Dict[list[Row]], [[], [Row()]], "Row.session"),
        (Dict[Page[dict[str, Rule] | None]], [Page(item={"secret": Rule()})], "Rule._compiled"),
        (Dict[Rules], [{"first": Rule()}], "Rule._compiled"),
    ],
)
def test_a_change_is_named_without_the_value(kind, values, words):
    with pytest.raises(aioraft.UsageWarning, match=words) as caught:
        put(kind, *values)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Dict[Any], Rule()),
        (Dict[Reading], Reading(math.nan)),
        (Dict[Reading], Reading(1)),
        (Dict[Reading], {"value": 1}),
        (Dict[tuple[Reading, Decimal]], [Reading(1), "1.5"]),
        (Dict[Page[int]], read_page()),
        (Dict[Page[Reading]], Page(item={"value": 1})),
        (Dict[Page[set[int]]], Page(item={8, 0, 16})),
        (Dict[Page[pydantic.JsonValue]], Page(item={"a": [1]})),
        (Dict[Page[pydantic.SecretStr]], Page(item=pydantic.SecretStr("a"))),
    ],
)
def test_a_correct_program_draws_none(kind, value):
    put(kind, value)


def test_a_class_is_tried_once():
    round_trip_warnings = ClassSchema(Dict[Rule]).round_trip_warnings
    with pytest.warns(aioraft.UsageWarning) as caught:
        round_trip_warnings.check("put", ("a", Rule()), {})
        round_trip_warnings.check("put", ("b", Rule()), {})
        round_trip_warnings.check("update", ({"c": Rule()},), {})
    assert len(caught) == 1


class Filter(aioraft.Replicated):
    rules: list[Rule]

    @aioraft.command
    def add(self, rule: Rule) -> None:
        self.rules.append(rule)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_every_way_to_store_is_refused_while_the_warning_is_an_error(tmp_path):
    made = rules, jobs, news, row, own = Dict[Rule](), Queue[Rule](), Topic[Rule](), List[Rule](), Filter()
    async with aioraft.Node.from_env(objects=dict(zip("abcde", made, strict=True)), data_dir=tmp_path) as node:
        group = await node.groups("rules", Dict[Rule]).open("a")
        for store in (
            lambda: rules.put("a", value=Rule()),
            lambda: rules.update({"a": Rule()}),
            lambda: aioraft.using(rules, key="1").compare_and_set("a", None, Rule()),
            lambda: jobs.submit(Rule()),
            lambda: news.publish(Rule()),
            lambda: row.extend([Rule()]),
            lambda: own.add(Rule()),
            lambda: group.state.put("a", Rule()),
            lambda: node.transact(lambda t: t.on(rules).put("a", Rule())),
            lambda: node.transact(lambda t: t.write(row.append, Rule())),
        ):
            with pytest.raises(aioraft.UsageWarning):
                await store()
        assert not await rules.compare_and_delete("a", Rule())
        assert await rules.size() == await row.size() == 0


@pytest.mark.asyncio
async def test_it_names_the_line_of_a_call_that_runs_in_a_task(tmp_path):
    rules = Dict[Rule | None]()
    async with aioraft.Node.from_env(objects={"rules": rules}, data_dir=tmp_path):
        with pytest.warns(aioraft.UsageWarning) as caught:
            await asyncio.gather(rules.put("a", Rule()), rules.put("b", Rule()))
        assert [(it.filename, it.lineno) for it in caught] == [(__file__, sys._getframe().f_lineno - 1)]
        assert await rules.size() == 2


def test_a_subclass_with_further_fields_gets_only_its_refusal(tmp_path):
    with (
        aioraft.sync.Node.from_env(objects={"rows": Dict[Row]()}, data_dir=tmp_path) as node,
        pytest.raises(TypeError, match=r"Row \| NamedRow"),
    ):
        node.object(Dict[Row], "rows").put("a", NamedRow(1, "ann"))


def test_it_names_the_line_of_a_blocking_call(tmp_path):
    with aioraft.sync.Node.from_env(objects={"rules": Dict[Rule | Line]()}, data_dir=tmp_path) as node:
        rules = node.object(Dict[Rule | Line], "rules")
        with pytest.warns(aioraft.UsageWarning) as caught:
            rules.put("a", Rule())
        assert [(it.filename, it.lineno) for it in caught] == [(__file__, sys._getframe().f_lineno - 1)]
        with aioraft.sync.connect(node.address, cluster=node.cluster) as client, pytest.raises(aioraft.UsageWarning):
            client.object(Dict[Rule | Line], "rules").put("a", Line())


@pytest.mark.slow
def test_it_is_an_error_in_the_programs_that_our_tests_start():
    program = "import aioraft, warnings; warnings.warn('a slip', aioraft.UsageWarning)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "UsageWarning: a slip" in done.stderr
