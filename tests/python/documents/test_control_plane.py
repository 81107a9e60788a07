"""examples/control_plane.py: on a test cluster, in a simulation, and as three processes."""

import asyncio
import collections
import contextlib
import itertools
import json
import os
import runpy
import signal
import sys
import uuid

import aiohttp
import pytest
from aiohttp.test_utils import TestClient, TestServer

import aioraft
from aioraft.sqlite import Database, connect
from tests import ROOT
from tests.support.processes import DEADLINE_S, FAULT, reserved_addresses
from tests.support.thorough import rounds

EXAMPLE = ROOT / "examples/control_plane.py"


async def events_in(response):
    async for line in response.content:
        if line.startswith(b"data: "):
            yield json.loads(line.removeprefix(b"data: "))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_sessions_are_placed_and_time_out_and_their_events_resume(raft_cluster):
    example = runpy.run_path(str(EXAMPLE))
    example["TIMEOUTS"]["idle_s"] = 39

    async def submit(key, gpus):
        return await (await http.post(f"/sessions?gpus={gpus}", headers={"Idempotency-Key": key})).json()

    async def expect(*changes):
        assert [f"{(event := await anext(events))['subject']} {event['state']}" for _ in changes] == list(changes)

    async with (
        asyncio.timeout(DEADLINE_S),
        raft_cluster(3, Database) as cluster,
        TestClient(TestServer(example["application"](cluster.connect()))) as http,
    ):
        events = events_in(await http.get("/events"))
        assert [await submit("a", 8), await submit("a", 8), await submit("b", 4)] == [{"id": 1}, {"id": 1}, {"id": 2}]
        assert (await http.post("/sessions?gpus=1")).status == (await http.put("/agents/x?gpus=-1")).status == 400
        await http.put("/agents/one?gpus=8")
        await expect("sessions/1 pending", "sessions/2 pending", "agents/one alive", "sessions/1 running")
        assert await (await http.put("/agents/one?gpus=8")).json() == [{"id": 1, "gpus": 8}]

        await cluster.advance(20)
        assert await (await http.post("/sessions/1/use")).json() == {"state": "running", "agent": "one"}
        await http.put("/agents/one?gpus=8")
        await cluster.advance(20)
        assert await (await http.put("/agents/one?gpus=8")).json() == [{"id": 1, "gpus": 8}]
        await cluster.advance(20)
        await expect("sessions/1 expired", "sessions/2 running")

        await cluster.crash((await cluster.leader()).id)
        events = events_in(await http.get("/events", headers={"Last-Event-ID": "5"}))
        await cluster.advance(11)
        await expect("sessions/2 running", "agents/one dead", "sessions/2 lost")
        assert "event: reset" in await (await http.get("/events", headers={"Last-Event-ID": "99"})).text()


@pytest.mark.slow
def test_no_submission_or_event_is_lost_and_no_gpu_is_given_twice(raft_world, monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE.parent)
    accepted = {}

    async def visitor(client):
        key = uuid.uuid4().hex
        await client.put(f"/agents/{int(key, 16) % 3}", params={"gpus": "4"})
        for _ in range(2):
            response = await client.post("/sessions", params={"gpus": "3"}, headers={"Idempotency-Key": key})
            if response.status == 200:
                assert accepted.setdefault(key, response.json()["id"]) == response.json()["id"]
        await asyncio.sleep(1)

    async def check(node):
        db = connect(node)
        assert len(set(accepted.values())) == len(accepted) > 0
        loads = await db.fetch("SELECT sum(gpus) AS gpus FROM session WHERE state = 'running' GROUP BY agent")
        assert {load["gpus"] for load in loads} == {3}
        stored, events = await db.fetch("SELECT * FROM event ORDER BY id"), db.follow("event")
        assert [await anext(events) for _ in stored] == stored
        announced = collections.Counter(event["subject"] for event in stored if event["state"] == "pending")
        assert all(announced[f"sessions/{number}"] == 1 for number in accepted.values())

    raft_world(app="control_plane:application").run(seconds=rounds(5, nightly=60), visitor=visitor, check=check)


HEARTBEAT_S, IDLE_S = 8, 12


