"""The names of all environment variables, and the check for misspelled ones.

Settings have the sections and keys of the TOML file of `aioraft serve`. Each has a *long* variable, such as
AIORAFT_SERVE_NODE_SEEDS, and most also have a *short* one, such as AIORAFT_SEEDS. `Node.from_env`, `aioraft serve` and
the other commands often share an environment, so none of them reports a variable that belongs to another.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from .._config import TLS, Config
from .._errors import ConfigError
from .._usage_warnings import warn_of_usage

PREFIX: Final = "AIORAFT_"
"""The prefix of all variables."""

VARIABLE_PREFIX: Final = "AIORAFT_SERVE_"
"""The prefix of the long variables, before the section and the key."""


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

CONNECT: Final = "AIORAFT_CONNECT"
"""The variable with the addresses of nodes that run separately from the application."""

COMMAND_VARIABLES: Final = ("AIORAFT_NODE", "AIORAFT_CLUSTER", "AIORAFT_TLS_CA", "AIORAFT_TLS_CERT", "AIORAFT_TLS_KEY")
"""The variables that tell a command how to reach a cluster."""

_LOCK_VARIABLES: Final = ("AIORAFT_LOCK", "AIORAFT_TOKEN")
"""`aioraft lock` sets these for the program that it runs."""

_KNOWN_WITHOUT_LONG_PREFIX: Final = frozenset({*LONG_NAMES, CONNECT, *COMMAND_VARIABLES, *_LOCK_VARIABLES})

_SERVICE_LINK: Final = re.compile(r".*_(SERVICE_(HOST|PORT(_.+)?)|PORT_\d+_(TCP|UDP|SCTP)(_.+)?)", re.DOTALL)
"""Kubernetes sets such variables in pods for each Service, whose name may begin with "aioraft"."""

_SHORT_PORT_VARIABLE: Final = re.compile(r"AIORAFT_((HTTP|NODE|LISTEN|ADVERTISE)_)?PORT")
"""Names that look like a setting for a port. Other short names that end in _PORT may be the application's."""

_SIMILARITY_MIN: Final = 0.85
"""How similar a name must be to a known one to count as its misspelling, as `difflib` measures it."""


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


def setting_of(variable: str) -> tuple[str, str] | None:
    """Return the section and the key that a long or short variable sets; None if it sets none."""
    long = LONG_NAMES.get(variable, variable)
    if not long.startswith(VARIABLE_PREFIX) or _resembles_service_link(long):
        return None
    section, _, key = long.removeprefix(VARIABLE_PREFIX).lower().partition("_")
    is_object = section == "objects" and key != ""
    return (section, key) if is_object or key in SECTIONS.get(section, ()) else None


def check_names(environment: Mapping[str, str], *, is_strict: bool) -> None:
    """Raise `ConfigError` or warn for each variable that looks like a setting of a node, but is none.

    An unknown long name is an error. A misspelled short name, such as AIORAFT_SEED, is an error only if `is_strict`:
    `aioraft serve` has always started with one. So has every node with a variable for a port, which is only a warning.
    No message shows a value, which may be a secret.
    """
    # A hint keeps to the kind of names that is in use.
    suggests_short = is_strict or any(variable in LONG_NAMES for variable in environment)
    for variable in _unknown_variables(environment):
        is_long = variable.startswith(VARIABLE_PREFIX)
        if (is_long and variable.endswith("_PORT")) or _SHORT_PORT_VARIABLE.fullmatch(variable):
            hint = _port_hint(variable, suggests_short=suggests_short and not is_long)
            warn_of_usage(_ignored(variable, hint), UserWarning)
        elif is_long:
            raise ConfigError(f"the environment has {variable}: {_long_name_hint(variable)}")
        elif meant := _meant_setting(variable, suggests_short=suggests_short):
            if is_strict:
                raise ConfigError(f"the environment has {variable}: did you mean {meant}?")
            warn_of_usage(_ignored(variable, f"did you mean {meant}?"), UserWarning)


