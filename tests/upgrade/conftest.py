import pytest_asyncio

from tests.support.processes import reserved_addresses
from tests.upgrade.releases import IS_TOO_OLD
from tests.upgrade.scripted import Scripted


def pytest_ignore_collect(collection_path):
    """Run the tests that are meant for the release in `AIORAFT_FORMER`."""
    if collection_path.name.startswith("test_"):
        return (collection_path.name == "test_older_releases.py") != IS_TOO_OLD
    return None


@pytest_asyncio.fixture
async def run(tmp_path):
    with reserved_addresses(4) as members:
        yield (scripted := Scripted(tmp_path, members))
        for process in scripted.running.values():
            if process.returncode is None:
                process.kill()
            await process.communicate()
        for log in sorted(tmp_path.glob("*.log")):
            print(f"--- {log.name}\n{log.read_text()}")  # noqa: T201
