"""In a simulated deployment, the builds must restore each other's snapshots until the upgrade."""

import json
import random
import sys
import threading
import types

import pytest

from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import SimulationError, World
from tests.support.documents import files
from tests.support.versioned_builds import MODES, New, Newest, Old, build

pytestmark = pytest.mark.slow


def deploy(*factories, **options):
    """Return why the check was skipped, if it was. With one node, no real snapshot reaches an older build."""
    first, *later = (build(factory, version, **options) for version, factory in enumerate(factories, 1))
    report = World(1, processes=1, main=first).run(seconds=20, faults=[], deploy=later)
    return "\n".join(event for event in report.story if "not checked" in event)


def fails(words):
    return pytest.raises(SimulationError, match=rf"(?s){words}.*Until upgrade\(\)")


class Premature(New):
    def snapshot(self):
        return json.dumps({"stock": self.items}).encode()


@pytest.mark.parametrize("mode", MODES)
def test_an_old_restore_that_raises_is_found(mode):
    with fails("Old .version 1. cannot restore a snapshot of Premature.*KeyError"):
        deploy(lambda: Old("nut"), lambda: Premature("nut"), mode=mode)


def test_a_node_that_stops_at_the_snapshot_gets_the_advice_too():
    old = build(Old)
    with fails("no process fails.*A possible cause"):
        World(1, main=old).run(seconds=20, faults=[], deploy=[build(Premature), old])


def test_a_format_that_only_apply_selects_is_found():
    class Eager(New):
        def apply(self, entry):
            self.key = "stock"

    with fails("cannot restore"):
        World(1, processes=1, main=build(Old)).run(seconds=20, faults=[], deploy=[build(Eager)])


class Lenient(Old):
    def restore(self, data):
        self.items = json.loads(data).get("items", {})


class LenientWithDigest(Lenient):
    def state_digest(self):
        return sum(self.items.values())


@pytest.mark.parametrize("old", [Lenient, LenientWithDigest])
def test_an_old_restore_that_comes_up_empty_is_found(old):
    with fails("changes"):
        deploy(old, Premature)


def test_a_premature_digest_is_found():
    class OtherDigest(New):
        def state_digest(self):
            return -1

    with fails("state_digest.. changes"):
        deploy(LenientWithDigest, OtherDigest)


def streamed(base, in_thread):
    class Streamed(base):
        def __init__(self):
            super().__init__()
            self.lock = threading.Lock()

        def snapshot(self):
            chunks = iter([b"header", super().snapshot()])
            return (lambda: chunks) if in_thread else chunks

        def restore(self, data):
            assert next(data) == b"header"
            return lambda: base.restore(self, next(data))

    return Streamed


@pytest.mark.parametrize("in_thread", [False, True])
def test_streamed_snapshots_are_checked(in_thread):
    assert not deploy(streamed(Old, in_thread), streamed(New, in_thread))
    with fails("KeyError"):
        deploy(streamed(Old, in_thread), streamed(Premature, in_thread))


def test_three_builds_are_checked():
    class PrematureNewest(Newest):
        def snapshot(self):
            return super().snapshot() if self.key == "items" else b'{"stock": {}}'

    assert not deploy(Old, New, Newest)
    with fails("at version 2"):
        deploy(Old, New, PrematureNewest)


def test_builds_of_one_version_may_differ_in_their_digests():
    class Edited(Old):
        def state_digest(self):
            return -1

    World(1, processes=1, main=build(LenientWithDigest)).run(seconds=10, faults=[], deploy=[build(Edited)])


def test_equal_states_may_have_different_snapshots():
    class Padded(Old):
        def snapshot(self):
            return super().snapshot() + b" " * random.randrange(99)

    assert not deploy(Padded, New)


def test_the_guides_deployment_passes(monkeypatch):
    for page, name in ("state-machine", "stock"), ("growing", "reserving"):
        monkeypatch.setitem(sys.modules, name, module := types.ModuleType(name))
        exec(files(f"docs/guide/{page}.md")[f"{name}.py"], vars(module))
    assert not deploy(module.Stock, module.ReservingStock, command=b'["bolt", 1]')


def test_sqlite_is_checked_in_a_temporary_folder():
    folders = set()

    class Sales(SQLiteStateMachine):
        schema = {1: "CREATE TABLE sale (number)"}  # noqa: RUF012

        def open_folder(self, folder):
            folders.add(folder)
            super().open_folder(folder)

        def apply(self, entry):
            self.db.execute("INSERT INTO sale (number) VALUES (?)", [entry.index])

    class PaidSales(Sales):
        schema = {**Sales.schema, 2: "ALTER TABLE sale ADD paid"}  # noqa: RUF012

    assert not deploy(Sales, PaidSales)
    assert len(folders) > 1
    assert not any(folder.exists() for folder in folders)


class Notifying(Old):
    def __init__(self, notify):
        super().__init__()
        self.notify = notify

    def restore(self, data):
        self.notify(data)
        super().restore(data)


def test_the_arguments_of_a_constructor_stay_unchanged():
    restored = []
    assert not deploy(lambda: Notifying(restored.append), New)
    assert not restored


def test_no_file_is_written(tmp_path):
    assert "uses files" in deploy(lambda: Notifying((tmp_path / "mirror").write_bytes), New)
    assert not (tmp_path / "mirror").exists()


def test_a_durable_state_is_not_overwritten():
    class Durable(Old):
        def durable_applied(self):
            return None

    assert "is durable" in deploy(Durable, New)


def test_a_state_machine_without_a_working_clone_is_skipped():
    assert "cannot be cloned" in deploy(lambda: Notifying(memoryview(b"")), New)
    assert "its own snapshot" in deploy(lambda: Notifying(None), New)
    World(1, processes=1, main=build(lambda: Notifying(None))).run(seconds=20, faults=[], deploy=[build(New)])


def test_a_loss_is_found_in_a_state_machine_with_a_folder():
    def with_folder(base):
        class WithFolder(base, folder=True):
            def upgrade(self, version, entry):
                pass

            def durable_applied(self):
                return None

        return WithFolder

    with fails("changes"):
        deploy(with_folder(Lenient), with_folder(Premature))


APPLICATION = """
import dataclasses, pickle
from aiohttp import web
import aioraft

@dataclasses.dataclass
class State:
    hits: int = 0

class Hits(aioraft.StateMachine, version={version}):
    def __init__(self): self.state = State()
    def apply(self, entry): self.state.hits += 1
    def snapshot(self): return pickle.dumps({snapshot})
    def restore(self, data): self.state = pickle.loads(data)

node = aioraft.Node.from_env(state_machine=Hits)

async def running(_):
    async with node:
        yield

async def hit(_):
    return web.json_response(await node.propose(b""))

app = web.Application()
app.cleanup_ctx.append(running)
app.router.add_get("/", hit)
"""


def test_each_build_of_a_web_application_restores_with_its_own_modules(tmp_path):
    def release(name, version, snapshot="self.state"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "hits.py").write_text(APPLICATION.format(version=version, snapshot=snapshot))
        return f"{tmp_path / name}/hits:app"

    async def visitor(client):
        await client.get("/")

    world = World(1, processes=1, app=release("old", 1))
    world.run(seconds=12, faults=[], visitor=visitor, deploy=[release("new", 2)])
    with fails("changes"):
        world.run(seconds=12, faults=[], visitor=visitor, deploy=[release("premature", 2, "[self.state]")])
