"""Scrapes Prometheus metrics, and checks queries against the series that the collector exports."""

from __future__ import annotations

import re

import prometheus_client
from prometheus_client.parser import text_string_to_metric_families

from aioraft.prometheus import RaftCollector


def scrape(registry: prometheus_client.CollectorRegistry) -> dict[tuple[str, str, str], float]:
    """Return the samples' values by name, node and the values of the other labels."""
    text = prometheus_client.generate_latest(registry).decode()
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    figures = {}
    for sample in samples:
        assert sample.labels.pop("cluster") == "aioraft.testing"
        node = sample.labels.pop("node")
        figures[sample.name, node, ",".join(sample.labels.values())] = sample.value
    assert len(figures) == len(samples)
    return figures


def series() -> dict[str, set[str]]:
    """The labels of every series that a collector can give."""
    suffixes = {"counter": ["_total"], "gauge": [""], "histogram": ["_bucket", "_count", "_sum"]}
    labels = {}
    for family in RaftCollector().describe():
        own = set(vars(family)["_labelnames"])
        for suffix in suffixes[family.type]:
            labels[family.name + suffix] = own | ({"le"} if suffix == "_bucket" else set())
    return labels


def check_query(title: str, expression: str, legend: str) -> set[str]:
    """Fail if the query names a series or label that the collector lacks. Return the series that it names."""
    known = series()
    names = set(re.findall(r"\baioraft_\w+", expression))
    assert names, title
    labels = re.findall(r"\w+", " ".join(re.findall(r"(?:by|on) \(([^)]*)\)", expression)))
    labels += re.findall(r"\{\{(\w+)\}\}", legend)
    for name in names:
        assert name in known, f"{title}: there is no {name}"
        selected = re.findall(r"(\w+)\s*=~?", " ".join(re.findall(name + r"\{([^}]*)\}", expression)))
        assert {*labels, *selected} <= known[name], f"{title}: {name} has the labels {known[name]} only"
    return names
