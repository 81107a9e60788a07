"""Runs SQL on a `Database` that has no node."""

from aioraft._binding._wire._entries import RELEASE_LEVEL
from aioraft.sqlite import Statement
from aioraft.sqlite._database._errors import sql_error_in
from aioraft.sqlite._database._format import decode_answer
from aioraft.sqlite._database._requests import RequestBuilder, Script
from tests.support.databases import entries_of


def write(machine, sql, *all_parameters, level=RELEASE_LEVEL):
    """Apply a script, a list as a batch, or one statement with parameters. Return the last statement's result."""
    if isinstance(sql, list):
        return _apply(machine, RequestBuilder(is_write=True).add_all(map(Statement, sql)), level)
    if all_parameters:
        return _apply(machine, RequestBuilder(is_write=True).add(sql, all_parameters), level)
    return _apply(machine, Script.parse(sql).as_write(), level)


def _apply(machine, request, level):
    [outcome] = machine.apply_batch(entries_of([request.encode()], _level=level))
    if isinstance(outcome, Exception):
        raise sql_error_in(outcome).for_caller()
    return decode_answer(outcome)[-1]


def question(sql, parameters=()):
    return RequestBuilder(is_write=False).add(sql, [parameters]).encode()


def read(machine, sql, parameters=()):
    return decode_answer(machine.query(question(sql, parameters)))[0].rows


def read_pooled(machine, sql):
    """Read as a query thread does."""
    pinned = machine._aioraft_database().pin()
    return decode_answer(pinned.run(question(sql)))[0].rows


def copy_state(source, target):
    chunks = source.snapshot()()
    target.restore(chunks)()
