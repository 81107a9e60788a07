"""No number outlives what gave it meaning: the table of epochs in docs/contributing/consensus.md (rule N1).

Each test takes numbers, causes one event of the table, and uses the numbers again.
"""

import asyncio
import contextlib
import dataclasses
import pathlib
import shutil

import pytest

import aioraft
from aioraft import _core
from aioraft.objects import Dict, Queue, Topic
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Kept
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.rooms import has_copy
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

CONFIG = dataclasses.replace(TEST_CONFIG, propose_timeout=DEADLINE_S, read_timeout=DEADLINE_S)


class Member:
    """A node with every kind of state that hands out numbers."""

    def __init__(self, number, members, folder):
        self.keys, self.jobs, self.events = Dict[int](), Queue[str](), Topic[str]()
        self.node = aioraft.Node(
            id=number,
            members=members,
            data_dir=folder / str(number),
            state_machine=Kept(),
            objects={"keys": self.keys, "jobs": self.jobs, "events": self.events},
            config=CONFIG,
        )
        self.rooms = self.node.groups("rooms", Dict[int], replicas=3)
        self.queues = self.node.groups("queues", Queue[str])
        self.sums = self.node.groups("sums", Kept)


@pytest.fixture
def start(tmp_path):
    """Return a function that starts members, for `async with`."""

    @contextlib.asynccontextmanager
    async def start(members, numbers=None):
        started = {number: Member(number, members, tmp_path) for number in numbers or members}
        try:
            await asyncio.gather(*(member.node.start() for member in started.values()))
            yield started
        finally:
            await asyncio.gather(*(member.node.aclose() for member in started.values()))

    return start


async def token_of(place, name="door"):
    async with place.lock(name, timeout=DEADLINE_S) as grant:
        return grant.token


async def first(iterator):
    return await asyncio.wait_for(anext(iterator), DEADLINE_S)


async def follow(keys, mirror):
    async for update in keys.watch():
        update.into(mirror)


@contextlib.asynccontextmanager
async def running(work):
    task = asyncio.create_task(work)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.wait([task])


# Restart


@pytest.mark.slow
async def test_after_a_restart_all_numbers_keep_their_meaning(start):
    with reserved_addresses(1) as members:
        async with start(members) as started:
            one = started[1]
            await one.node.propose(b"1", key="order")
            await one.jobs.put("mail")
            job, token, read_to = await one.jobs.get(), await token_of(one.node), await one.node.read_barrier()
            await one.keys.put("a", 1)
            seen = (await first(one.keys.watch())).index
            await (await one.rooms.open("ann")).state.put("owner", 1)
            tick = await first(one.node.every(3600, name="report"))
        async with start(members) as started:
            one = started[1]
            with pytest.raises(aioraft.AppliedWithoutResultError):
                await one.node.propose(b"1", key="order")
            assert await one.node.propose(b"2") == 3
            assert (await first(one.node.commits(after=read_to))).data == b"2"
            assert await one.jobs.done(job.lease)
            assert await token_of(one.node) > max(token, tick.token)
            await one.keys.put("b", 2)
            mirror = {"a": 1}
            (await first(one.keys.watch(after=seen))).into(mirror)
            assert mirror == {"a": 1, "b": 2}
            assert await (await one.rooms.open("ann")).state.items() == {"owner": 1}


# Move


@pytest.mark.slow
async def test_a_copy_that_has_moved_away_and_back_makes_new_claims(start):
    async def hold(room, entered):
        with contextlib.suppress(aioraft.RaftError):
            async with room.lock("old", ttl=3600) as grant:
                entered.set_result(grant.token)
                await asyncio.Event().wait()

    with reserved_addresses(3) as members:
        async with start(members) as started:
            one, three = started[1], started[3]
            room = await three.rooms.open("ann")
            await room.state.put("a", 1)
            seen = (await first(room.state.watch())).index
            entered = asyncio.get_running_loop().create_future()
            async with running(hold(room, entered)):
                token = await entered
                await one.node.demote(3)
            await until(lambda: not has_copy(three.rooms, "ann"), "the copy has left node 3")
            await one.node.promote(3)
            await until(lambda: 3 in one.rooms["ann"].members(), "the copy is back")
            await until(lambda: has_copy(three.rooms, "ann"), "node 3 uses its copy")
            again = three.rooms["ann"]
            async with (await one.rooms.open("ann")).lock("new"):
                with pytest.raises(aioraft.LockTimeoutError, match="held by node 1"):
                    async with again.lock("new", timeout=0):
                        pass
            assert await token_of(one.rooms["ann"], "old") > token  # not after an hour
            await again.state.put("b", 2)
            mirror = {"a": 1}
            (await first(again.state.watch(after=seen))).into(mirror)
            assert mirror == {"a": 1, "b": 2}


