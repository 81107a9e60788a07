"""`Node.from_env`: defaults, libraries, the methods of a node, failures, and processes that must not run the node."""

import asyncio
import json
import os
import pathlib
import signal
import subprocess
import sys

import pydantic
import pytest
from aiohttp import test_utils

import aioraft
import aioraft.aiohttp
import aioraft.sync
from aioraft._binding._cluster._workers import _node_supervisor, _worker
from aioraft._binding._runtime import runtime
from aioraft._binding._wire._host_info_queries import Operate
from aioraft._cli import main
from aioraft.objects import Counter, Dict, Topic
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until

from_env = aioraft.Node.from_env


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(_worker, "_START_S", DEADLINE_S)  # a start returns only when it is connected
    monkeypatch.setattr(
        "aioraft._binding._system.server_detection.listens", lambda: False
    )  # no socket of pytest's moves the node


class Tally(aioraft.Replicated):
    total: int = 0

    @aioraft.command
    def add(self) -> int:
        self.total += 1
        return self.total


@pytest.mark.slow
def test_threads_subscribe_to_models_also_after_a_restart():
    event, seen = pydantic.create_model("Event", n=(int, ...)), ""
    for number in range(2):
        with aioraft.sync.Node.from_env(objects={"events": Topic[event]()}) as node:
            events = node.object(Topic[event], "events")
            node.transact(lambda t, topic, n: t.on(topic).publish(event(n=n), "a"), events, number)
            value, _, seen, _ = next(events.subscribe("a", after=seen))
            assert value == event(n=number)


@pytest.mark.asyncio
async def test_variables_override_defaults_and_a_new_store_is_announced(tmp_path, monkeypatch, caplog):
    worker = from_env(data_dir="mine", config=aioraft.Config(read_timeout=17, propose_timeout=18))
    for _ in range(2):
        async with worker:
            assert caplog.text.count(f"empty store in {tmp_path / 'mine'}") == 1
    monkeypatch.setenv("AIORAFT_SERVE_NODE_DATA_DIR", f'"{tmp_path}/volume"')
    monkeypatch.setenv("AIORAFT_SERVE_CONFIG_READ_TIMEOUT", "'19'")
    async with worker:
        assert (worker.config.read_timeout, worker.config.propose_timeout) == (19, 18)
    assert sorted(os.listdir()) == ["mine", "volume"]
    assert caplog.text.count("empty store") == 1
    with pytest.raises(TypeError, match="datadir"):
        from_env(datadir="mine")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_library_brings_its_own_objects():
    orders, hits = Tally(), Tally()
    application = from_env(objects={"orders": orders}, data_dir="data")
    async with application, application.lock("one", ttl=DEADLINE_S) as grant:
        assert await orders.add() == 1
        async with from_env(objects={"hits": hits}) as library:
            assert (await hits.add(), await orders.add()) == (1, 2)
            with pytest.raises(aioraft.ConfigError, match="rename"):
                await from_env(objects={"hits": Dict[int]()}).start()
        assert await orders.add(holding=grant) == 3
    async with application, library:
        assert (await hits.add(), await orders.add()) == (2, 4)
    assert os.listdir() == ["data"]


@pytest.mark.slow
def test_blocking_workers_share_the_node_in_any_order():
    for total, order in enumerate(("ab", "ba"), 1):
        workers = {it: aioraft.sync.Worker(objects={it: Tally()}) for it in "ab"}
        with workers[order[0]], workers[order[1]] as last:
            assert [workers[it].object(Tally, it).add() for it in order] == [total, total]
            assert last.snapshot() > 0
            assert last.update_member(1, metadata={"order": order}).members[1].metadata == {"order": order}


