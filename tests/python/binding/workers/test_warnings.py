"""Ordinary use that could lose data, or run a job twice, is warned of."""

import signal

import pytest

import aioraft.sync
from aioraft.objects import Queue
from tests.support.single_nodes import ALONE


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.default_int_handler], ids=["default", "handled"])
def test_a_blocking_worker_that_sigterm_would_cut_short(handler, monkeypatch, caplog):
    with aioraft.sync.Node(**ALONE, objects={"jobs": Queue[int]()}) as node, monkeypatch.context() as patch:
        patch.setattr(signal, "getsignal", lambda _: handler)
        (jobs := node.object(Queue[int], "jobs")).put(1)
        jobs.consume(lambda _: node.close())
    assert ("SIGTERM" in caplog.text) == (handler is signal.SIG_DFL)


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.default_int_handler], ids=["default", "handled"])
@pytest.mark.asyncio
async def test_an_asynchronous_worker_that_sigterm_would_cut_short(handler, monkeypatch, caplog, tmp_path):
    async with aioraft.Node.from_env(data_dir=tmp_path, objects={"jobs": (jobs := Queue[int]())}) as node:
        await jobs.put(1)
        with monkeypatch.context() as patch:
            patch.setattr(signal, "getsignal", lambda _: handler)
            await jobs.consume(lambda _: node.aclose())
    assert ("add_signal_handler" in caplog.text) == (handler is signal.SIG_DFL)
