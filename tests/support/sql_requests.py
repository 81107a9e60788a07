"""Runs SQL on a `Database` that has no node."""

from aioraft.sqlite._database._errors import sql_error_in
from aioraft.sqlite._database._format import decode_answer
from aioraft.sqlite._database._requests import RequestBuilder, Script
from tests.support.databases import entries_of


def write(machine, sql, *all_parameters):
    """Apply a script, or one statement with parameters. Return the last statement's result."""
    if all_parameters:
        return _apply(machine, RequestBuilder(is_write=True).add(sql, all_parameters))
    return _apply(machine, Script.parse(sql).as_write())


def _apply(machine, request):
    [outcome] = machine.apply_batch(entries_of([request.encode()]))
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
