"""One contract, through every way.

`contract_models` says what each call of an object does, and `test_sequences.py` holds each of the `ways.py` to that.
The other tests have the calls that wait, and those of a node. `lacking.py` reads the table of the exceptions.
"""

import asyncio
import pathlib
import subprocess
import sys

import pytest
import pytest_asyncio


@pytest.fixture(scope="session")
def first_worker():
    command = [sys.executable, str(pathlib.Path(__file__).with_name("first_worker.py"))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield process
        process.kill()


@pytest_asyncio.fixture
async def way(request, no_timed_checkpoints):
    kind, names, settings = request.param
    # Where Python has eager tasks, all calls must work with them. Python 3.11 covers the ordinary ones.
    asyncio.get_running_loop().set_task_factory(getattr(asyncio, "eager_task_factory", None))
    way = kind(request, names, **settings)
    try:
        await way.start()
        yield way
    finally:
        await way.stop()