def misspelled_command_variables(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each variable that looks like one of `COMMAND_VARIABLES`, such as AIORAFT_NODES."""
    spellings = {variable.removeprefix(PREFIX): variable for variable in COMMAND_VARIABLES}
    spellings["TLS_CACERT"] = "AIORAFT_TLS_CA"  # as etcdctl and Consul call it; it is closer to TLS_CERT
    for variable in _unknown_variables(environment):
        if near := _nearest(variable.removeprefix(PREFIX).upper(), spellings):
            yield _ignored(variable, f"did you mean {spellings[near]}?")


def _unknown_variables(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield the variables with our prefix that no part of aioraft reads, and that are no service links."""
    for variable, text in environment.items():
        if not variable.startswith(PREFIX) or variable in _KNOWN_WITHOUT_LONG_PREFIX:
            continue
        if setting_of(variable) is None and not _is_service_link(variable, text):
            yield variable


def _resembles_service_link(variable: str) -> bool:
    """Whether Kubernetes could set a variable of this name. Such a variable is never a setting."""
    return variable.endswith("_PORT") or _SERVICE_LINK.fullmatch(variable) is not None


def _is_service_link(variable: str, text: str) -> bool:
    """Whether Kubernetes has set this variable. It sets NAME_PORT to a URL, whereas a user would write a number."""
    if _SERVICE_LINK.fullmatch(variable):
        return True
    return variable.endswith("_PORT") and text.startswith(("tcp://", "udp://", "sctp://"))


def _ignored(variable: str, hint: str) -> str:
    return f"{variable} is not a setting, so it is ignored: {hint}"


def _port_hint(variable: str, *, suggests_short: bool) -> str:
    """Return what to set instead of a variable whose name ends in _PORT."""
    if variable.startswith(f"{VARIABLE_PREFIX}OBJECTS_"):
        return "Kubernetes uses the names that end in _PORT, so give the object another name"
    http = f"{VARIABLE_PREFIX}HTTP_LISTEN"
    if "_HTTP_" in variable:
        return f"`aioraft serve` takes its HTTP address from {http}=HOST:PORT"
    long = f"{VARIABLE_PREFIX}NODE_{'ADVERTISE' if '_ADVERTISE_' in variable else 'LISTEN'}"
    node = SHORT_NAMES[long] if suggests_short else long
    return f"set {node}=HOST:PORT for the node, or {http}=HOST:PORT for the HTTP server of `aioraft serve`"


def _long_names() -> Iterator[tuple[str, str]]:
    """Yield the key and the long variable of each setting."""
    for section, keys in SECTIONS.items():
        for key in keys:
            yield key, f"{VARIABLE_PREFIX}{section}_{key}".upper()


def _long_name_hint(variable: str) -> str:
    near = _nearest(variable, [long for _, long in _long_names()])
    return f"did you mean {near}?" if near else f"it must be {VARIABLE_PREFIX}, a section and a key of the file"


def _meant_setting(variable: str, *, suggests_short: bool) -> str | None:
    """Return the variable of which this one is probably a misspelling; None if it resembles no setting."""
    # Map each plausible spelling of a setting, without the prefix, to its variable.
    spellings = {CONNECT.removeprefix(PREFIX): CONNECT}
    for key, long in _long_names():
        for spelling in (key.upper(), long.removeprefix(VARIABLE_PREFIX), long.removeprefix(PREFIX)):
            spellings.setdefault(spelling, long)
    typed = variable.removeprefix(PREFIX)
    near = _nearest(typed.upper(), spellings)
    if near is None:
        return None
    meant = spellings[near]
    return SHORT_NAMES.get(meant, meant) if suggests_short and not typed.startswith("SERV") else meant


def _nearest(name: str, known: Iterable[str]) -> str | None:
    import difflib  # most environments have no unknown variable

    return next(iter(difflib.get_close_matches(name, known, 1, _SIMILARITY_MIN)), None)
