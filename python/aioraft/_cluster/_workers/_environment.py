"""The settings of `Node.from_env`, from the environment variables of `aioraft serve`."""

from __future__ import annotations

import dataclasses
import difflib
from collections.abc import Mapping
from typing import Any, Final

from ..._config import Config, check_data_dir
from ..._errors import ConfigError
from ..._runtime import runtime
from .._settings import (
    SECTIONS,
    VARIABLE_PREFIX,
    fill_placeholders,
    lists_members_or_seeds,
    make_config,
    node_arguments,
    parse_environment,
)
from .._start import founder_count
from ._socket import socket_path

__all__ = ["CONNECT", "Environment", "own_variables", "read_environment"]

CONNECT: Final = "AIORAFT_CONNECT"
"""The variable with the addresses of nodes that run apart from the application."""

_PREFIX: Final = "AIORAFT_"
_OF_COMMAND_LINE: Final = ("NODE", "CLUSTER", "TLS_CA", "TLS_CERT", "TLS_KEY", "LOCK", "TOKEN")
"""Variables of the command `aioraft`, without the prefix. They resemble settings, but are no mistakes."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    variables: Mapping[str, str] = dataclasses.field(repr=False)
    node: dict[str, Any] | None
    """The arguments of `Node`, except its state. None if the nodes run apart."""
    has_peers: bool
    """Whether the nodes of other machines rely on this machine's."""
    addresses: list[str]
    cluster: str
    config: Config


def own_variables() -> dict[str, str]:
    return {name: text for name, text in runtime.environment().items() if name.startswith(_PREFIX)}


def read_environment() -> Environment:
    """Raises `ConfigError`."""
    variables, of_node = own_variables(), f"{VARIABLE_PREFIX}NODE_"
    _refuse_near_misses(variables)
    is_apart = CONNECT in variables
    has_peers = lists_members_or_seeds(variables) and not is_apart
    identifying = [it for it in (f"{of_node}ID", f"{of_node}NAME") if it in variables]
    defaults: dict[str, str] = {}
    if has_peers:
        if not identifying:
            raise ConfigError(f"the environment does not say which node this is: set {of_node}NAME or {of_node}ID")
        if f"{of_node}DATA_DIR" not in variables:
            raise ConfigError(f"the environment has no {of_node}DATA_DIR: name a directory for this node only")
    elif identifying and not is_apart:  # each machine would found a cluster of its own
        raise ConfigError(f"the environment has {identifying[0]}: set {of_node}SEEDS or {of_node}MEMBERS as well")
    else:
        address = variables.get(f"{of_node}ADVERTISE") or variables.get(f"{of_node}LISTEN", "127.0.0.1:0")
        defaults = {"ID": "1", "MEMBERS": f"1={address}", "DATA_DIR": "aioraft-data/app"}
    given = parse_environment({of_node + key: text for key, text in defaults.items()} | variables)
    placeholders = {key: given["node"].get(key) for key in ("id", "name")}
    sections = {section: fill_placeholders(given.get(section, {}), placeholders) for section in SECTIONS}
    node = node_arguments(sections["node"])
    node["config"] = make_config(sections["config"], sections["tls"])
    node["data_dir"] = check_data_dir(node["data_dir"])
    node.setdefault("client_socket", socket_path(str(node["data_dir"])))
    if "seeds" in node:
        node["bootstrap_expect"] = founder_count(node["seeds"], node.get("bootstrap_expect"))
    if "url" in sections["http"]:
        node["metadata"] = {"http": sections["http"]["url"]}
    addresses = variables[CONNECT].split(",") if is_apart else [f"unix:{node['client_socket']}"]
    return Environment(
        variables=variables,
        node=None if is_apart else node,
        has_peers=has_peers,
        addresses=[it.strip() for it in addresses],
        cluster=node.get("cluster", "default"),
        config=node["config"],
    )


def _refuse_near_misses(variables: Mapping[str, str]) -> None:
    """Refuse variables such as AIORAFT_SEEDS. `parse_environment` checks only those that have the whole prefix."""
    meant = {CONNECT.removeprefix(_PREFIX): CONNECT}
    for section, keys in SECTIONS.items():
        for key in keys:
            name = f"{VARIABLE_PREFIX}{section}_{key}".upper()
            for form in (key.upper(), name.removeprefix(VARIABLE_PREFIX), name.removeprefix(_PREFIX)):
                meant.setdefault(form, name)
    for variable in variables:
        short = variable.removeprefix(_PREFIX)
        if variable.startswith(VARIABLE_PREFIX) or variable == CONNECT or short in _OF_COMMAND_LINE:
            continue
        if near := difflib.get_close_matches(short.upper(), meant, 1, 0.85):
            raise ConfigError(f"the environment has {variable}: did you mean {meant[near[0]]}?")
