"""Own classes get a new field, and then a migration: no acknowledged field is lost, and the copies become
equal although the log is idle after the last restart.
"""

import dataclasses
from unittest import mock

import aioraft
from aioraft.testing import World

from . import Outcomes, config_of, despite_faults, node_or_client

BUGS = {
    "field-dropped-by-an-old-build": (
        mock.patch("aioraft.objects._evolution._custom_classes._argument_losses.losses", lambda *_: ()),
        "differ|email",
    ),
    "migrated-copies-not-compared": (
        mock.patch.multiple(
            "aioraft._binding._replica._checks._state_comparison.StateComparison",
            request=lambda _: None,
            compare_when_idle=lambda _: None,
        ),
        "opening.* differs",
    ),
}


def declare(release):
    @dataclasses.dataclass
    class User:
        name: str
        if release >= 2:
            email: str = ""

    class Users(aioraft.Replicated):
        by_name: dict[str, User]  # a `Table` would keep the field for a later build

        @aioraft.command
        def put(self, name: str, user: User) -> None:
            self.by_name[name] = user

        @aioraft.query
        def items(self) -> dict[str, User]:
            return self.by_name

    class Till(aioraft.Replicated):
        total: int = 0
        opening: int = 0

        @aioraft.command
        def add(self, amount: int) -> None:
            self.total += amount

    if release >= 3:  # its result depends on the index at which it runs
        aioraft.migration(Till, version=2)(lambda old: {**old, "opening": old["total"]})
    return User, Users, Till


RELEASES = {release: declare(release) for release in (1, 2, 3)}


def run(seed):
    outcomes, emails = Outcomes(), {}

    def build(release):
        user, users, till = RELEASES[release]

        async def main(process):
            objects = {"users": users(), "till": till()}
            async with node_or_client(process, config_of(seed), objects) as node:
                if release == 3:
                    await node.wait_stopped()
                async for number in process.rounds(0.4):
                    name = f"{process.pid}.{number}"
                    if release == 2:
                        emails[name] = f"{name}@example.org"
                    with outcomes.of(name):
                        await objects["users"].put(name, user(name, emails[name]) if name in emails else user(name))
                    with despite_faults():
                        await objects["till"].add(1)

        main.__name__ = f"release {release}"
        return main

    async def nothing_is_lost(node):
        users = await node.objects["users"].items()
        if outcomes.applied:  # release 3 only reads, and the others may never have had a leader
            outcomes.check(users)
        assert all(it.email == emails.get(name, "") for name, it in users.items()), "an email is lost"

    return World(seed, main=build(1)).run(seconds=40, deploy=[build(2), build(3)], check=nothing_is_lost)