# Removal


@pytest.mark.slow
@pytest.mark.parametrize("force", [False, True], ids=["sealed", "forced"])
@pytest.mark.parametrize("who", ["node", "client"])
async def test_a_group_that_is_created_again_uses_no_number_of_the_removed_one(start, who, force):
    with reserved_addresses(1) as members:
        async with start(members) as started, aioraft.connect(members[1], config=CONFIG) as client:
            one = started[1]
            kinds = one.rooms, one.queues, one.sums
            if who == "client":
                kinds = tuple(map(client.groups, ["rooms", "queues", "sums"], [Dict[int], Queue[str], Kept]))
            room, queue, total = [await kind.open("ann") for kind in kinds]
            await queue.state.put("old")
            job = await queue.state.get()
            for number in range(3):
                await room.state.put("old", number)
                await total.propose(b"1")
            seen, read_to = (await first(room.state.watch())).index, await total.read_barrier()
            token = await token_of(room)

            for kind in kinds:
                await kind.remove("ann", force=force)
            with pytest.raises(aioraft.FatalError, match="removed"):
                await room.state.put("late", 1)
            room, queue, total = [await kind.open("ann") for kind in kinds]
            resumed = room.state.watch(after=seen)
            update = await first(resumed)
            assert (update.is_whole, update.items) == (True, {})
            assert await token_of(room) > token
            await queue.state.put("new")
            assert (await queue.state.get()).lease > job.lease
            assert not await queue.state.done(job.lease)
            for _ in range(10):
                await total.propose(b"2")
            with pytest.raises(aioraft.Compacted):
                await first(total.commits(after=read_to))
            assert (await first(total.commits(after=0))).data == b"2"


@pytest.mark.slow
async def test_what_is_known_of_removed_groups_survives_a_snapshot_and_a_restart(start):
    with reserved_addresses(1) as members:
        async with start(members) as started:
            room = await started[1].rooms.open("ann")
            await asyncio.gather(*(room.state.put("a", number) for number in range(50)))
            token = await token_of(room)
            await started[1].rooms.remove("ann")
            await (await started[1].rooms.open("bob")).state.put("b", 1)
            await started[1].node.snapshot()
        async with start(members) as started:
            assert await token_of(await started[1].rooms.open("ann")) > token
            assert await (await started[1].rooms.open("bob")).state.items() == {"b": 1}


# Recovery and restore


def recover(folder: pathlib.Path):
    _core.recover(str(folder / "3"), foresee=False)


def restore(folder: pathlib.Path):
    (folder / "3").rename(folder / "lost")
    _core.restore(str(folder / "backup"), str(folder / "3"), id=3, cluster="default")


