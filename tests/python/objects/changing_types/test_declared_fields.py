"""Rules E13 and E14: `aioraft.added` and `aioraft.removed` through canaries, deployments and rollbacks."""

import asyncio
import enum
from datetime import date

import pytest

import aioraft
from aioraft import FatalError, UnknownFieldError
from aioraft._binding._codec._values import encoder
from aioraft._binding._wire._entries import OBJECT
from aioraft.objects import Dict
from aioraft.objects._wire._registry import OPEN_TYPE_GATE, TypeGate
from tests.support.deployments import Deployment
from tests.support.records import OwnDict, added, migrated, record, removed, renamed
from tests.support.services import played

Role, FewRoles = enum.StrEnum("Role", "GUEST USER"), enum.StrEnum("Role", "USER")


def user(**fields):
    return record("User", name=str, **fields)


Plain, Wrong, Right = user(), user(is_admin=(bool, True)), user(is_admin=(bool, False))
Declared = added(user(is_admin=(bool, False)), is_admin=False)
Noted, Gone = user(note=(str, "")), removed(user(), "note")
Again = added(removed(user(note=(str, "")), "note"), note="")


@pytest.mark.slow
@played(3)
async def test_e13_a_wrong_default_ends_with_its_rollback_and_a_written_one_stays(service):
    await (await service.deploy(Dict[Plain])).put("old", Plain("a"))
    await (await service.deploy(Dict[Wrong], 2)).put("root", Wrong("a", True))
    await service[0].put("root", Plain("b"))
    await service.deploy(Dict[Plain], 2)
    for build in Right, Right, user(is_admin=(bool, False), age=(int, 0)):  # a refused build has not run
        with pytest.raises(FatalError, match=r"aioraft.added\(User, is_admin"):
            await service.deploy(Dict[build], 2)
    await service.deploy(Dict[Wrong], 2)
    users = await service.deploy(Dict[Declared], 2, 1, 0)
    assert await users.items() == {"old": Declared("a", False), "root": Declared("b", True)}
    with pytest.raises(FatalError, match="lost the declaration"):
        await service.deploy(Dict[Right], 0)


@pytest.mark.nightly
@played(3)
async def test_e13_a_canary_is_not_corrected_by_its_default_alone(service):
    await service.deploy(Dict[Plain])
    await service.deploy(Dict[Wrong], 2)
    with pytest.raises(FatalError, match="another default"):
        await service.deploy(Dict[Right], 2)


@pytest.mark.slow
@pytest.mark.parametrize("crash", [False, pytest.param(True, marks=pytest.mark.nightly)])
@played(1)
async def test_e13_a_changed_default_serves_new_values_and_its_build_always_starts_again(service, crash):
    await (await service.deploy(Dict[Plain])).put("old", Plain("a"))
    for build in Wrong, Right, Plain, Right:
        users = await service.deploy(Dict[build], crash=crash)
    assert await users.get("old") == Right("a", True)


@pytest.mark.slow
@played(1)
async def test_e13_a_default_may_differ_in_every_process(service):
    for started in None, 1, 2, 3, None, 4:
        await service.deploy(Dict[user(started=(int, started)) if started else Plain])


@pytest.mark.slow
@played(1)
async def test_e13_the_release_that_corrects_a_default_may_have_a_migration(service):
    fixed = migrated(added(user(is_admin=(bool, False)), is_admin=False), dict)
    await (await service.deploy(Dict[Plain])).put("old", Plain("a"))
    await service.deploy(Dict[Wrong])
    assert await (await service.deploy(Dict[fixed])).get("old") == fixed("a", False)


@pytest.mark.slow
@played(2)
async def test_e13_a_lone_canary_restarts_with_another_host_name(service, caplog):
    await service.deploy(Dict[Plain])
    for host in "ab":
        await service.deploy(Dict[user(host=(str, host))], 1)
    assert "aioraft.added(User, host" in caplog.text


