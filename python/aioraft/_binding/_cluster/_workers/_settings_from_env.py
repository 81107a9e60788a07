"""The settings of `Node.from_env`, from the environment variables of `aioraft serve`."""

from __future__ import annotations

import dataclasses
import functools
import os
from collections.abc import Mapping, Sequence
from typing import Any

from ..._config import Config, check_data_dir, check_socket_path
from ..._errors import ConfigError, safe_repr
from ..._runtime import runtime
from .._client import _check_addresses
from .._default_directory import DEFAULT_DIR, default_directory
from .._env_names import CONNECT, PREFIX, SECTIONS, variable_name
from .._env_settings import (
    complete_sections,
    make_config,
    naming_config_variable,
    node_arguments,
    parse_environment,
    read_list,
    warn_if_unprocessed,
)
from .._startup import is_initial_member
from .._voter_policy import PolicySettings
from ._socket import socket_path


class Defaults(PolicySettings, total=False):
    """The arguments of `Node` that `from_env` takes."""

    id: int
    members: Mapping[int, str]
    name: str
    seeds: Sequence[str]
    bootstrap_expect: int
    data_dir: str | os.PathLike[str]
    listen: str
    advertise: str
    client_socket: str | os.PathLike[str]
    metadata: Mapping[str, str]
    cluster: str
    config: Config


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The checked settings of one worker: its environment variables, merged with the defaults given to `from_env`."""

    variables: Mapping[str, str] = dataclasses.field(repr=False)
    defaults: Defaults
    node: dict[str, Any] | None
    """The arguments of `Node`, except its state. None with AIORAFT_CONNECT, where the nodes run separately."""
    has_peers: bool
    """Whether the nodes of other machines rely on this machine's."""
    has_implicit_port: bool
    """Whether no setting gives the node an address. Its port then admits only its own user and root."""
    names_directory: bool
    """Whether a variable has the whole path of the data directory."""
    has_default_directory: bool
    """Whether the machine's node has a data directory that neither a variable nor an argument names."""
    is_temporary: bool
    """Whether that directory belongs to a test run."""
    addresses: list[str]
    """The addresses to which the worker's client connects."""
    cluster: str
    config: Config

    @property
    def inputs(self) -> tuple[Mapping[str, str], Defaults, bool]:
        """All that decides these settings, except the working directory."""
        return self.variables, self.defaults, self.is_temporary

    @property
    def data_dir(self) -> str | None:
        """The data directory of the machine's node; None if the nodes run separately from the application."""
        return None if self.node is None else str(self.node["data_dir"])

    @property
    def is_listed_as_initial_member(self) -> bool:
        """Whether the settings list this node among the initial members, without which the cluster cannot form."""
        node = self.node
        if node is None or not self.has_peers:
            return False
        if "seeds" not in node:  # it is one of the `members`
            return True
        return is_initial_member(node["name"], node["seeds"], node["bootstrap_expect"], node.get("advertise"))


def member_of(settings: Mapping[str, Any]) -> str:
    """Return which member the arguments of a `Node` describe.

    Messages show this text. `EndpointFile` and `AdmissionRecord` also store and compare it, so its wording must stay.
    """
    return f"node {settings['name']!r}" if "name" in settings else f"node {settings.get('id')}"


def own_variables() -> dict[str, str]:
    """Return this process's environment variables that begin with AIORAFT_."""
    return {name: text for name, text in runtime.environment().items() if name.startswith(PREFIX)}


