"""Parses the environment variables of `aioraft serve` and `Node.from_env` into settings.

Settings have the sections and keys of the TOML file of `aioraft serve`. Each has a *long* variable, such as
AIORAFT_SERVE_NODE_SEEDS, and most also have a *short* one, such as AIORAFT_SEEDS.
"""

from __future__ import annotations

import dataclasses
import os
import re
from collections.abc import Mapping
from typing import Any, Final, cast

from .._config import TLS, Config
from .._durations import UNITS, parse_duration
from .._errors import ConfigError, safe_repr
from .._usage_warnings import warn_of_usage

VARIABLE_PREFIX: Final = "AIORAFT_SERVE_"
"""The prefix of environment variables, before the section and the key."""


def _field_names(kind: type[Any]) -> tuple[str, ...]:
    """Return the names of a dataclass's fields, which are the keys of its section."""
    return tuple(field.name for field in dataclasses.fields(kind))


SECTIONS: Final[Mapping[str, tuple[str, ...]]] = {
    "node": (
        *("members", "id", "name", "seeds", "bootstrap_expect"),
        *("data_dir", "cluster", "listen", "advertise", "client_socket"),
        *("voters", "zone", "priority", "forget_after"),
    ),
    "http": ("listen", "url", "token", "insecure"),
    "log": ("level",),
    "tls": _field_names(TLS),
    "config": tuple(name for name in _field_names(Config) if name != "tls"),
}
"""The keys that each section of the file may have. The section `objects` is left out: users choose its keys."""

ALL_SECTIONS: Final = (*SECTIONS, "objects")

SHORT_NAMES: Final = {
    f"{VARIABLE_PREFIX}{section}_{key}".upper(): f"AIORAFT_{prefix}{key}".upper()
    for section, prefix in (("node", ""), ("config", ""), ("tls", "node_"))
    for key in SECTIONS[section]
} | {f"{VARIABLE_PREFIX}NODE_CLUSTER": "AIORAFT_NODE_CLUSTER", f"{VARIABLE_PREFIX}HTTP_URL": "AIORAFT_HTTP_URL"}
"""The short name of each variable that `from_env` reads. None may be a variable of the command line, as AIORAFT_CLUSTER
and AIORAFT_TLS_CERT are: an operator's shell must not configure a node."""

LONG_NAMES: Final = {short: long for long, short in SHORT_NAMES.items()}

_KUBERNETES_VARIABLE: Final = re.compile(r".*_(SERVICE_(HOST|PORT(_.+)?)|PORT(_\d+_(TCP|UDP|SCTP)(_.+)?)?)")
"""Kubernetes sets such variables in pods, for a Service whose name begins with "aioraft-serve". They are ignored."""

_COMMENT: Final = re.compile(r"\s#|#\s")
"""After a value in quotes, systemd drops the space before the "#"."""

_SUBSTITUTION: Final = re.compile(r"\$(\{[^}]*\}|\([^)]*\)|[A-Za-z_]\w*)|`[^`]+`")

_IF_IN_USE: Final = ". If a node has run with this value, its name and its data directory path must stay the same"

_OPTIONAL_CONFIG_KEYS: Final = frozenset(
    field.name for field in dataclasses.fields(Config) if "None" in str(field.type)
)
"""The keys of `Config` that may be None. TOML has no null, so `false` stands for None there."""

_DURATION_KEYS: Final = frozenset(
    {"forget_after", *(field.name for field in dataclasses.fields(Config) if "float" in str(field.type))}
)
"""The keys of the sections `node` and `config` whose values may have a unit."""

_USUAL_RETENTION_MIN_S: Final = 600
"""A shorter history is over before a mistake is noticed, so such a number was probably meant in hours or days."""


def node_variable(environment: Mapping[str, str], key: str) -> str | None:
    """Return the value of the long or else the short variable for a key of the section `node`; None if
    neither is set.
    """
    long = f"{VARIABLE_PREFIX}NODE_{key.upper()}"
    return environment.get(long, environment.get(SHORT_NAMES[long]))


def variable_name(environment: Mapping[str, str], key: str, section: str = "node") -> str:
    """Return the variable that a message should name: the short one, unless the environment uses long names.

    A long name wins over a short one, and a short one would prevent a rollback to an earlier release.
    """
    long = f"{VARIABLE_PREFIX}{section}_{key}".upper()
    return long if any(name in SHORT_NAMES for name in environment) else SHORT_NAMES[long]


def lists_members_or_seeds(environment: Mapping[str, str]) -> bool:
    """Whether environment variables list the members or the seeds. Then no settings file is needed."""
    return any(node_variable(environment, key) is not None for key in ("members", "seeds"))


