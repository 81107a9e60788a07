"""Each alert of examples/prometheus fires for its fault, and none for a healthy cluster, at both common intervals.

These tests evaluate the unchanged rules on modelled scrapes. `test_alerts.py` has real nodes, but shortens the rules.
"""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Callable

import pytest
import yaml

from tests.alerts import promtool
from tests.alerts.promtool import is_firing, nothing_has_fired, only_these_have_fired
from tests.alerts.scrapes import DAY, HOUR, MINUTE, NODES, Scrapes, constant, growing
from tests.support.metrics import series

(GROUP,) = yaml.safe_load(promtool.RULES.read_text())["groups"]
START = 20 * MINUTE
"""When each fault begins."""


@pytest.fixture(params=[15, 60], ids=["15s", "60s"])
def check(request, tmp_path):
    """Return a function that checks expectations, with one interval for scrapes and evaluations."""
    return lambda scrapes, *expectations: promtool.check(scrapes, request.param, list(expectations), tmp_path)


# Faults


@dataclasses.dataclass
class Case:
    """A fault, and the only alert that it raises."""

    inject: Callable[[Scrapes], None]
    minutes: int
    """The alert fires at most this long after `START`."""
    labels: dict[str, str] = dataclasses.field(default_factory=dict)


def change(nodes, name, values, **labels):
    """Return a fault that gives one series of these nodes other values."""

    def inject(scrapes):
        for node in nodes:
            scrapes.set(node, name, values, START, **labels)

    return inject


def rising(per_minute, first):
    return growing(per_minute, since=START, first=first)


def stop_all(scrapes):
    for node in NODES:
        scrapes.hide(node, START)


def stand_still(scrapes):
    scrapes.set(2, "applied_index", constant(1000 + 20 * 50_000), START)


def stall(scrapes):
    """Node 2 stands still and falls behind, but only its peers' report raises an alert."""
    stand_still(scrapes)
    scrapes.set(2, "queue_length", rising(50_000, 1), START, queue="unapplied")
    for node in 1, 3:
        scrapes.set(node, "member_impaired", constant(1), START, member="2", reason="stalled")


def stop_renewing(scrapes):
    scrapes.use_certificates(2, lifetime=90 * DAY, expiry=constant(START + 7 * DAY))