class Service:
    """Three processes behind a load balancer, with short timeouts."""

    def __init__(self, folder, members, ports, session):
        self.folder, self.members, self.session = folder, members, session
        self.urls = {number: f"http://{address}" for number, address in ports.items()}
        self.processes = {}
        self._turns = itertools.cycle(members)
        timeouts = f'"heartbeat_s": {HEARTBEAT_S}, "idle_s": {IDLE_S}'
        self.build("first", '"heartbeat_s": 30, "idle_s": 600', timeouts, EXAMPLE)

    def build(self, name, old, new, source):
        assert old in source.read_text()
        (self.folder / f"{name}.py").write_text(source.read_text().replace(old, new))

    async def start(self, number, build="first"):
        settings = {
            "AIORAFT_ID": str(number),
            "AIORAFT_MEMBERS": ",".join(f"{member}={address}" for member, address in self.members.items()),
            "AIORAFT_DATA_DIR": str(self.folder / str(number)),
        }
        with (self.folder / "output").open("a") as output:
            self.processes[number] = await asyncio.create_subprocess_exec(
                *(sys.executable, f"{build}.py", self.urls[number].rpartition(":")[2]),
                cwd=self.folder,
                env=os.environ | settings,
                stdout=output,
                stderr=output,
            )

    async def stop(self, *numbers, by=signal.SIGKILL):
        stopped = [self.processes.pop(number) for number in numbers or list(self.processes)]
        for process in stopped:
            process.send_signal(by)
        return [await process.wait() for process in stopped]

    async def request(self, method, path, *, at=None, **options):
        """Retry on one process after another, until one answers with 200."""
        while True:
            url = self.urls[at or next(self._turns)] + path
            with contextlib.suppress(aiohttp.ClientError, TimeoutError):
                async with asyncio.timeout(2), self.session.request(method, url, **options) as response:
                    assert response.status in (200, 503, 504), await response.text()
                    if response.status == 200:
                        return await response.read()
            await asyncio.sleep(0.1)

    async def listen(self, events):
        """Do what a browser's EventSource does."""
        for url in itertools.cycle(self.urls.values()):
            headers = {"Last-Event-ID": str(events[-1]["id"])} if events else {}
            with contextlib.suppress(aiohttp.ClientError):
                async with self.session.get(f"{url}/events", headers=headers) as response:
                    async for event in events_in(response):
                        events.append(event)
            await asyncio.sleep(0.1)


@pytest.mark.nightly
@pytest.mark.asyncio
async def test_three_processes_lose_no_event_and_no_agent_in_a_kill_an_outage_and_a_deployment(tmp_path):
    events, submitted = [], []

    async def submit(gpus):
        headers = {"Idempotency-Key": uuid.uuid4().hex}
        submitted.append(json.loads(await service.request("POST", f"/sessions?gpus={gpus}", headers=headers))["id"])

    async def repeat(action):
        while True:
            await action()
            await asyncio.sleep(0.5)

    async def shows(subject, state):
        while not any((event["subject"], event["state"]) == (subject, state) for event in events):
            await asyncio.sleep(0.05)

    async def works():
        await submit(0)
        await shows(f"sessions/{submitted[-1]}", "running")

    async def leader():
        async with aioraft.connect(members.values()) as client:
            return (await client.wait_for_leader()).leader

    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(240):
        members, ports = stack.enter_context(reserved_addresses(3)), stack.enter_context(reserved_addresses(3))
        session = await stack.enter_async_context(aiohttp.ClientSession())
        service = Service(tmp_path, members, ports, session)
        stack.push_async_callback(service.stop)
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        for number in members:
            await service.start(number)
        listening = tasks.create_task(service.listen(events))
        await service.request("PUT", "/agents/healthy?gpus=8")
        await submit(8)
        load = [
            tasks.create_task(repeat(lambda: service.request("PUT", "/agents/healthy?gpus=8"))),
            tasks.create_task(repeat(lambda: service.request("POST", "/sessions/1/use"))),
            tasks.create_task(repeat(lambda: submit(0))),
        ]
        await works()

        await service.stop(killed := await leader())
        await works()
        await service.start(killed)

        # First one process outlives the quorum, and then none does.
        for victims in (1, 2), (1, 2, 3):
            await service.stop(*victims)
            await asyncio.sleep(IDLE_S + 3)
            for number in victims:
                await service.start(number)
            await works()

        migration = '"001_schema": SCHEMA, "002_time": "ALTER TABLE event ADD COLUMN note"'
        service.build("second", '"001_schema": SCHEMA', migration, tmp_path / "first.py")
        for number in members:
            assert await service.stop(number, by=signal.SIGTERM) == [0]
            await service.start(number, "second")
            await service.request("GET", "/raft/readyz", at=number)
            await works()
        assert "note" in events[-1]
        assert not [event for event in events if event["state"] == "dead"]
        assert [event["state"] for event in events if event["subject"] == "sessions/1"] == ["pending", "running"]

        # Nothing is written from here on.
        for task in load:
            task.cancel()
        await shows("agents/healthy", "dead")
        await shows("sessions/1", "lost")
        async with aioraft.connect(members.values()) as client:
            stored = await connect(client).fetch("SELECT * FROM event ORDER BY id")
        await shows(stored[-1]["subject"], stored[-1]["state"])
        listening.cancel()
        assert [{"note": None} | event for event in events] == stored
        assert len(set(submitted)) == len(submitted)
        assert {f"sessions/{number}" for number in submitted} <= {event["subject"] for event in events}
    assert not FAULT.search((tmp_path / "output").read_text())
