"""Parses the values of environment variables for `Node.from_env`, `aioraft serve` and the other commands.

`_env_names` has their names. A value with which a released version starts must keep its meaning, even if it was a
mistake: a node would otherwise get another name, directory or token. Such a value only causes a warning,
unless it would create a data directory.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import re
from collections.abc import Generator, Mapping
from typing import Any, Final, cast

from .._config import TLS, Config
from .._durations import UNITS, parse_duration
from .._errors import ConfigError, safe_repr
from .._paths import SUBSTITUTION, expand_path
from .._usage_warnings import warn_of_usage
from ._env_names import LONG_NAMES, check_names, node_variable, setting_of

_COMMENT: Final = re.compile(r"\s#|#\s")
"""After a value in quotes, systemd drops the space before the "#"."""

_IF_IN_USE: Final = ". If a node has run with this value, its name and its data directory path must stay the same"

_OPTIONAL_KEYS: Final = frozenset(
    {"anonymous", *(field.name for field in dataclasses.fields(Config) if "None" in str(field.type))}
)
"""The keys of the sections `tls` and `config` that may be None. TOML has no null, so `false` stands for None there."""

_DURATION_KEYS: Final = frozenset(
    {"forget_after", *(field.name for field in dataclasses.fields(Config) if "float" in str(field.type))}
)
"""The keys of the sections `node` and `config` whose values may have a unit."""

_USUAL_RETENTION_MIN_S: Final = 600
"""A shorter history is over before a mistake is noticed, so such a number was probably meant in hours or days."""


def parse_environment(environment: Mapping[str, str], *, is_strict: bool = False) -> dict[str, dict[str, Any]]:
    """Return the settings from the environment, by section. Raises `ConfigError`.

    `is_strict` makes a misspelled short name an error instead of a warning.
    """
    check_names(environment, is_strict=is_strict)
    sections: dict[str, dict[str, Any]] = {}
    for variable, text in environment.items():
        setting = setting_of(variable)
        # If a setting has both its short and its long variable, the long one wins.
        if setting is None or (variable in LONG_NAMES and LONG_NAMES[variable] in environment):
            continue
        section, key = setting
        value = _read_variable(variable, section, key, text)
        # The comment after a number, a duration or a flag has been dropped.
        if isinstance(value, str | list | dict):
            warn_if_unprocessed(variable, text, is_secret=key == "token")
        sections.setdefault(section, {})[key] = value
    return sections


def local_data_dir(environment: Mapping[str, str]) -> str | None:
    """Return the data directory that `Node.from_env` takes from these variables; None if they name none.

    Other variables are not checked, because they do not concern a command. Raises `ConfigError`.
    """
    node: dict[str, Any] = {}
    for key in ("id", "name", "data_dir"):
        typed = node_variable(environment, key) or ""
        if unquote(typed):
            node[key] = _read_variable(key, "node", key, typed)
    if "data_dir" not in node:
        return None
    return expand_path("data_dir", _fill_placeholders({"data_dir": node["data_dir"]}, node)["data_dir"])


def command_variable(environment: Mapping[str, str], variable: str) -> str | None:
    """Return the value of one of `COMMAND_VARIABLES`; None if it is unset or empty."""
    typed = environment.get(variable, "")
    # A cluster or a file may really have quotes or whitespace in its name.
    if variable == "AIORAFT_CLUSTER" or (variable.startswith("AIORAFT_TLS_") and os.path.exists(typed)):
        return typed or None
    return unquote(typed) or None


def cluster_variable_warning(environment: Mapping[str, str]) -> str | None:
    """Return a warning if AIORAFT_CLUSTER probably has more than the cluster's name; otherwise None."""
    variable = "AIORAFT_CLUSTER"
    typed = environment.get(variable, "")
    if unquote(typed) != typed:
        return (
            f"{variable} = {safe_repr(typed)}: its quotes or whitespace are treated as part of the cluster's name, "
            "whereas a node removes them from its variables: write the plain name"
        )
    return _describe_unprocessed(variable, typed, is_secret=False)


def warn_if_unprocessed(variable: str, text: str, *, is_secret: bool = False) -> None:
    """Warn of what a shell would have removed or replaced. systemd and `docker run --env-file` do neither.

    The value stays as it is: a node that has run with it would get another name, or another directory.
    """
    if problem := _describe_unprocessed(variable, text, is_secret=is_secret):
        warn_of_usage(problem + _IF_IN_USE, UserWarning)


