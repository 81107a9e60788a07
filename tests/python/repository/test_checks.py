"""`.ci/run`: its stages, its table, and the workflow that runs them."""

import os
import shutil
import subprocess

import yaml

import checks
import stages
from stages import ROOT, Stage

MAKEFILE = """
fails:
\t@exit 3
compiles:
\t@test -e compiled || nice >compiled
needs-it: compiles
\t@echo "compiled with niceness $$(cat compiled)"
"""


def test_a_failure_hides_no_later_stage_and_compiling_ahead_yields_to_the_others(tmp_path, monkeypatch, capsys):
    (tmp_path / "Makefile").write_text(MAKEFILE)
    monkeypatch.setattr(stages, "ROOT", tmp_path)
    both = [Stage("first", "fails"), Stage("second", "needs-it", ahead="compiles")]
    assert stages.run_all(both, tmp_path / "logs") == 1
    *_, heading, first, second, _, _, summary = capsys.readouterr().out.splitlines()
    assert heading.split() == ["stage", "result", "minutes"]
    assert (first.split()[:2], second.split()[:2]) == (["first", "FAILED"], ["second", "passed"])
    assert summary.startswith("1 passed, 1 failed")
    assert "compiled with niceness 19" in (tmp_path / "logs/second.log").read_text()


def test_an_unknown_stage_is_refused_before_anything_is_made():
    done = subprocess.run([ROOT / ".ci/run", "lints", "tset"], capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    assert "there is no stage tset: the stages are lints types" in done.stderr


def test_protoc_is_hidden_and_the_tools_beside_it_are_not(tmp_path, monkeypatch):
    for name in ("tools/protoc", "tools/cargo"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "tools"))
    monkeypatch.setenv("PROTOC", str(tmp_path / "tools/protoc"))
    checks.hide_protoc(tmp_path)
    assert (shutil.which("protoc"), os.environ.get("PROTOC")) == (None, None)
    assert shutil.which("cargo")


def test_the_workflow_has_a_job_for_each_stage():
    workflow = yaml.safe_load((ROOT / ".github/workflows/checks.yml").read_text())
    assert workflow["jobs"]["checks"]["strategy"]["matrix"]["stage"] == [stage.name for stage in checks.STAGES]
