"""A deployment fails if its build never becomes ready, even if it is rolled back."""

import asyncio
import contextlib

import pytest
from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.sqlite import Database, MigrationError, connect
from aioraft.testing import SimulationError, World

FIRST = {"1": "CREATE TABLE note (text)"}
SOUND = FIRST | {"2": "ALTER TABLE note ADD COLUMN x"}
BROKEN = FIRST | {"2": "ALTER TABLE misspelled ADD COLUMN x"}
INSERT = "INSERT INTO note (text) VALUES ('a')"


@pytest.fixture(autouse=True)
def short_limit(monkeypatch):
    monkeypatch.setattr("aioraft.testing._world._faults.LIMIT_S", 4)


async def idles(node, migrations):
    connect(node, migrations=migrations)


async def connects_late(node, migrations):
    await asyncio.sleep(5 if "2" in migrations else 0)
    connect(node, migrations=migrations)


async def migrates(node, migrations):
    await connect(node, migrations=migrations).migrate()


async def ignores_errors(node, migrations):
    with contextlib.suppress(aioraft.RaftError):
        await connect(node, migrations=migrations).execute(INSERT)


def program(migrations, startup=idles):
    async def main():
        async with aioraft.Node.from_env(state_machine=Database) as node:
            await startup(node, migrations)
            await asyncio.Event().wait()

    return main


def service(migrations, startup=idles):
    def application():
        node = aioraft.Node.from_env(state_machine=Database)
        db = connect(node, migrations=migrations)

        async def add(request):
            await db.execute(INSERT)
            return web.Response()

        app = web.Application()
        app.router.add_post("/", add)
        aioraft.aiohttp.setup(app, node)
        app.on_startup.append(lambda _: startup(node, migrations))
        return app

    return application


def deploy(first, *later, seed=1, seconds=0.1, faults=(), processes=1, **options):
    if first.__name__ == "main":
        world = World(seed, main=first, processes=processes, **options)
        return world.run(seconds=seconds, faults=faults, deploy=later)
    world = World(seed, app=first, processes=processes, **options)
    return world.run(seconds=seconds, faults=faults, deploy=later, visitor=lambda client: client.post("/"))


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    ("build", "startup"),
    [(program, idles), (program, connects_late), (program, ignores_errors), (service, idles)],
)
def test_a_rollback_does_not_hide_a_broken_migration(build, startup):
    old = build(FIRST, startup)
    with pytest.raises(SimulationError, match=r"ready: .*misspelled") as caught:
        deploy(old, build(BROKEN, startup), old)
    assert isinstance(caught.value.__cause__, MigrationError)


@pytest.mark.slow
def test_a_migration_that_crashes_the_build_fails_after_a_few_restarts(monkeypatch):
    monkeypatch.undo()
    starts = []

    async def startup(node, migrations):
        starts.append(None)
        await migrates(node, migrations)

    old = program(FIRST)
    with pytest.raises(SimulationError, match=r"ready: .*misspelled"):
        deploy(old, program(BROKEN, startup), old)
    assert len(starts) < 10


@pytest.mark.slow
def test_an_edited_migration_fails_in_the_last_build_without_any_call():
    with pytest.raises(SimulationError, match="MigrationError"):
        deploy(program(FIRST), program({"1": "CREATE TABLE note (edited)"}), workers=2)


@pytest.mark.slow
def test_a_partial_deployment_continues_until_a_node_has_the_build():
    """With this seed, the part before the rollback has only spares that are switched off."""
    old = program(FIRST)
    with pytest.raises(SimulationError, match="misspelled"):
        deploy(old, program(BROKEN), old, spares=9, seed=5)


async def hangs(node, migrations):
    await asyncio.Event().wait()


async def times_out(node, migrations):
    raise aioraft.ReadTimeoutError("times_out")


@pytest.mark.slow
@pytest.mark.parametrize(("startup", "cause"), [(hangs, "ready: .*startup"), (times_out, "ready: ReadTimeoutError")])
def test_a_rollback_does_not_hide_a_build_that_cannot_start(startup, cause):
    old = service(FIRST)
    with pytest.raises(SimulationError, match=cause):
        deploy(old, service(FIRST, startup), old)


async def repairs_the_schema(node, migrations):
    with pytest.raises(MigrationError):
        await migrates(node, BROKEN)
    await connect(node).execute("CREATE TABLE misspelled (a)")


async def has_an_unused_client(node, migrations):
    connect(aioraft.connect([member.address for member in node.members().values()]), migrations=migrations)


@pytest.mark.slow
@pytest.mark.parametrize("startup", [idles, repairs_the_schema, has_an_unused_client])
def test_a_sound_build_passes(startup):
    old = program(FIRST)
    deploy(old, program(SOUND, startup), old)


@pytest.mark.slow
@pytest.mark.parametrize("initial", [BROKEN, None], ids=["broken", "none"])
def test_the_initial_build_needs_no_working_migrations(initial):
    deploy(program(initial), program(SOUND))


async def crashes():
    raise aioraft.ReadTimeoutError("crashes")


async def never_starts():
    await asyncio.Event().wait()


@pytest.mark.slow
@pytest.mark.parametrize("initial", [crashes, never_starts])
def test_the_initial_build_need_not_start(initial):
    World(1, main=initial).run(seconds=0.1, faults=(), deploy=[program(SOUND)])


@pytest.mark.slow
def test_no_deployment_begins_before_the_initial_build_has_formed_the_cluster():
    started = []

    def build(name, delay):
        async def main():
            await asyncio.sleep(delay)
            async with aioraft.Node.from_env(state_machine=Database):
                started.append(name)
                await asyncio.Event().wait()

        return main

    deploy(build("old", delay=3), build("new", delay=0))
    assert started == ["old", "new"]