@pytest.mark.slow
@played(1)
async def test_e13_the_time_of_a_start_neither_makes_a_new_build_nor_hides_one(service):
    def build(day, is_admin):
        return Dict[user(created=(date, date(2027, 1, day)), is_admin=(bool, is_admin))]

    for day in 1, 2, 3:
        await service.deploy(Dict[Plain])
        await service.deploy(build(day, True))
    await service.deploy(Dict[Plain])
    with pytest.raises(FatalError, match="is_admin"):
        await service.deploy(build(4, False))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Dict, OwnDict])
@played(1)
async def test_a_factory_needs_the_declaration_that_its_refusal_names(service, kind):
    bare, declared = (user(roles=(list[Role], lambda: [Role.USER])) for _ in range(2))
    aioraft.added(declared, roles=[Role.GUEST])
    await (await service.deploy(kind[Plain])).put("old", Plain("a"))
    with pytest.raises(FatalError, match=r"aioraft.added\(User, roles"):
        await service.deploy(kind[bare])
    assert await (await service.deploy(kind[declared])).get("old") == declared("a", [Role.GUEST])


@pytest.mark.slow
@played(3)
async def test_an_own_class_holds_back_a_default_that_would_read_as_the_declared_value(service):
    new = added(user(is_admin=(bool, False)), is_admin=True)
    await service.deploy(OwnDict[Plain])
    await (await service.deploy(OwnDict[new], 0)).put("a", new("a", True))
    with pytest.raises(aioraft.NotCommittedError, match="is_admin"):
        await service[0].put("b", new("b", False))
    assert await (await service.deploy(OwnDict[new], 1, 2)).items() == {"a": new("a", True)}


def settings(roles):
    class Settings(aioraft.Replicated):
        role: roles = next(iter(roles))

        @aioraft.command
        def swap(self, role: roles) -> roles:
            role, self.role = self.role, role
            return role

    return Settings


@pytest.mark.slow
@played(1)
async def test_a_member_of_an_enum_can_go_once_no_field_has_it_as_its_initial_value(service):
    old, new = settings(Role), settings(FewRoles)
    await (await service.deploy(old)).swap(Role.GUEST)
    with pytest.raises(FatalError, match="role"):
        await service.deploy(new)
    await (await service.deploy(old)).swap(Role.USER)
    for build, role in (new, FewRoles.USER), (new, FewRoles.USER), (old, Role.USER):
        assert await (await service.deploy(build)).swap(role) is role


@pytest.mark.slow
@played(1)
async def test_a_member_of_an_enum_can_go_once_no_value_reads_as_it(service):
    first, last = user(role=(Role, Role.GUEST)), user(role=(FewRoles, FewRoles.USER))
    await (await service.deploy(Dict[Plain])).put("a", Plain("a"))
    await service.deploy(Dict[first])
    with pytest.raises(FatalError, match=r"aioraft.added\(User, role"):
        await service.deploy(Dict[last])
    await (await service.deploy(Dict[first])).put("a", first("a", Role.USER))
    assert await (await service.deploy(Dict[last])).get("a") == last("a")


@pytest.mark.slow
@played(3)
async def test_e14_writes_drop_a_field_only_while_every_member_declares_its_removal(service):
    old, new, gift = Dict[list[Noted]], Dict[list[Gone]], [Noted("a", "gift")]
    await (await service.deploy(old)).update(dict.fromkeys("abcd", gift))
    lists = await service.deploy(new, 1, 0)
    await service.world.machines[2].stop()
    with pytest.raises(UnknownFieldError, match="gone for good"):
        await lists.put("a", [Gone("b")])
    await service.deploy(new, 2)
    await lists.put("a", [Gone("b")])
    await service.deploy(new, 1)  # from a snapshot
    await lists.process.call(lists.worker.transact, lambda t: t.on(lists.target).put("b", [Gone("a")]))
    await service.deploy(old, 2)
    await lists.put("c", [Gone("a")])
    assert await service[2].items() == {"a": [Noted("b")], "b": [Noted("a")], "c": gift, "d": gift}
    await service.world.settle()
    await service.world.machines[2].stop(leave=True)
    await asyncio.sleep(2)
    await lists.put("d", [Gone("b")])