@pytest.mark.slow
@pytest.mark.asyncio
async def test_any_worker_operates_the_node():
    with reserved_addresses(2) as at:
        host, worker = from_env(listen=at[1]), from_env()
        other = aioraft.Node(id=2, members=at, data_dir="other")
        rooms, _ = worker.groups("rooms", Counter), other.groups("rooms", Counter)
        async with host, worker, other:
            assert (worker._node, worker.address, list(worker.members())) == (None, at[1], [1])
            assert (await anext(worker.leadership())).leader == 1
            assert await worker.snapshot() > 0
            with pytest.raises(aioraft.MembershipError) as refused:
                await worker.promote(7)
            assert refused.value.outcome is aioraft.Outcome.NOT_COMMITTED
            await worker.add_learner(2, at[2])
            assert (await worker.promote(2)).members[2].votes
            with pytest.raises(aioraft.MembershipError, match="neither"):
                await worker.replace(8, 9, "127.0.0.1:1")
            await rooms.open("lobby")
            assert [it.name for it in await worker.list_groups("rooms")] == ["lobby"]
            with pytest.raises(aioraft.TransferError):
                await worker.transfer_leader(7)


@pytest.mark.asyncio
async def test_other_clients_cannot_operate_the_node():
    async with from_env() as worker, aioraft.connect(worker.address) as client:
        call = ["a guess", 1, "change_members", 10, [["update", 1, "", {"by": "a client"}]], False]
        await client._session.ask(Operate(json.dumps(call)), None, DEADLINE_S, stale=True)
        assert (await worker.add_learner(2, "127.0.0.1:1")).members[1].metadata == {}


@pytest.mark.slow
@pytest.mark.parametrize("data_dir", [None, "data", *["far/away/data"] * (sys.platform == "linux")])
def test_commands_find_the_node_of_their_folder(data_dir, capsys):
    named = {} if data_dir is None else {"data_dir": data_dir}
    with aioraft.sync.Node.from_env(objects={"keys": Dict[int]()}, cluster="shop", **named) as worker:
        worker.object(Dict[int], "keys").put("bolt", 5)
        assert main(["status"]) == main(["export"]) == 0
        assert "bolt" in capsys.readouterr().out
        with aioraft.sync.Node.from_env(data_dir="second"), pytest.raises(SystemExit):
            main(["status"])
    with pytest.raises(SystemExit):
        main(["status"])


@pytest.mark.asyncio
async def test_a_failed_node_comes_back_and_healthz_says_so():
    class Fragile(Kept):
        def apply(self, entry):
            if os.path.exists("broken"):
                raise OSError("no database")
            return "applied"

    worker = from_env(state_machine=Fragile)
    async with (
        worker,
        test_utils.TestClient(test_utils.TestServer(aioraft.aiohttp.admin(worker, open_to="anywhere"))) as http,
    ):
        os.mkdir("broken")
        call = asyncio.ensure_future(worker.propose(b"1", timeout=None))
        with pytest.raises(aioraft.FatalError):
            await worker.wait_stopped()
        async with asyncio.timeout(DEADLINE_S):
            while (answer := await http.get("/healthz")).status != 503:  # it is in one of its attempts
                pass
        text = await answer.text()
        assert "OSError" in text
        assert "no database" not in text  # a probe needs no authentication
        os.rmdir("broken")
        await asyncio.gather(call, return_exceptions=True)
        assert await worker.propose(b"2", timeout=DEADLINE_S) == "applied"
        await until(lambda: worker._node is not None, "the start")
        assert (await http.get("/healthz")).status == 200


@pytest.mark.asyncio
async def test_a_process_whose_disk_has_failed_ends(monkeypatch):
    async def fail(_):
        await until(failed.is_set, "the failure")
        raise aioraft.FatalError("the disk is full", needs_new_process=True)

    failed, statuses = asyncio.Event(), []
    monkeypatch.setattr(aioraft.Node, "wait_stopped", fail)
    monkeypatch.setattr(_node_supervisor, "_EXIT_S", 0)
    monkeypatch.setattr(type(runtime), "exit", statuses.append)
    async with from_env(config=aioraft.Config(close_timeout=0)):
        failed.set()
        await until(lambda: 1 in statuses, "the exit")


