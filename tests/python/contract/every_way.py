"""Runs a test through the ways."""

import pytest

from tests.python.contract.transaction_ways import SyncTransaction, Transaction, TransactionOfNode
from tests.python.contract.ways import (
    Client,
    Cluster,
    FromEnv,
    Group,
    GroupOfNode,
    Node,
    OnItsThread,
    OtherWorker,
    Subclass,
    Sync,
    WithQueries,
)

WAYS = [FromEnv, OnItsThread, OtherWorker, Node, Cluster, Client, Group, Transaction, Sync, Subclass]
COMBINATIONS = [GroupOfNode, TransactionOfNode, SyncTransaction, WithQueries]
"""Most tests leave these to `make nightly`."""


def every_way(*names, needs=None, nightly=COMBINATIONS, **settings):
    """Give a test the fixture `way`, with the objects of these names and these settings of `Config`.

    `needs` is a call: the ways for which the table lists it are left out.
    """
    cases = [
        pytest.param((way, names, settings), id=way.__name__, marks=[pytest.mark.nightly] * (way in nightly))
        for way in WAYS + COMBINATIONS
        if needs is None or way.offers(needs)
    ]
    return lambda test: pytest.mark.asyncio(pytest.mark.parametrize("way", cases, indirect=True)(test))