@pytest.mark.slow
@played(1)
async def test_e14_a_replay_after_a_snapshot_drops_the_field_too(service):
    await (await service.deploy(Dict[Noted])).put("a", Noted("a", "gift"))
    users = await service.deploy(Dict[Gone])
    await users.put("b", Gone("b"))
    await service.world.machines[0].call(lambda node: node.snapshot())
    await users.put("a", Gone("b"))
    assert await (await service.deploy(Dict[Noted], crash=True)).get("a") == Noted("b")


@pytest.mark.slow
@played(2)
async def test_e14_an_entry_that_a_rollback_has_overtaken_drops_nothing(service):
    await (await service.deploy(Dict[Noted])).put("a", Noted("a", "gift"))
    await service.deploy(Dict[Gone], 0)
    late = OPEN_TYPE_GATE + encoder()((TypeGate("it", (1,), last_announced_at=1),))
    await service.world.machines[0].call(lambda node: node._log.driver().propose(late, 10, OBJECT))
    await service[0].put("a", Gone("b"))
    assert await service[1].get("a") == Noted("b", "gift")


@pytest.mark.slow
@played(3)
async def test_e14_a_new_build_takes_back_the_removal_of_a_canary(service):
    fixed = user(note=(str, ""), age=(int, 0))
    await (await service.deploy(Dict[Noted])).put("a", Noted("a", "gift"))
    await (await service.deploy(Dict[Gone], 2)).put("a", Gone("b"))
    assert await (await service.deploy(Dict[fixed], 2)).get("a") == fixed("b", "gift")


@pytest.mark.slow
@played(1)
async def test_the_start_warns_only_if_edits_will_be_refused(service, caplog):
    async def warns(item):
        caplog.clear()
        await service.deploy(Dict[list[item]])
        return 'aioraft.removed(User, "note")' in caplog.text

    await (await service.deploy(Dict[list[Noted]])).update({str(it): [Noted("a")] for it in range(120)})
    assert not await warns(Plain)
    await service[0].put("0", [Plain("b")])
    await (await service.deploy(Dict[list[Noted]])).put("last", [Noted("a", "gift")])
    assert [await warns(Gone), await warns(Plain)] == [False, True]
    assert "gift" not in caplog.text
    await service[0].rewrite()
    assert not await warns(Plain)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Dict, OwnDict])
@played(1)
async def test_a_name_never_gets_the_values_of_its_removed_field(service, kind):
    swapped = removed(user(age=(int, 0)), "note")
    again = added(removed(user(age=(int, 0), note=(str, "")), "note"), note="")
    await (await service.deploy(kind[Noted])).put("a", Noted("a", "gift"))
    assert await (await service.deploy(kind[swapped])).get("a") == swapped("a")
    await (await service.deploy(kind[again])).put("b", again("b", 0, "new"))
    await (await service.deploy(kind[swapped])).put("c", swapped("c"))
    assert [it.note for it in (await (await service.deploy(kind[again])).items()).values()] == ["", "new", ""]


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
async def test_an_own_class_uses_a_name_again_after_a_snapshot_but_not_beside_the_former_build(tmp_path):
    async with Deployment(tmp_path, 3, it=OwnDict[Noted]) as cluster:
        await cluster[1].put("a", Noted("a", "gift"))
        assert await (await cluster.deploy(it=OwnDict[Again])).get("a") == Again("a")
        with pytest.raises(aioraft.NotCommittedError, match="another field"):
            await cluster[1].put("a", Again("a", "new"))