@pytest.mark.slow
@pytest.mark.parametrize("disaster", [recover, restore])
async def test_no_number_of_lost_entries_is_used_again(start, tmp_path, disaster):
    with reserved_addresses(3) as members:
        async with contextlib.AsyncExitStack() as stack:
            async with start(members) as started:
                one, three = started[1], started[3]
                client = await stack.enter_async_context(aioraft.connect(members.values(), config=CONFIG))
                await one.keys.put("kept", 1)
                await one.events.publish("kept")
                kept = await first(messages := Topic[str].on(client, "events").subscribe(after=""))
                await one.node.propose(b"1", key="kept")
                await (await one.rooms.open("kept")).state.put("a", 1)
                await (await three.rooms.open("kept")).read_barrier()
                kept_to = await three.node.read_barrier()
                tool = _core.AdminClient(members[3], cluster="default")
                await asyncio.to_thread(tool.backup, str(tmp_path / "backup"), False, True, DEADLINE_S)
                await three.node.aclose()

                # All that follows is lost.
                rooms, mirror = client.groups("rooms", Dict[int]), {}
                await stack.enter_async_context(running(follow(Dict[int].on(client, "keys"), mirror)))
                lost = [await rooms.open(f"ann{number}") for number in range(8)]
                tokens = [await token_of(one.node), await token_of(lost[0]), await token_of(one.rooms["kept"])]
                await one.events.publish("lost")
                lost_message = await first(messages)
                await one.jobs.put("lost")
                job = await one.jobs.get()
                await one.keys.put("lost", 2)
                await until(lambda: "lost" in mirror, "the watch has caught up")
                seen = (await first(one.keys.watch())).index
                commits = client.commits()
                await one.node.propose(b"2", key="lost")
                entry, session = await first(commits), client.id
            disaster(tmp_path)

            async with start({3: members[3]}) as started:
                three = started[3]
                update = await first(three.keys.watch(after=seen))  # although no key changes
                assert update.is_whole
                assert "lost" not in update.items
                await until(lambda: mirror == {"kept": 1}, "a running watch starts again")
                with pytest.raises(aioraft.Compacted):
                    await first(commits)
                assert client.id != session
                await three.events.publish("new")
                assert (await first(three.events.subscribe(after=kept.position))).value == "new"
                for subscription in messages, three.events.subscribe(after=lost_message.position):
                    with pytest.raises(aioraft.MissedMessagesError):
                        await first(subscription)

                # The new log grows beyond the lost one, with a new group at many of its indexes.
                await asyncio.gather(*(three.rooms.open(f"bob{number}") for number in range(entry.index)))
                await asyncio.gather(*(three.rooms[name].state.put("bob", 1) for name in three.rooms))
                await until(lambda: not any(room.is_open for room in lost), "the handles of lost groups end")
                for room in lost:
                    with pytest.raises(aioraft.FatalError, match="removed"):
                        await room.state.get("bob")
                assert await (await rooms.open("ann0")).state.items() == {}
                places = [three.node, await rooms.open("ann0"), three.rooms["kept"]]
                assert all([await token_of(place) > token for place, token in zip(places, tokens, strict=True)])

                for place in (three.node, client):
                    for position in (entry.index, commits.position):
                        with pytest.raises(aioraft.Compacted):
                            await first(place.commits(after=position))
                    began = await place.read_barrier()
                    live = place.commits()
                    await place.propose(b"0")
                    new = await first(place.commits(after=began))
                    assert new == await first(live)
                    assert entry.index < began < new.index <= three.node.status().python_applied
                    assert new.term > entry.term
                if disaster is recover:  # it keeps the log, so a position before the lost entries is still valid
                    assert (await first(three.node.commits(after=kept_to))).data == b"0"

                await three.jobs.put("new")
                assert (await three.jobs.get()).lease > job.lease
                assert await three.node.propose(b"5", key="lost") == 6
                with pytest.raises(aioraft.AppliedWithoutResultError):
                    await three.node.propose(b"1", key="kept")


@pytest.mark.slow
async def test_a_client_does_not_renew_a_lock_whose_release_a_recovery_has_lost(start, tmp_path):
    with reserved_addresses(3) as members:
        async with contextlib.AsyncExitStack() as stack:
            async with start(members) as started:
                client = await stack.enter_async_context(aioraft.connect(members.values(), config=CONFIG))
                async with client.lock("released", ttl=2):
                    await started[3].node.read_barrier()
                    await started[3].node.aclose()
            recover(tmp_path)
            async with start({3: members[3]}) as started, client.lock("renewed", ttl=1):
                await token_of(started[3].node, "released")


@pytest.mark.slow
async def test_a_node_that_joins_a_recovered_cluster_sees_the_same_indexes(start, tmp_path):
    with reserved_addresses(4) as addresses:
        members = {number: addresses[number] for number in (1, 2, 3)}
        async with start(members) as started:
            await started[3].jobs.put("before")
            await started[3].node.propose(b"1")
        recover(tmp_path)
        later = {3: addresses[3], 100: addresses[4]}
        async with start(later, [3]) as old:
            three = old[3]
            await three.node.propose(b"2")
            job = await three.jobs.get()
            async with start(later, [100]) as new:
                await three.node.add_learner(100, later[100])
                assert await new[100].jobs.done(job.lease)
                readers = [it.node.commits() for it in (three, new[100])]
                await three.node.propose(b"3")
                assert await first(readers[0]) == await first(readers[1])