MAILS = {"group_kind": "", "object": "mails"}
CASES = {
    "RaftHasNoLeader": Case(change(NODES, "has_leader", constant(0)), 2),
    "RaftNodeIsCutOff": Case(change([2], "has_leader", constant(0)), 2, {"node": "2"}),
    "RaftNodeIsLost": Case(functools.partial(Scrapes.stop, node=2, since=START), 2, {"peer": "2"}),
    "RaftMemberDoesNotCount": Case(
        change([1, 3], "member_impaired", constant(1), member="2", reason="hung disk"),
        6,
        {"member": "2", "reason": "hung disk"},
    ),
    "RaftMemberIsStalled": Case(stall, 2, {"member": "2"}),
    "RaftNoNodeAnswers": Case(stop_all, 2),
    "RaftScheduleFails": Case(change([1], "machine_schedule_failing", constant(1)), 2),
    "RaftCommandsFail": Case(change([1], "machine_has_recent_exception", constant(1)), 1),
    "RaftNodeStandsStill": Case(stand_still, 5, {"node": "2"}),
    "RaftStateDiffers": Case(change([2], "state_differs", constant(1)), 1),
    "RaftGroupHasNoLeader": Case(change(NODES, "groups_leaderless", constant(1)), 2),
    "RaftGroupHasFailed": Case(change([2], "groups_failed", constant(1)), 1),
    "RaftDiskFillsUp": Case(change([2], "disk_free_bytes", constant(14)), 2, {"node": "2"}),
    "RaftMemoryFillsUp": Case(change([2], "memory_fill_ratio", constant(0.85)), 2, {"node": "2"}),
    "RaftHistoryIsShort": Case(change(NODES, "history_ratio", constant(0.5)), 11),
    "RaftCertificateExpires": Case(stop_renewing, 6, {"node": "2"}),
    "RaftDiskIsSlow": Case(
        change([2], "fsync_duration_seconds_bucket", rising(900, 20 * 999), le="0.5"), 7, {"node": "2"}
    ),
    "RaftLeaderChangesOften": Case(change([2], "leader_changes_total", rising(2, 20)), 7, {"node": "2"}),
    "RaftApplicationIsBehind": Case(change([2], "queue_length", constant(20_000), queue="unapplied"), 6, {"node": "2"}),
    "RaftOutcomesAreUnknown": Case(change([2], "proposals_total", constant(4), outcome="unknown"), 1, {"node": "2"}),
    "RaftSnapshotsFail": Case(change([2], "snapshots_total", constant(4), event="failed"), 1, {"node": "2"}),
    "RaftLocksAreLost": Case(change([2], "locks_lost_total", constant(4)), 1, {"node": "2"}),
    "RaftLimitIsMet": Case(
        change([2], "limit_refusals_total", rising(60, 40), limit="max_pending_proposals"),
        3,
        {"node": "2", "limit": "max_pending_proposals"},
    ),
    "RaftBacklogGrows": Case(change([1], "oldest_job_age_seconds", rising(60, 20), **MAILS), 11, {"object": "mails"}),
    "RaftJobsHaveFailed": Case(change([1], "jobs", constant(1), state="failed", **MAILS), 2, {"object": "mails"}),
    "RaftTimerHasStopped": Case(
        change([1], "timer_next_tick_timestamp_seconds", constant(START), group_kind="", timer="report"),
        7,
        {"timer": "report"},
    ),
}


def test_every_alert_has_a_case():
    assert sorted(CASES) == sorted(rule["alert"] for rule in GROUP["rules"])


def test_the_model_has_the_series_of_every_alert_with_their_real_labels():
    scrapes = Scrapes()
    scrapes.stop(2, START)  # only an impaired member has `aioraft_member_impaired`
    exported = series()
    for modelled in scrapes.series:
        assert {"cluster", "node", *dict(modelled.labels)} == exported[modelled.name]
    used = {name for rule in GROUP["rules"] for name in re.findall(r"aioraft_\w+", rule["expr"])}
    assert used <= {modelled.name for modelled in scrapes.series}


@pytest.mark.parametrize("alert", CASES)
def test_a_fault_raises_its_alert_and_no_other(check, alert):
    case = CASES[alert]
    scrapes = Scrapes()
    case.inject(scrapes)
    deadline = START + case.minutes * MINUTE
    # Without any node, the timer stops too.
    also = ["RaftTimerHasStopped"] if alert == "RaftNoNodeAnswers" else []
    check(
        scrapes,
        nothing_has_fired(START - 1),
        is_firing(deadline, alert, case.labels),
        only_these_have_fired(deadline + 10 * MINUTE, [alert, *also]),
    )


# Healthy clusters


def test_a_busy_cluster_raises_no_alert(check):
    check(Scrapes(), nothing_has_fired(90 * MINUTE))


def test_a_rare_write_that_a_scrape_finds_unapplied_raises_no_alert(check):
    scrapes = Scrapes()
    for node in NODES:
        scrapes.set(node, "commit_index", lambda now: 7 if now < START else 8)
        scrapes.set(node, "applied_index", lambda now: 7 if now < START + MINUTE else 8)
    check(scrapes, nothing_has_fired(START + 10 * MINUTE))


def test_failed_scrapes_of_a_busy_node_raise_no_alert(check):
    scrapes = Scrapes()
    scrapes.hide(2, START, START + MINUTE)
    scrapes.hide(2, START + 5 * MINUTE, START + 9 * MINUTE)
    check(scrapes, nothing_has_fired(START + 15 * MINUTE))


