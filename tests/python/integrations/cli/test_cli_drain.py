"""`aioraft drain`, while its node moves to another worker."""

import argparse
from unittest import mock

import pytest

from aioraft._cli._cluster import _drain
from aioraft._cli._command import CommandError, ExitStatus

WAITING = {"node": 1, "finished": False, "failed": False, "detail": ""}
AWAY = CommandError("cannot connect", ExitStatus.UNREACHABLE)


def drain(*answers):
    """The first call asks about the history."""
    with mock.patch.multiple(_drain, call_cluster=mock.Mock(side_effect=[AWAY, *answers]), _POLL_S=0):
        return _drain._run(argparse.Namespace(nodes=["app-1:7400"], timeout=60, cancel=False, json=False))


def test_a_drain_waits_for_a_takeover():
    assert drain(WAITING, AWAY, WAITING | {"finished": True}) == ExitStatus.OK


def test_a_drain_fails_if_its_node_stays_away(monkeypatch):
    monkeypatch.setattr(_drain, "_TAKEOVER_S", 0)
    with pytest.raises(CommandError, match="connect"):
        drain(WAITING, AWAY)


def test_a_long_drain_says_once_what_it_waits_for(monkeypatch, capsys):
    monkeypatch.setattr(_drain, "_NOTICE_AFTER_S", 0)
    cut_off = WAITING | {"detail": "node 3 has no connection to node 2"}
    assert drain(cut_off, cut_off, WAITING | {"finished": True}) == ExitStatus.OK
    assert capsys.readouterr().err.count(cut_off["detail"]) == 1
