"""Rule W4: a worker uses another member only with a record that a peer has admitted its node."""

import asyncio
import contextlib
import dataclasses
import os
import shutil

import pytest
import pytest_asyncio

import aioraft
from aioraft._binding._cluster import _copied_directory_guard
from aioraft._binding._cluster._endpoint_file import EndpointFile
from aioraft._binding._cluster._workers._admission_record import AdmissionRecord
from aioraft._binding._runtime import runtime
from aioraft.objects import Dict
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

CONFIG = aioraft.Config(election_timeout=0.3, heartbeat_interval=0.05, close_timeout=1)
ATTEMPT_S = 3
"""A worker that may use another member does so after a second or two."""


@dataclasses.dataclass
class Live:
    """Members 1 and 2 run, and hold one order. Member 3 has been admitted, and is closed."""

    folder: object
    members: dict
    spare: str
    first: aioraft.Worker = None

    def settings(self, number, **changed):
        return {"id": number, "members": self.members, "data_dir": self.folder / str(number)} | changed

    def worker(self, number, **changed):
        settings = self.settings(number, **changed)
        return aioraft.Node.from_env(objects={"orders": Dict[int]()}, config=CONFIG, **settings)

    def has_record(self, number):
        return (self.folder / str(number) / "processes" / "admitted").exists()

    async def survives(self, script):
        with contextlib.suppress(aioraft.RaftError):
            async with script:
                await script.objects["orders"].clear(timeout=ATTEMPT_S)
        return await self.first.objects["orders"].size(timeout=DEADLINE_S) == 1


@pytest_asyncio.fixture
async def live(tmp_path):
    with reserved_addresses(4) as at:
        live = Live(tmp_path, {it: at[it] for it in (1, 2, 3)}, at[4])
        workers = [live.worker(it) for it in live.members]
        live.first = workers[0]
        try:
            await asyncio.gather(*(it.start() for it in workers))
            await live.first.objects["orders"].put("one", 1, timeout=DEADLINE_S)
            await until(lambda: live.has_record(3), "member 3 is admitted")
            await until(
                lambda: getattr(EndpointFile.read(tmp_path / "3"), "lineage", 0), "its workers know the cluster"
            )
            await workers[2].aclose()
            yield live
        finally:
            await asyncio.gather(*(it.aclose() for it in workers))


@pytest.fixture
def load_for_ever(monkeypatch):
    """Call it to let no later node get as far as a refusal."""

    def begin():
        monkeypatch.setattr(aioraft.Node, "start", lambda _: asyncio.Event().wait())
        monkeypatch.setattr("aioraft._binding._cluster._workers._worker._START_S", 0.1)

    return begin


@pytest.mark.slow
@pytest.mark.asyncio
async def test_the_worker_of_an_admitted_member_is_served_while_its_node_loads(live, load_for_ever):
    load_for_ever()
    async with live.worker(3) as script:
        assert await script.objects["orders"].size(timeout=DEADLINE_S) == 1


