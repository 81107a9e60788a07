import pytest_asyncio

from processes import reserved_addresses
from scripted import Scripted


@pytest_asyncio.fixture
async def run(tmp_path):
    with reserved_addresses(4) as members:
        yield (scripted := Scripted(tmp_path, members))
        for process in scripted.running.values():
            if process.returncode is None:
                process.kill()
            await process.communicate()
