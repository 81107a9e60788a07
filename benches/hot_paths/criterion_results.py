"""Prints the results of `cargo bench` in target/criterion as a table, and writes them to target/bench."""

from __future__ import annotations

import json

from benches.harness.contenders import TARGET
from benches.harness.report import machine_info, table, write_json


def read_results() -> list[dict[str, object]]:
    results = []
    for path in sorted((TARGET / "criterion").glob("*/*/new/benchmark.json")):
        benchmark = json.loads(path.read_text())
        estimates = json.loads(path.with_name("estimates.json").read_text())
        batch, ns = int(benchmark["value_str"]), float(estimates["median"]["point_estimate"])
        results.append({"path": benchmark["group_id"], "batch": batch, "us": ns / 1000, "us_each": ns / 1000 / batch})
    return sorted(results, key=lambda result: (str(result["path"]), result["batch"]))


if __name__ == "__main__":
    paths = read_results()
    titles = ("", "entries per batch", "us per batch", "us per entry", "entries per second")
    rows = [
        [result["path"], result["batch"], result["us"], result["us_each"], 1e6 / float(str(result["us_each"]))]
        for result in paths
    ]
    print(table(titles, rows))
    write_json("hot-paths", {"machine": machine_info(), "medians": paths})