def read_environment(defaults: Defaults) -> Environment:
    """Return the settings of a worker: the environment variables, and `defaults` where none is set.

    Without members or seeds, they describe a single-node cluster on loopback. Raises `ConfigError`.
    """
    variables = own_variables()
    given = parse_environment(variables, is_strict=True)
    is_client_only = CONNECT in variables
    from_variables = node_arguments(given.get("node", {}))
    node = _applicable_defaults(defaults, from_variables) | from_variables
    has_peers = ("members" in node or "seeds" in node) and not is_client_only
    if is_client_only:
        warn_if_unprocessed(CONNECT, variables[CONNECT])
    else:
        _check_identity(node, variables, has_peers=has_peers)
    has_default_directory = "data_dir" not in node and not is_client_only
    default_dir = default_directory() if has_default_directory else DEFAULT_DIR
    has_implicit_port = not (has_peers or node.get("advertise") or "listen" in node)
    if not has_peers:
        address = node.get("advertise") or node.get("listen", "127.0.0.1:0")
        node = {"id": 1, "members": {1: address}, "data_dir": default_dir} | node
    given["node"] = node
    sections = complete_sections({section: given.get(section, {}) for section in SECTIONS})
    node = sections["node"]
    no_ca = f"the environment has no {variable_name(variables, 'ca', 'tls')}"
    with naming_config_variable(variables):
        node["config"] = make_config(sections["config"], sections["tls"], node.get("config"), no_ca=no_ca)
    node["data_dir"] = check_data_dir(node["data_dir"])
    client_socket = node.get("client_socket") or socket_path(str(node["data_dir"]))
    if is_client_only:
        addresses = _check_addresses(read_list(CONNECT, variables[CONNECT]))
    else:
        node["client_socket"] = check_socket_path("client_socket", client_socket)
        addresses = [f"unix:{node['client_socket']}"]
    if "url" in sections["http"]:
        node["metadata"] = {**node.get("metadata", {}), "http": sections["http"]["url"]}
    return Environment(
        variables=variables,
        defaults=defaults,
        node=None if is_client_only else node,
        has_peers=has_peers,
        has_implicit_port=has_implicit_port,
        names_directory=os.path.isabs(from_variables.get("data_dir", "")),
        has_default_directory=has_default_directory,
        is_temporary=default_dir != DEFAULT_DIR,
        addresses=addresses,
        cluster=node.get("cluster", "default"),
        config=node["config"],
    )


def _applicable_defaults(defaults: Mapping[str, Any], from_variables: Mapping[str, Any]) -> dict[str, Any]:
    """Check the defaults of `from_env`, and return those that fit the settings from variables.

    A node has either `id` and `members`, or `name` and `seeds`. If the variables use one set, the defaults of the other
    set are dropped.
    """
    for key in defaults:
        if key not in Defaults.__optional_keys__:
            raise TypeError(f"from_env() got an unexpected keyword argument {key!r}")
    if defaults.get("data_dir", "") is None:
        raise ConfigError("data_dir = None: workers share their node through a directory, so specify one")
    if not isinstance(defaults.get("config"), Config | None):
        raise ConfigError(f"config = {safe_repr(defaults['config'])}: it must be an aioraft.Config")
    replaced = {"seeds": ("id", "members"), "members": ("name", "seeds", "bootstrap_expect")}
    dropped = {key for given in from_variables for key in replaced.get(given, ())}
    return {key: value for key, value in defaults.items() if value is not None and key not in dropped}


def _check_identity(node: Mapping[str, Any], variables: Mapping[str, str], *, has_peers: bool) -> None:
    """Raise `ConfigError` if a node with peers lacks its ID, name or data directory, or one without peers has an ID or
    name.

    `node` has the arguments of `Node`. `variables` only decide which variable names the messages use.
    """
    named = functools.partial(variable_name, variables)
    identifying = [key for key in ("id", "name") if key in node]
    if has_peers and not identifying:
        needed = named("name" if "seeds" in node else "id")
        raise ConfigError(f"the environment does not specify which node this is: set {needed}")
    if has_peers and "data_dir" not in node:
        raise ConfigError(f"the environment has no {named('data_dir')}: specify a dedicated directory for this node")
    if identifying and not has_peers:  # each machine would bootstrap a cluster of its own
        raise ConfigError(f"this node's {identifying[0]} is set: set {named('seeds')} or {named('members')} as well")