def _describe_unprocessed(variable: str, text: str, *, is_secret: bool) -> str | None:
    """Describe the comment or the substitution in a value; None if it has neither."""
    if _COMMENT.search(text):
        return f"{variable} has a comment, which is treated as part of its value: put it on its own line"
    # A random secret may contain a "$". `Token` recognizes one that is a placeholder.
    if not is_secret and (found := SUBSTITUTION.search(text)):
        return (
            f"{variable} has {found[0]}, which was not expanded by a shell, so it is used literally: write the plain "
            "value"
        )
    return None


def unquote(text: str) -> str:
    """Strip whitespace and enclosing quotes, which some readers of env files keep, such as `docker run --env-file`."""
    text = text.strip()
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" and text[0] not in text[1:-1]
    return text[1:-1].strip() if is_quoted else text


def split_list(text: str) -> list[str]:
    """Return the comma-separated items of `text`, unquoted, without the empty ones."""
    return [part for item in unquote(text).split(",") if (part := unquote(item))]


def read_list(variable: str, text: str) -> list[str]:
    """Return the items in the value of `variable`. Raises `ConfigError` if there is none."""
    if parts := split_list(text):
        return parts
    raise _empty_error(variable)


def _empty_error(variable: str) -> ConfigError:
    """Return the error for an empty variable. That is often a failed substitution, so no default takes its place."""
    return ConfigError(f"the environment has an empty {variable}: give it a value, or unset it")


def _read_members(variable: str, text: str) -> dict[str, str]:
    """Parse "1=host:port,2=host:port" into addresses by ID, with the IDs as text, as a TOML file has them."""
    members: dict[str, str] = {}
    for number, _, address in (item.partition("=") for item in read_list(variable, text)):
        if (key := unquote(number).lstrip("0") or "0") in members:
            raise ConfigError(f"{variable} has the ID {safe_repr(key)} twice: each member needs a unique ID")
        members[key] = unquote(address)
    return members


def _read_data_dir(variable: str, typed: str) -> str:
    """Return the path in a variable without its quotes. Raises `ConfigError` if a shell should have expanded it."""
    if os.path.isdir(typed):  # an earlier release took the text as it is, so the data may be there
        return typed
    path = unquote(typed)
    if path[0] in "'\"$" or path[-1] in "'\"":
        raise ConfigError(
            f"{variable} = {safe_repr(typed)}: this value was not expanded by a shell, so write the plain path"
        )
    if _COMMENT.search(path) and not _exists_for_any_node(path):
        raise ConfigError(f"{variable} has a comment, which would be part of the path: put it on its own line")
    return path


def _exists_for_any_node(path: str) -> bool:
    """Return whether a path exists, with any values for its placeholders."""
    import glob  # only a mistaken value needs it

    return bool(glob.glob(glob.escape(path).replace("{id}", "*").replace("{name}", "*")))


def _read_variable(variable: str, section: str, key: str, typed: str) -> Any:
    """Parse the raw text `typed` of a variable into the type that its key has in a TOML file. Strings need
    no quotes.
    """
    if (section, key) == ("http", "token"):
        return typed
    text = unquote(typed)
    if section == "objects":  # the key is the object's name, which may equal that of a setting
        return text
    if not text and section in ("node", "tls", "config"):
        raise _empty_error(variable)
    # The errors of `from_env` recommend None for these keys, and those of `aioraft serve` recommend false.
    if key in _OPTIONAL_KEYS and text.lower() in ("none", "false"):
        return False
    if key == "seeds":
        return read_list(variable, text)
    if key == "members":
        return _read_members(variable, text)
    if (section, key) == ("node", "data_dir"):
        return _read_data_dir(variable, typed.strip())
    if key in _DURATION_KEYS:
        duration = parse_duration(unquote(text.partition("#")[0]))
        if duration is not None:
            return duration
    if section == "config" or key in ("id", "bootstrap_expect", "insecure", "voters", "priority", "forget_after"):
        import tomllib

        is_flag = text.lower() in ("true", "false")
        try:
            return tomllib.loads(f"value = {text.lower() if is_flag else text}")["value"]
        except tomllib.TOMLDecodeError:
            pass  # keep it as a string: if the key needs another type, its own check reports that
    return text