@pytest.mark.slow
@pytest.mark.parametrize("node", ["loads", "is refused"])
@pytest.mark.asyncio
async def test_a_script_on_a_copied_folder_leaves_the_live_cluster_alone(live, node, load_for_ever):
    shutil.copytree(live.folder / "3", live.folder / "copy")
    async with live.worker(3) as original:
        await original.ready(timeout=DEADLINE_S)
        if node == "loads":
            load_for_ever()
        assert await live.survives(live.worker(3, data_dir=live.folder / "copy", members={3: live.spare}))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_worker_on_the_copy_of_a_running_member_is_told_so(live):
    shutil.copytree(live.folder / "3", live.folder / "copy")
    async with live.worker(3) as original:
        await original.ready(timeout=DEADLINE_S)
        with pytest.raises(aioraft.ConfigError, match="a node that is still running"):
            await live.worker(3, data_dir=live.folder / "copy", members={3: live.spare}).start()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_worker_on_the_copy_of_a_stopped_member_is_refused(live):
    shutil.copytree(live.folder / "3", live.folder / "copy")
    with pytest.raises(aioraft.ConfigError, match="still in place"):
        await live.worker(3, data_dir=live.folder / "copy").start()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_script_on_a_cloned_machine_leaves_the_live_cluster_alone(live, load_for_ever, monkeypatch, caplog):
    monkeypatch.setattr(_copied_directory_guard, "hardware_addresses", lambda: frozenset({"02:00:00:00:00:99"}))
    load_for_ever()
    assert await live.survives(live.worker(3))
    assert "instead of failing over" in caplog.text


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_script_without_variables_does_not_follow_a_copied_notice_to_the_live_node(live, load_for_ever):
    shutil.copytree(live.folder / "1", live.folder / "copy", ignore=shutil.ignore_patterns("workers.*"))
    load_for_ever()
    assert await live.survives(aioraft.Node.from_env(objects={"orders": Dict[int]()}, data_dir=live.folder / "copy"))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_member_that_was_removed_while_it_was_down_loses_its_record(live):
    await live.first.remove(3, timeout=DEADLINE_S)
    assert await live.survives(live.worker(3))
    assert not live.has_record(3)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_removed_member_whose_node_never_hears_of_that_is_not_served(live, load_for_ever):
    await live.first.remove(3, timeout=DEADLINE_S)
    load_for_ever()
    assert await live.survives(live.worker(3))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_peer_with_a_wiped_disk_takes_no_record_from_the_others(live, caplog):
    shutil.rmtree(live.folder / "3")
    async with live.worker(3):
        assert "refuse" in caplog.text  # the start has waited for five seconds
        assert [live.has_record(it) for it in (1, 2, 3)] == [True, True, False]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_refusal_deletes_the_record_of_a_directory_that_was_rolled_back_in_place(live):
    shutil.copytree(live.folder / "3", live.folder / "old")
    for _ in range(2):
        async with live.worker(3) as original:
            await original.ready(timeout=DEADLINE_S)
    for path in (live.folder / "3").iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    shutil.copytree(live.folder / "old", live.folder / "3", dirs_exist_ok=True)
    async with live.worker(3):
        await until(lambda: not live.has_record(3), "the record is deleted")


@pytest.fixture
def recorded(tmp_path, monkeypatch):
    monkeypatch.setattr(_copied_directory_guard, "hardware_addresses", lambda: frozenset("ab"))
    (tmp_path / "data" / "processes").mkdir(parents=True)
    settings = {"id": 1, "members": {1: "one:1", 2: "two:1"}, "data_dir": str(tmp_path / "data")}
    AdmissionRecord(settings).record()
    return settings


@pytest.mark.parametrize("changed", [{"id": 2}, {"members": {1: "other:1"}}, {"listen": "a:1"}, {"advertise": "a:1"}])
def test_a_record_is_void_for_another_member_or_address(recorded, changed):
    assert not AdmissionRecord(recorded | changed).is_valid()


def test_a_record_outlasts_other_peers_and_one_new_network_card(recorded, monkeypatch):
    monkeypatch.setattr(_copied_directory_guard, "hardware_addresses", lambda: frozenset("bc"))
    assert AdmissionRecord(recorded | {"members": {1: "one:1", 3: "three:1"}}).is_valid()


def test_a_record_is_void_on_another_host(recorded, monkeypatch):
    monkeypatch.setattr(runtime, "host", lambda: "another")
    assert not AdmissionRecord(recorded).is_valid()


def test_a_record_is_void_in_a_copy_at_the_path_of_the_original(recorded, tmp_path):
    os.rename(recorded["data_dir"], tmp_path / "original")
    shutil.copytree(tmp_path / "original", recorded["data_dir"])
    assert not AdmissionRecord(recorded).is_valid()


@pytest.mark.parametrize("content", [b"", b"\xff\xfe", b"[]", b'{"place": 1, "hardware": [[]]}'])
def test_a_damaged_record_is_void(recorded, tmp_path, content):
    (tmp_path / "data" / "processes" / "admitted").write_bytes(content)
    assert not AdmissionRecord(recorded).is_valid()
