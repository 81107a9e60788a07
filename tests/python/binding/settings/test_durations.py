"""Every duration takes a `timedelta`. Once its annotation says so, mypy checks that it is converted."""

import ast
import asyncio
import dataclasses
import importlib
import inspect
import pkgutil
import re
from datetime import timedelta

import pytest

import aioraft
from aioraft.objects import Dict, Queue, Topic, wait_until
from aioraft.testing import Cluster, advance

LONG = timedelta(minutes=175)
"""As a number, 10_500 draws the warning about milliseconds."""

NOT_TAKEN = {
    "Cluster.drop(share)",
    "Histogram.quantile(part)",
    "Replicated.wake_at(at)",  # a point in time
    "Timer.__init__(ttl)",  # only `every` and `cron` call it
}


def public_functions():
    names = [f"aioraft.{it.name}" for it in pkgutil.iter_modules(aioraft.__path__) if it.name[0] != "_"]
    for module in map(importlib.import_module, ["aioraft", *names]):
        for value in (getattr(module, name) for name in module.__all__):
            members = [it for base in getattr(value, "__mro__", ()) for it in vars(base).items()]
            for name, member in [("itself", value), *members]:
                is_public = name[0] != "_" or (name == "__init__" and not dataclasses.is_dataclass(value))
                function = getattr(member, "__func__", member)
                if is_public and inspect.isfunction(function) and function.__module__.startswith("aioraft"):
                    yield function


def test_no_public_parameter_takes_only_seconds():
    found = {
        f"{function.__qualname__}({name})"
        for function in public_functions()
        for name, parameter in inspect.signature(function).parameters.items()
        if re.match(r"float\b", str(parameter.annotation))
    }
    assert found == NOT_TAKEN


def test_entries_have_seconds():
    given, seen = {"key": "k", "prefix": "", "id": "1", "items": {}}, set()
    for target in Dict[int](), Queue[int]():
        for command, versions in target._schema().commands.items():
            signature = versions[max(versions)]
            for name, hint in signature.hints.items():
                if command[0] != "_" and hint in (float, float | None):
                    others = {it: given.get(it, 1) for it in signature.hints if it in signature.required or it in given}
                    assert signature.encode((), others | {name: LONG}) == signature.encode(
                        (), others | {name: 10_500.0}
                    )
                    seen.add(name)
    assert seen >= {"ttl", "delay", "keep", "lease", "seconds"}


def test_config_has_seconds_and_tells_type_checkers_all_its_arguments():
    fields, usual = dataclasses.fields(aioraft.Config), aioraft.Config()
    durations = {it.name: it.default and timedelta(seconds=it.default) for it in fields if "float" in it.type}
    assert aioraft.Config(**durations) == usual
    assert dataclasses.replace(aioraft.Config(read_timeout=LONG), join_only=True).read_timeout == 10_500
    with pytest.raises(aioraft.ConfigError, match="read_timeout"):
        aioraft.Config(read_timeout=-LONG)
    [init] = [
        it for it in ast.walk(ast.parse(inspect.getsource(aioraft.Config))) if getattr(it, "name", "") == "__init__"
    ]
    declared = {it.arg: ast.unparse(it.annotation) for it in init.args.kwonlyargs}
    assert declared == {it.name: it.type.replace("float", "Duration") for it in fields}


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_worker_takes_them(tmp_path):
    seats, jobs, config = Dict[str](), Queue[str](), aioraft.Config(key_lifetime=LONG, propose_timeout=LONG)
    objects = {"seats": seats, "jobs": jobs, "news": Topic[str](max_age=LONG)}

    async def hold(t):
        await t.on(seats).put("A8", "bob", ttl=2 * LONG)

    async def shout(item):
        return item.upper()

    async with aioraft.Node.from_env(objects=objects, data_dir=tmp_path, config=config, forget_after=LONG) as node:
        await node.ready(timeout=LONG)
        async with node.lock("seats", LONG, LONG), node.present("shop", ttl=LONG, timeout=LONG):
            await aioraft.using(seats, key="1").put("A7", "ann", LONG, timeout=LONG)
            await node.transact(hold, key="2", timeout=LONG)
        await jobs.wait_for_room(timeout=LONG)
        job = await jobs.submit("mail", delay=LONG)
        for wait in jobs.get(lease=LONG, timeout=timedelta()), wait_until(seats.get, "B1", timeout=timedelta()):
            with pytest.raises(aioraft.ReadTimeoutError):
                await wait
        await advance(node, LONG, timeout=LONG)
        assert await seats.items(timeout=LONG) == {"A8": "bob"}
        consumer = asyncio.create_task(jobs.consume(shout, lease=LONG, retry_after=LONG, time_limit=LONG))
        assert await jobs.result(job, timeout=LONG) == "MAIL"
    await consumer


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_a_test_cluster_takes_them():
    async with Cluster(3, objects={"seats": Dict[str]()}) as cluster:
        cluster.delay(timedelta(milliseconds=1))
        await cluster.leader(timeout=LONG)
        async with cluster.connect(session_ttl=LONG, timeout=LONG) as client:
            timer = client.every(timedelta(seconds=2), name="report", ttl=LONG)
            first, second = await anext(timer), await anext(timer)
            assert second.scheduled - first.scheduled == pytest.approx(2, abs=0.01)
        await cluster.wait_agreement(timeout=LONG)
