"""Durations with units, in variables, files and options."""

import argparse
import dataclasses
import datetime

import pytest

import aioraft
from aioraft import _cli
from aioraft._binding._cluster._workers._settings_from_env import read_environment
from aioraft._cli._server._settings import read_settings
from tests.support.documents import blocks

pytestmark = [pytest.mark.unit, pytest.mark.filterwarnings("error")]

NODE = '[node]\nid = 1\nmembers = {1 = "127.0.0.1:7401"}\ndata_dir = "data"\n'
DURATIONS = [field.name for field in dataclasses.fields(aioraft.Config) if "float" in str(field.type)]


@pytest.fixture(params=["from_env", "variable of serve", "file of serve"])
def config_with(request, monkeypatch):
    """Return what makes a `Config` from one key and its text."""

    def read(key, text):
        if request.param == "from_env":
            monkeypatch.setenv(f"AIORAFT_{key.upper()}", text)
            return read_environment({}).config
        if request.param == "variable of serve":
            return read_settings(NODE, environment={f"AIORAFT_SERVE_CONFIG_{key.upper()}": text}).config
        value = text if text.isdigit() or text == "false" else f'"{text}"'
        return read_settings(f"{NODE}[config]\n{key} = {value}").config

    return read


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("250ms", 0.25), ("1.5s", 1.5), (".5s", 0.5), ("5min", 300), ("48 h", 172_800), ("2d", 172_800), ("1000s", 1000)],
)
def test_each_unit_is_read_and_not_suspected_of_being_milliseconds(config_with, text, seconds):
    assert config_with("read_timeout", text).read_timeout == seconds


@pytest.mark.parametrize("key", DURATIONS)
def test_every_duration_of_config_takes_a_unit(config_with, key):
    text, seconds = ("200ms", 0.2) if key == "heartbeat_interval" else ("0.5min", 30)
    assert getattr(config_with(key, text), key) == seconds


def test_forget_after_takes_a_unit(monkeypatch):
    monkeypatch.setenv("AIORAFT_FORGET_AFTER", "1h")
    assert read_environment({}).node["forget_after"] == datetime.timedelta(hours=1)
    assert read_settings(f'{NODE}forget_after = "1h"').node["forget_after"] == datetime.timedelta(hours=1)


@pytest.mark.parametrize("text", ["2d # two days", '"2d"', "'2d' # two days"])
def test_a_duration_may_have_quotes_and_a_comment_as_a_number_may(monkeypatch, text):
    monkeypatch.setenv("AIORAFT_LOG_RETENTION", text)
    assert read_environment({}).config.log_retention == 172_800


@pytest.mark.parametrize("text", ["5m", "2w", "2 days", "1h30min", "-1h", "d", "1,5h"])
def test_the_error_for_another_text_lists_the_units(config_with, text):
    with pytest.raises(aioraft.ConfigError, match=f"log_retention = '{text}'.*ms, s, min, h or d"):
        config_with("log_retention", text)


@pytest.mark.parametrize("text", ["2h", "9" * 400 + "d"], ids=["hours", "overflow"])
def test_a_unit_does_not_widen_the_range(config_with, text):
    with pytest.raises(aioraft.ConfigError, match="election_timeout"):
        config_with("election_timeout", text)


def test_other_settings_take_no_unit(config_with):
    with pytest.raises(aioraft.ConfigError, match="log_bytes"):
        config_with("log_bytes", "2d")


@pytest.mark.parametrize("text", ["2", "48", "599"])
def test_a_short_retention_without_a_unit_draws_a_warning(config_with, text):
    with pytest.warns(UserWarning, match=f'log_retention.*"{text}d"') as caught:
        assert config_with("log_retention", text).log_retention == int(text)
    assert len(caught) == 1


@pytest.mark.parametrize(("text", "seconds"), [("30s", 30), ("600", 600), ("false", None)])
def test_other_retentions_draw_none(config_with, text, seconds):
    assert config_with("log_retention", text).log_retention == seconds


def test_a_retention_that_a_variable_overrides_is_not_judged():
    settings = read_settings(f"{NODE}[config]\nlog_retention = 2", environment={"AIORAFT_LOG_RETENTION": "2d"})
    assert settings.config.log_retention == 172_800


def test_the_production_page_keeps_a_history(config_with):
    variables = dict(line.split("=", 1) for line in blocks("docs/guide/production.md", "ini")[0].splitlines())
    assert config_with("log_retention", variables["AIORAFT_LOG_RETENTION"]).log_retention == 172_800


def parsed(command, *arguments) -> argparse.Namespace:
    return _cli._parse_arguments([command, "--node", "127.0.0.1:7401", *arguments])


def test_options_take_the_same_units(capsys):
    assert parsed("status", "--timeout", "500ms").timeout == 0.5
    assert parsed("put", "key", "value", "--ttl", "2d").ttl == 172_800
    lock = parsed("lock", "name", "--timeout", "0s", "--ttl", "1min", "--", "true")
    assert (lock.timeout, lock.ttl) == (0, 60)
    for text in ("5m", "0s"):
        with pytest.raises(SystemExit):
            parsed("status", "--timeout", text)
        assert "ms, s, min, h or d" in capsys.readouterr().err


def test_an_option_with_a_unit_is_not_suspected_of_being_milliseconds():
    assert parsed("lock", "name", "--ttl", "25min", "--", "true").ttl == 1500