async def check_only_a_guest(host, guest, reason, monkeypatch):
    async with guest:
        await guest.read_barrier()
        assert guest._supervisor is None
    await host.aclose()
    monkeypatch.setattr(_worker, "_START_S", 0)
    with pytest.raises(aioraft.ConfigError, match=reason):
        await guest.start()


@pytest.mark.asyncio
async def test_a_script_without_the_members_settings_only_connects(monkeypatch):
    with reserved_addresses(2) as at:
        async with from_env(id=1, members={1: at[1]}, data_dir="data", cluster="shop") as host:
            await host.add_learner(2, at[2])
            await check_only_a_guest(host, from_env(data_dir="data"), "SEEDS", monkeypatch)


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
@pytest.mark.asyncio
async def test_root_only_connects_to_the_node_of_another_user(monkeypatch):
    async with from_env(data_dir="data") as host:
        os.chown("data/LOCK", 65534, 65534)
        await check_only_a_guest(host, from_env(data_dir="data"), "65534", monkeypatch)


MEMBER = """
import os, signal, socket, sys, aioraft.sync
from aioraft._binding._runtime import runtime
node = aioraft.sync.Node.from_env(id=1, members={1: "127.0.0.1:0"}, data_dir="data")
node.ready(timeout=None)
assert not runtime.serves()
with socket.create_server(("127.0.0.1", 0)) as listener:
    socket.setdefaulttimeout(5 if sys.platform == "linux" else None)
    assert runtime.serves() and os.get_blocking(listener.fileno())
"""


@pytest.mark.slow
@pytest.mark.parametrize("handler", ["", "signal.signal(signal.SIGTERM, signal.SIG_DFL)"], ids=["ours", "as uvicorn"])
def test_sigterm_closes_the_node(handler):
    program = f"{MEMBER}{handler}\nsignal.raise_signal(signal.SIGTERM)"
    assert subprocess.run([sys.executable, "-c", program], timeout=DEADLINE_S).returncode == -signal.SIGTERM
    assert sorted(it.name for it in pathlib.Path("data/processes").iterdir()) == ["node.json", "settings"]


HOLDER = """
import signal, aioraft.sync
config = aioraft.Config(release_locks_on_exit=False, close_timeout=0.5)
node = aioraft.sync.Node.from_env(id=1, members={1: "127.0.0.1:0"}, data_dir="data", config=config)
node.ready(timeout=None)
with node.lock("export", ttl=600):
    signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.slow
def test_sigterm_frees_no_lock_whose_work_may_go_on():
    with aioraft.sync.Node.from_env(data_dir="data") as host:
        assert subprocess.run([sys.executable, "-c", HOLDER], timeout=DEADLINE_S).returncode == -signal.SIGTERM
        host.read_barrier()
        assert [it.name for it in host.locks()] == ["export"]


PARENT = """
import multiprocessing, os, signal, sys
early = False
os.register_at_fork(after_in_child=lambda: early and os.kill(os.getpid(), signal.SIGTERM))
import aioraft.sync
aioraft.sync._names.start_soon = lambda *_: None
node = aioraft.sync.Node.from_env(id=1, members={1: "127.0.0.1:0"}, data_dir="data")
node.start()

def has_handler(uses_node=False, daemon=False):
    def run():
        if uses_node:
            node.start()
        sys.exit(int(aioraft._core.is_sigterm_deferred()) * 7)
    child = multiprocessing.get_context("fork").Process(target=run, daemon=daemon)
    child.start()
    child.join()
    return {0: False, 7: True}.get(child.exitcode, child.exitcode)

assert has_handler() is has_handler(uses_node=True, daemon=True) is False
assert has_handler(uses_node=True) is True
early = True
assert has_handler() == -signal.SIGTERM
assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [])
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
def test_sigterm_ends_a_forked_child_at_once():
    subprocess.run([sys.executable, "-c", PARENT], timeout=DEADLINE_S, check=True)
