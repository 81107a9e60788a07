"""Evaluates the example's alerts on modelled scrapes, with `promtool test rules`."""

from __future__ import annotations

import json
import os
import pathlib
import shutil
import subprocess
from typing import Any

from tests import ROOT
from tests.alerts.scrapes import NODES, Scrapes, Series, Values

RULES = ROOT / "examples/prometheus/aioraft.yaml"


def find_promtool() -> str:
    """Prefer the promtool beside the Prometheus that `make test-alerts` has chosen."""
    folders = [os.path.dirname(os.environ.get("PROMETHEUS", "")), os.environ["PATH"]]
    found = shutil.which("promtool", path=os.pathsep.join(filter(None, folders)))
    assert found is not None, "there is no promtool on PATH, or beside the program in PROMETHEUS="
    return found


def nothing_has_fired(until: int) -> dict[str, Any]:
    return only_these_have_fired(until, [])


def only_these_have_fired(until: int, alerts: list[str]) -> dict[str, Any]:
    return {
        "expr": f'group by (alertname) (count_over_time(ALERTS{{alertstate="firing"}}[{until + 1}s]))',
        "eval_time": f"{until}s",
        "exp_samples": [{"labels": selector("", {"alertname": alert}), "value": 1} for alert in alerts],
    }


def is_firing(at: int, alert: str, labels: dict[str, str]) -> dict[str, Any]:
    """Expect that `alert` fires exactly once, and has these labels among others."""
    labels = {"cluster": "shop"} | labels
    return {
        "expr": f'count by ({", ".join(labels)}) (ALERTS{{alertname="{alert}", alertstate="firing"}})',
        "eval_time": f"{at}s",
        "exp_samples": [{"labels": selector("", labels), "value": 1}],
    }


def selector(name: str, labels: dict[str, str]) -> str:
    """Write a series' name and labels. Prometheus drops a label whose value is empty."""
    pairs = ", ".join(f'{label}="{value}"' for label, value in labels.items() if value)
    return f"{name}{{{pairs}}}"


def input_series(series: Series, values: Values, step: int, until: int) -> dict[str, str]:
    """Scrape each node at its own step of the interval, as Prometheus does.

    Scrapes that coincide with evaluations would put one more sample into each range than it has in production.
    """
    samples = []
    was_exported = False
    for index in range(until // step + 1):
        if index % len(NODES) != series.node % len(NODES):
            samples.append("_")
            continue
        value = values(index * step)
        if value is not None:
            samples.append(str(value))
        else:
            samples.append("stale" if was_exported else "_")
        was_exported = value is not None
    labels = {"cluster": "shop", "node": str(series.node), "instance": f"host-{series.node}", **dict(series.labels)}
    return {"series": selector(series.name, labels), "values": " ".join(samples)}


def check(scrapes: Scrapes, interval: int, expectations: list[dict[str, Any]], folder: pathlib.Path) -> None:
    """Scrape and evaluate every `interval` seconds, and fail unless all expectations hold."""
    step = interval // len(NODES)
    until = max(int(expectation["eval_time"].removesuffix("s")) for expectation in expectations)
    test = {
        "interval": f"{step}s",
        "input_series": [input_series(series, values, step, until) for series, values in scrapes.series.items()],
        "promql_expr_test": expectations,
    }
    file = folder / "test.yaml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": f"{interval}s", "tests": [test]}))
    done = subprocess.run([find_promtool(), "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