@pytest.mark.slow
@pytest.mark.once_each()
@pytest.mark.parametrize(
    "disasters",
    [
        pytest.param(["day 0", "recover", "day 0"], id="the same backup after a recovery"),
        pytest.param(["day 0", "day 1", "day 0", "recover"], id="a newer backup, then an older one"),
        pytest.param(["day 0", "day 1", "day 2", "day 3", "day 4", "day 0"], id="many restores, then the oldest"),
    ],
)
async def test_fencing_tokens_grow_through_any_sequence_of_restores_and_recoveries(start, tmp_path, disasters):
    """A backup is taken on each day, and each day but the last ends with a disaster."""
    tokens = {name: [] for name in ("cluster", "kept", "sealed", "forced")}

    async def use_locks(three):
        tokens["cluster"].append(await token_of(three.node))
        tokens["kept"].append(await token_of(await three.rooms.open("kept")))
        for name in ("sealed", "sealed", "forced", "forced"):
            room = await three.rooms.open(name)
            await asyncio.gather(*(room.state.put("a", number) for number in range(20)))
            tokens[name].append(await token_of(room))
            await three.rooms.remove(name, force=name == "forced")

    with reserved_addresses(2) as addresses:
        members = {3: addresses[2]}
        for day, disaster in enumerate([*disasters, None]):
            async with start(members) as started:
                await use_locks(started[3])
                tool = _core.AdminClient(members[3], cluster="default")
                await asyncio.to_thread(tool.backup, str(tmp_path / f"day {day}"), False, True, DEADLINE_S)
                await use_locks(started[3])
                if disaster == "recover":  # it needs a member to lose
                    async with start(members | {100: addresses[1]}, [100]):
                        await started[3].node.add_learner(100, addresses[1])
            if disaster == "recover":
                recover(tmp_path)
            elif disaster is not None:
                shutil.rmtree(tmp_path / "3")
                _core.restore(str(tmp_path / disaster), str(tmp_path / "3"), id=3, cluster="default")
    for granted in tokens.values():
        assert granted == sorted(set(granted))
        assert granted[-1] < 2**53, "JavaScript and Lua compare them exactly"


@pytest.mark.slow
async def test_numbers_from_before_the_restore_of_an_older_backup_count_as_lost(start, tmp_path):
    """Tuesday's backup is restored, and then Monday's, whose cluster has lower indexes."""

    async def back_up(day):
        tool = _core.AdminClient(members[3], cluster="default")
        await asyncio.to_thread(tool.backup, str(tmp_path / day), False, True, DEADLINE_S)

    def restore_from(day):
        shutil.rmtree(tmp_path / "3")
        _core.restore(str(tmp_path / day), str(tmp_path / "3"), id=3, cluster="default")

    with reserved_addresses(1) as addresses:
        members = {3: addresses[1]}
        for day in ("monday", "tuesday"):
            async with start(members) as started:
                await started[3].keys.put(day, 1)
                await back_up(day)
            restore_from(day)
        async with contextlib.AsyncExitStack() as stack:
            async with start(members) as started:
                client = await stack.enter_async_context(aioraft.connect(members[3], config=CONFIG))
                seen = await started[3].node.read_barrier()
            restore_from("monday")
            async with start(members) as started:
                update = await first(started[3].keys.watch(after=seen))
                assert update.is_whole
                assert "tuesday" not in update.items
                with pytest.raises(aioraft.Compacted):
                    await first(started[3].node.commits(after=seen))
                with pytest.raises(aioraft.FatalError, match="older backup"):
                    await asyncio.wait_for(client.wait_stopped(), DEADLINE_S)


async def test_j5_two_restores_of_one_backup_give_their_jobs_other_ids(start, tmp_path):
    async def salts_after_a_put(jobs):
        await jobs.put("mail")
        await jobs.set_limits(attempts=1)
        await jobs.give_back((await jobs.take()).lease)
        return [it.id.split(":")[2] for it in await jobs.failed_jobs()]

    with reserved_addresses(1) as addresses:
        async with start(members := {3: addresses[1]}) as started:
            await started[3].jobs.clear()  # so that the put waits for nothing but the mends
            salts = await salts_after_a_put(started[3].jobs)
            tool = _core.AdminClient(members[3], cluster="default")
            await asyncio.to_thread(tool.backup, str(tmp_path / "backup"), False, True, DEADLINE_S)
        for _ in range(2):
            restore(tmp_path)
            shutil.rmtree(tmp_path / "lost")
            async with start(members) as started:
                old, new = await salts_after_a_put(started[3].jobs)
                assert old == salts[0]
                salts.append(new)
    assert len(set(salts)) == 3