def parse_environment(environment: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    """Return the settings from the environment, by section. Raises `ConfigError` for unknown variables."""
    sections: dict[str, dict[str, Any]] = {}
    for variable, text in environment.items():
        # If a setting has both its short and its long variable, the long one wins.
        if (long := LONG_NAMES.get(variable, variable)) != variable and long in environment:
            continue
        section, _, key = long.removeprefix(VARIABLE_PREFIX).lower().partition("_")
        if not long.startswith(VARIABLE_PREFIX) or _KUBERNETES_VARIABLE.fullmatch(variable):
            continue
        if section not in ALL_SECTIONS or not key or (section in SECTIONS and key not in SECTIONS[section]):
            import difflib

            known = [
                f"{VARIABLE_PREFIX}{section_name}_{key}".upper()
                for section_name, keys in SECTIONS.items()
                for key in keys
            ]
            near = difflib.get_close_matches(variable, known, 1, 0.85)
            hint = (
                f"did you mean {near[0]}?" if near else f"it must be {VARIABLE_PREFIX}, a section and a key of the file"
            )
            raise ConfigError(f"the environment has {variable}: {hint}")
        value = _read_variable(variable, section, key, text)
        # The comment after a number, a duration or a flag has been dropped.
        if isinstance(value, str | list | dict):
            warn_if_unprocessed(variable, text, is_secret=key == "token")
        sections.setdefault(section, {})[key] = value
    return sections


def warn_if_unprocessed(variable: str, text: str, *, is_secret: bool = False) -> None:
    """Warn of what a shell would have removed or replaced. systemd and `docker run --env-file` do neither.

    The value stays as it is: a node that has run with it would get another name, or another directory.
    """
    if _COMMENT.search(text):
        warn_of_usage(
            f"{variable} has a comment, which is treated as part of its value: put it on its own line{_IF_IN_USE}",
            UserWarning,
        )
    # A random secret may contain a "$". `strip_token` warns of one that is nothing but a variable.
    elif not is_secret and (found := _SUBSTITUTION.search(text)):
        warn_of_usage(
            f"{variable} has {found[0]}, which was not expanded by a shell, so it is used literally: write the plain "
            f"value{_IF_IN_USE}",
            UserWarning,
        )


def unquote(text: str) -> str:
    """Strip whitespace and enclosing quotes, which some readers of env files keep, such as `docker run --env-file`."""
    text = text.strip()
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" and text[0] not in text[1:-1]
    return text[1:-1].strip() if is_quoted else text


def split_list(variable: str, text: str) -> list[str]:
    """Return the comma-separated items in the value of `variable`, unquoted. Raises `ConfigError` if there is none."""
    if parts := [part for item in unquote(text).split(",") if (part := unquote(item))]:
        return parts
    raise _empty_error(variable)


def _empty_error(variable: str) -> ConfigError:
    """Return the error for an empty variable. That is often a failed substitution, so no default takes its place."""
    return ConfigError(f"the environment has an empty {variable}: give it a value, or unset it")


def _read_members(variable: str, text: str) -> dict[str, str]:
    """Parse "1=host:port,2=host:port" into addresses by ID, with the IDs as text, as a TOML file has them."""
    members: dict[str, str] = {}
    for number, _, address in (item.partition("=") for item in split_list(variable, text)):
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
    return path


def _read_variable(variable: str, section: str, key: str, typed: str) -> Any:
    """Parse the raw text `typed` of a variable into the type that its key has in a TOML file. Strings need
    no quotes.
    """
    if key == "token":
        return typed
    text = unquote(typed)
    if not text and section in ("node", "tls", "config"):
        raise _empty_error(variable)
    if key == "seeds":
        return split_list(variable, text)
    if key == "members":
        return _read_members(variable, text)
    if (section, key) == ("node", "data_dir"):
        return _read_data_dir(variable, typed.strip())
    if section != "objects" and key in _DURATION_KEYS:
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


def fill_placeholders(section: dict[str, Any], placeholders: Mapping[str, object]) -> dict[str, Any]:
    """Replace `{id}` and `{name}` in the strings of a section by the node's id and name."""
    filled = dict(section)
    for key, value in section.items():
        for name, replacement in placeholders.items():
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
    # The TLS settings override the base's field by field. If they turn TLS on, the base's `insecure` is dropped,
    # because `Config` rejects the two together.
    if base.tls is not None:
        tls = base.tls._arguments() | tls
    elif tls:
        config = {"insecure": False} | config
    if tls and "ca" not in tls:
        raise ConfigError(f"{no_ca}: specify the CA certificate file")
    given: dict[str, Any] = {
        key: None if value is False and key in _OPTIONAL_CONFIG_KEYS else value
        for key, value in _with_durations(config, "Config.").items()
    }
    made = dataclasses.replace(base, **given, tls=TLS(**tls) if tls else None)
    _warn_if_retention_lacks_unit(given.get("log_retention"))
    return made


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
