"""Files of the repository that only a release or a measurement would find to be wrong."""

from __future__ import annotations

import re
import tomllib

import pytest
from packaging.requirements import Requirement

import aioraft
import crate_licenses
from benches.comparisons import headline
from benches.harness import report
from tests import ROOT


def test_intel_macs_get_a_version_of_cryptography_that_has_a_wheel() -> None:
    pins = [Requirement(it) for it in (ROOT / ".ci/constraints.txt").read_text().splitlines() if "cryptography" in it]
    for system, machine in (("darwin", "x86_64"), ("darwin", "arm64"), ("linux", "x86_64")):
        environment = {"sys_platform": system, "platform_machine": machine}
        [pin] = (it for it in pins if it.marker is None or it.marker.evaluate(environment))
        major = int(str(pin.specifier).removeprefix("==").partition(".")[0])
        assert (major < 49) == ((system, machine) == ("darwin", "x86_64"))


@pytest.mark.parametrize(("python", "is_allowed"), [("3.13", True), ("3.14", False), ("3.15", False)])
def test_the_msgspec_that_loses_named_tuple_keys_is_excluded_where_it_does(python, is_allowed) -> None:
    listed = map(Requirement, tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"])
    applying = [it for it in listed if it.marker is None or it.marker.evaluate({"python_version": python})]
    assert all("0.20.0" in it.specifier for it in applying) == is_allowed


def test_the_advisory_about_fxhash_is_ignored_as_long_as_it_is_a_dependency() -> None:
    ignored = {it["id"] for it in tomllib.loads((ROOT / "deny.toml").read_text())["advisories"]["ignore"]}
    assert ("RUSTSEC-2025-0057" in ignored) == ('name = "fxhash"' in (ROOT / "Cargo.lock").read_text())


def test_the_readme_chart_is_drawn_from_the_published_figures() -> None:
    assert headline.readme_chart(report.PAGE.read_text(encoding="utf-8")) == headline.CHART.read_text(encoding="utf-8")


def test_the_package_the_crates_and_the_changelog_have_one_version() -> None:
    crates = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    newest = re.findall(r"^## ([\d.]+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0]
    assert aioraft.__version__ == crates == newest


@pytest.mark.slow
def test_a_wheel_gets_the_licences_of_what_it_links(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(crate_licenses, "FILE", tmp_path / "licenses")
    crate_licenses.write()
    text = crate_licenses.FILE.read_text(encoding="utf-8")
    names = set(re.findall(r"^([\w-]+) \d\S+ \(", text, re.MULTILINE))
    assert {"raft", "raft-proto", "tokio", "pyo3", "ring", "windows-sys"} <= names
    assert not {"aioraft-core", "syn", "proptest", "prost-build"} & names
    assert "Yann Collet" in text  # of the C library in lz4-sys
    assert "GNU GENERAL PUBLIC LICENSE" not in text  # of LZ4's programs, which are not linked


def test_tests_share_helpers_only_through_packages() -> None:
    """No file imports a test file, or makes a folder of helpers importable by changing `sys.path`."""
    forbidden = re.compile(r"^ *from tests\b.*\btest_|^sys\.path.*__file__", re.MULTILINE)
    files = [*(ROOT / "tests").rglob("*.py"), *(ROOT / "benches").rglob("*.py")]
    assert [file.name for file in files if forbidden.search(file.read_text(encoding="utf-8"))] == []
