"""A bug in the application's replicated code shows its line to the caller, in every way."""

import logging
import traceback

import pytest

import aioraft
from tests.python.contract.declared import Jammed
from tests.python.contract.every_way import every_way
from tests.python.contract.ways import OtherWorker


async def shown(call):
    """Return the exception of a call, as Python would print it."""
    with pytest.raises((aioraft.RaftError, KeyError, Jammed)) as raised:
        await call
    return "".join(traceback.format_exception(raised.value))


def logged(caplog):
    return [it for it in caplog.records if it.name == "aioraft.apply" and it.levelno >= logging.ERROR]


@every_way("hits", needs="Node.propose")
async def test_a_bug_of_a_state_machine_shows_its_line(way, caplog):
    home = way.home
    for function, call in [
        ("apply", lambda: home.propose(b"no number")),
        ("apply", lambda: home.propose(b"no number", key="once")),
        ("apply", lambda: home.propose_many([b"no number"])),
        ("query", lambda: home.propose(b"jam")),
        ("query", lambda: home.query(b"jam")),
        ("query", lambda: home.query(b"no question")),
        ("query", lambda: anext(home.watch(b"no question"))),
    ]:
        lines = [line for line in (await shown(call())).splitlines() if 'declared.py", line ' in line]
        assert lines[-1].endswith(f", in {function}")
    if {"from_env", "client", "remote group"} & set(way.labels) and type(way) is not OtherWorker:
        assert [it.exc_info[0] for it in logged(caplog)] == [ValueError, Jammed, Jammed, KeyError]
        assert all("declared.py" in logging.Formatter().format(it) for it in logged(caplog))


@every_way("stock", "steps", needs="Node.propose")
async def test_declared_exceptions_and_those_of_ready_made_objects_are_not_logged(way, caplog):
    for call in way.home.propose(b"too much"), way.objects["steps"].set(5, "beyond the end"):
        with pytest.raises(aioraft.ApplyError) as raised:
            await call
        assert raised.value.__cause__.__cause__ is None
    await (await way.other()).read_barrier()
    assert not logged(caplog)