def test_a_rolling_restart_raises_no_alert(check):
    scrapes = Scrapes()
    scrapes.hide(1, START, prefixes=("jobs", "oldest_job", "timer"))
    scrapes.lead(2, START + 2 * MINUTE)
    for index, node in enumerate(NODES):
        stopped = START + index * 5 * MINUTE
        started = stopped + 45
        scrapes.set(node, "leader_changes_total", constant(1), started)
        scrapes.set(node, "locks_lost_total", constant(0), started)
        scrapes.set(node, "proposals_total", constant(0), started, outcome="unknown")
        scrapes.set(node, "snapshots_total", constant(0), started, event="failed")
        scrapes.set(node, "has_leader", constant(0), started, started + 15)
        scrapes.set(node, "applied_index", growing(500_000, since=started), started, started + 2 * MINUTE)
        scrapes.set(node, "queue_length", constant(500_000), started, started + 2 * MINUTE, queue="unapplied")
        scrapes.stop(node, stopped, started)
    check(scrapes, nothing_has_fired(START + 30 * MINUTE))


# Certificates


def certificates_only():
    """Return scrapes without other series, so that promtool evaluates hours quickly."""
    scrapes = Scrapes()
    scrapes.series.clear()
    return scrapes


def renewed(lifetime, *, first):
    """Return the expiry of certificates that are renewed after two thirds of their lifetime, as by cert-manager."""
    period = lifetime * 2 // 3

    def expiry(now):
        return now - (now - first) % period + lifetime

    return expiry


@pytest.mark.parametrize("lifetime", [HOUR, DAY, 7 * DAY, 14 * DAY, 30 * DAY, 90 * DAY])
def test_a_certificate_that_is_renewed_raises_no_alert(check, lifetime):
    scrapes = certificates_only()
    scrapes.use_certificates(2, lifetime=lifetime, expiry=renewed(lifetime, first=START))
    check(scrapes, nothing_has_fired(2 * HOUR))


def test_a_change_to_short_lived_certificates_raises_no_alert(check):
    scrapes = certificates_only()
    scrapes.use_certificates(2, lifetime=DAY, expiry=lambda now: 60 * DAY if now < START else START + DAY)
    check(scrapes, nothing_has_fired(HOUR))


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize(
    ("lifetime", "notice"), [(HOUR, 18 * MINUTE), (DAY, 432 * MINUTE), (14 * DAY, 6048 * MINUTE), (90 * DAY, 7 * DAY)]
)
def test_a_certificate_that_is_not_renewed_raises_the_alert_in_time(check, lifetime, notice, restarts):
    """Prometheus has never seen this certificate when it was new."""
    scrapes = certificates_only()
    scrapes.use_certificates(2, lifetime=lifetime, expiry=constant(START + notice))
    if restarts:
        scrapes.hide(2, START - 10 * MINUTE, START - 2 * MINUTE)
        scrapes.hide(2, START + 10 * MINUTE, START + 12 * MINUTE)
    check(
        scrapes,
        nothing_has_fired(START),
        is_firing(START + 6 * MINUTE, "RaftCertificateExpires", {"node": "2"}),
        is_firing(START + 18 * MINUTE, "RaftCertificateExpires", {"node": "2"}),
        is_firing(START + HOUR, "RaftCertificateExpires", {"node": "2"}),
    )


def test_a_warning_about_a_fresh_short_lived_certificate_raises_the_alert(check):
    """Its CA may be about to expire, for example."""
    scrapes = certificates_only()
    scrapes.use_certificates(2, lifetime=DAY, expiry=renewed(DAY, first=10 * MINUTE))
    scrapes.set(2, "certificates_warning", constant(1), START)
    check(scrapes, nothing_has_fired(START), is_firing(START + 6 * MINUTE, "RaftCertificateExpires", {"node": "2"}))
