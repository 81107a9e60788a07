"""A random chain of edits is deployed and rolled back: no node stops, no call is refused, and no field is lost."""

import random
from unittest import mock

import aioraft
from aioraft.testing import World
from tests.support.edits import EDITS, KEYS, Account, Release

from . import config_of, despite_faults, node_or_client

_LOST = r"after \d+ calls|lost an option"

BUGS = {
    "unknown-fields-erased": (
        mock.patch("aioraft.objects._evolution._convert._merging._is_unknown_to_writer", lambda *_: False),
        _LOST,
    ),
    "list-items-lose-fields": (
        mock.patch(
            "aioraft.objects._evolution._convert._merging.Merging._merge_list",
            lambda _, stored, old, written, new: [*written],
        ),
        _LOST,
    ),
    "values-not-translated": (
        mock.patch("aioraft.objects._evolution._convert._translation.Translation.of", lambda _, data: data),
        _LOST,
    ),
    "migrated-values-do-not-wait": (
        mock.patch("aioraft.objects._evolution._rollout._registrar.Registrar.members_behind", lambda *_: []),
        "cannot use the orders",
    ),
}


def releases_of(seed):
    rng, edits = random.Random(f"edits {seed}"), []
    yield ()
    for edit in rng.choices(EDITS, k=3):
        edits.append(edit)
        yield from [(*edits,), (*edits[:-1],)] if rng.random() < 0.7 else ()
        yield (*edits,)
    yield (*edits, "restore", "migrate")


def run(seed):
    account, chain = Account(), [*releases_of(seed)]
    releases = {edits: Release(edits) for edits in chain}

    def build(release):
        async def main(process):
            rng, objects = process.random, release.objects()
            async with node_or_client(process, config_of(seed), objects) as node:
                async for _ in process.rounds(0.5):
                    call = rng.choice(KEYS), "lines" if rng.random() < 0.2 else rng.choice(release.counters)
                    account.begun[call] += 1
                    with despite_faults():
                        try:
                            await release.count(node, *call, by_transaction=rng.random() < 0.5)
                        except (aioraft.UnreadableValueError, aioraft.UnknownFieldError) as error:
                            assert process.machine.is_client, f"a member cannot use the orders: {error}"
                            assert not release.has_cents
                            continue
                        account.acknowledged[call] += 1
                        if "likes" in objects and not process.machine.is_client:
                            await objects["likes"].add()
                        if release.has_cents:
                            await objects["orders"].rewrite()

        main.__name__ = " ".join(["release", *release.edits])
        return main

    async def nothing_is_lost(node):
        orders = await node.objects["orders"].items()
        account.check({key: releases[chain[-1]].counts(it) for key, it in orders.items()})

    builds = {edits: build(it) for edits, it in releases.items()}
    first, *later = map(builds.get, chain)
    return World(seed, clients=1, main=first).run(seconds=60, deploy=later, check=nothing_is_lost)