def complete_sections(sections: Mapping[str, dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return the merged settings of a node with their placeholders filled, and with the default of `bootstrap_expect`.

    Raises `ConfigError`.
    """
    from ._startup import bootstrap_expect_or_default  # commands that run no node start faster without it

    completed = {name: _fill_placeholders(section, sections["node"]) for name, section in sections.items()}
    node = completed["node"]
    if "seeds" in node:
        node["bootstrap_expect"] = bootstrap_expect_or_default(node["seeds"], node.get("bootstrap_expect"))
    return completed


def _fill_placeholders(section: dict[str, Any], node: Mapping[str, object]) -> dict[str, Any]:
    """Replace `{id}` and `{name}` in the strings of a section by the values in the section `node`."""
    filled = dict(section)
    for key, value in section.items():
        for name in ("id", "name"):
            replacement = node.get(name)
            if isinstance(value, str) and f"{{{name}}}" in value:
                if replacement is None:
                    text = f"{key} = {safe_repr(value)}" if key != "token" else key
                    raise ConfigError(f"{text} has a {{{name}}}, and this node has no {name}")
                filled[key] = filled[key].replace(f"{{{name}}}", str(replacement))
    return filled


def _with_durations(section: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return a section with a `timedelta` for each duration that is still text. Errors have `prefix` before the key."""
    parsed = dict(section)
    for key, value in section.items():
        if key in _DURATION_KEYS and isinstance(value, str):
            parsed[key] = parse_duration(value)
            if parsed[key] is None:
                raise ConfigError(
                    f"{prefix}{key} = {safe_repr(value)}: it must be a number of seconds, or a number with one unit "
                    f'({UNITS}), such as "5min"'
                )
    return parsed


def node_arguments(node: dict[str, Any]) -> dict[str, Any]:
    """Convert the section `node` into arguments of `Node`: parse its durations, and make the member IDs integers."""
    node = _with_durations(node)
    members = node.get("members")
    if isinstance(members, dict):  # TOML keys are strings, but ids are numbers
        by_text = cast("dict[str, Any]", members)
        node["members"] = {int(key) if key.isdecimal() else key: address for key, address in by_text.items()}
    return node


def make_config(
    config: dict[str, Any], tls: dict[str, Any], base: Config | None = None, *, no_ca: str = "[tls] has no ca"
) -> Config:
    """Return the `Config` for the sections `config` and `tls`. Raises `ConfigError`.

    `base` supplies the fields that they omit. `no_ca` begins the error message for a missing CA.
    """
    base = base or Config()
    tls = _false_as_none(tls)
    # The TLS settings override the base's field by field. If they turn TLS on, the base's `insecure` is dropped,
    # because `Config` rejects the two together.
    if base.tls is not None:
        tls = base.tls._arguments() | tls
    elif tls:
        config = {"insecure": False} | config
    if tls and "ca" not in tls:
        raise ConfigError(f"{no_ca}: specify the CA certificate file")
    given = _false_as_none(_with_durations(config, "Config."))
    made = dataclasses.replace(base, **given, tls=TLS(**tls) if tls else None)
    _warn_if_retention_lacks_unit(given.get("log_retention"))
    return made


@contextlib.contextmanager
def naming_config_variable(environment: Mapping[str, str]) -> Generator[None]:
    """Add the name of the variable to a `ConfigError` about the value that it has given to a field of `Config`."""
    try:
        yield
    except ConfigError as error:
        if found := re.match(r"Config\.(\w+) = ", str(error)):
            variables = [name for name in environment if setting_of(name) == ("config", found[1])]
            if variables:
                # If the field has both its short and its long variable, the long one has set it.
                raise ConfigError(f"{error} (set by {max(variables, key=len)})") from None
        raise


def _false_as_none(section: dict[str, Any]) -> dict[str, Any]:
    return {key: None if value is False and key in _OPTIONAL_KEYS else value for key, value in section.items()}


def _warn_if_retention_lacks_unit(retention: object) -> None:
    """Warn of a `log_retention` that is a small bare number: it counts as seconds, but was probably meant as hours or
    days.
    """
    if isinstance(retention, int | float) and 0 < retention < _USUAL_RETENTION_MIN_S:
        warn_of_usage(
            f"Config.log_retention = {retention:g} means {retention:g} seconds, too short to undo a mistake: write "
            f'"{retention:g}d" for days, "{retention:g}h" for hours, or "{retention:g}s" if seconds were meant',
            UserWarning,
        )