@pytest.mark.slow
@played(1)
async def test_a_group_follows_the_declarations_and_refuses_its_calls_without_them(service):
    service.in_group = True
    await (await service.deploy(Dict[list[Noted]])).update({it: [Noted("a", "gift")] for it in "ab"})
    for build in Gone, Wrong, Gone:
        await (await service.deploy(Dict[list[build]])).put("a", [build("b")] * (build is Gone))
    users = await service.deploy(Dict[list[Right]])
    for call in users.get, users.delete:
        with pytest.raises(aioraft.RaftError, match="another default"):
            await call("b")
    assert await (await service.deploy(Dict[list[Declared]])).get("b") == [Declared("a", False)]


@pytest.mark.slow
@played(1)
async def test_the_target_of_a_rename_never_gets_the_values_of_its_former_field(service):
    euros, both, cents = user(price=(int, 0)), user(price=(int, 0), cents=(int, 0)), user(cents=(int, 0))
    last = renamed(user(price=(int, 0)), cents="price")
    await (await service.deploy(Dict[euros])).put("a", euros("a", 7))
    await (await service.deploy(Dict[both])).put("b", both("b", 5, 500))
    await service.deploy(Dict[cents])
    assert await (await service.deploy(Dict[last])).items() == {"a": last("a", 0), "b": last("b", 500)}
    await service[0].put("b", last("b", 600))
    assert await (await service.deploy(Dict[both])).get("b") == both("b", 5, 600)


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
async def test_e13_a_client_never_reads_the_default_of_a_canary_that_was_rolled_back(tmp_path, caplog):
    def reads(client, it):
        yield lambda: it.get("old")
        yield lambda: client.transact(lambda t: t.on(it).get("old"))
        yield lambda: aioraft.objects.wait_until(it.get, "old")
        yield lambda: it.setdefault("old", Right("b"))

    async def read(build, way=0):
        async with cluster.connect(objects={"it": Dict[build]()}) as client:
            return await [*reads(client, client.objects["it"])][way]()

    async with Deployment(tmp_path, it=Dict[Plain]) as cluster:
        await cluster[1].put("old", Plain("a"))
        for way in range(3):  # the canary is a client
            assert [await read(Wrong, way), await read(Right, way)] == [Wrong("a", True), Right("a", False)]
        await cluster.deploy(it=Dict[Wrong])
        await cluster[1].put("root", Wrong("a"))
        await cluster.deploy(it=Dict[Plain])
        await cluster[1].put("root", Plain("a"))
        for way in range(4):
            with pytest.raises(TypeError, match=r"aioraft.added\(User, is_admin"):
                await read(Right, way)
        assert [await read(Wrong), await read(Declared)] == [Wrong("a", True), Declared("a", False)]


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_e13_a_client_that_changes_the_default_of_its_own_field_draws_a_warning(tmp_path, caplog):
    async with Deployment(tmp_path, it=Dict[Plain]) as cluster:
        await cluster[1].put("old", Plain("a"))
        for build in Wrong, Right:
            assert "another default" not in caplog.text
            async with cluster.connect(objects={"it": Dict[build]()}) as client:
                await client.objects["it"].put("new", build("a"))
        assert "another default" in caplog.text


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_e13_a_refused_class_leaves_a_client_its_other_classes_of_that_object(tmp_path):
    async with Deployment(tmp_path, it=Dict[Plain]) as cluster:
        for build in Wrong, Plain:
            await cluster.deploy(it=Dict[build])
            await cluster[1].put("root", build("a"))
        for read in (
            lambda it: it.get("root"),
            lambda it: client.transact(lambda t: t.on(it).get("root")),
            lambda it: aioraft.objects.wait_until(it.get, "root"),
        ):
            async with cluster.connect() as client:
                for accepted in Plain, Wrong, Wrong:  # `Wrong` has the stamp of `Right`
                    with pytest.raises(TypeError, match=r"aioraft.added\(User, is_admin"):
                        await read(Dict[Right].on(client, "it"))
                    assert await read(Dict[accepted].on(client, "it")) == accepted("a")
