"""Keeps short variables, such as AIORAFT_DATA_DIR, from taking a node away from its existing data directory.

Releases up to 0.6.0 ignored them beside `--config`, `--id` or a long name. So a node's data may be where the other
settings alone point to, and the variables may have been meant for another program.
"""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from aioraft import _core
from aioraft._binding._cluster._env_names import LONG_NAMES, setting_of
from aioraft._binding._config import check_data_dir
from aioraft._binding._errors import ConfigError, RaftError
from aioraft._binding._usage_warnings import warn_of_usage

NodeReader: TypeAlias = Callable[[Mapping[str, str]], dict[str, Any]]
"""Returns the section `node`, given the variables. Raises `ConfigError`."""

_NUMBERED_KEYS: Final = frozenset({"id", "members"})
_NAMED_KEYS: Final = frozenset({"name", "seeds", "bootstrap_expect"})

_IDENTIFYING_VARIABLES: Final = frozenset(
    variable
    for variable in LONG_NAMES
    if setting_of(variable) in {("node", key) for key in ("data_dir", "cluster", *_NUMBERED_KEYS, *_NAMED_KEYS)}
)
"""The short variables that say which node this is."""


def usable_variables(environment: Mapping[str, str], read_node: NodeReader) -> Mapping[str, str]:
    """Return the variables that apply: all, unless some would keep an existing directory from starting.

    Raises `ConfigError` if the node has one directory with those variables, and another without them.
    """
    identifying = sorted(_IDENTIFYING_VARIABLES & environment.keys())
    if not identifying:
        return environment
    others = {name: text for name, text in environment.items() if name not in identifying}
    existing = _existing_directory(read_node, others)
    if existing is None:
        return environment
    names = ", ".join(identifying)
    wanted = _existing_directory(read_node, environment)
    if wanted is None:
        warn_of_usage(
            f"this node already has its data in {existing}, so it ignores {names}: to apply that, stop the node, and "
            "move the directory to its new place",
            UserWarning,
        )
        return others
    if not os.path.samefile(existing, wanted):
        raise ConfigError(
            f"this node has data in {wanted} according to {names}, and in {existing} according to its other settings, "
            "which aioraft 0.6.0 and earlier used: move the wrong directory away, or correct the settings"
        )
    return environment


def _existing_directory(read_node: NodeReader, environment: Mapping[str, str]) -> str | None:
    """Return the data directory for these variables, if the node that they describe has run there."""
    try:
        with warnings.catch_warnings(action="ignore"):  # the settings that apply are read again
            node = read_node(environment)
            data_dir = check_data_dir(node["data_dir"])
    except ConfigError:
        return None
    if data_dir is None or (_NUMBERED_KEYS & node.keys() and _NAMED_KEYS & node.keys()):
        return None
    try:
        record = _core.recorded(data_dir)
    except ConfigError:  # it is no data directory
        return None
    except RaftError:  # it is damaged or in use, which the start reports
        return data_dir
    if record is None or record["cluster"] != node.get("cluster", "default"):
        return None
    if "id" in node and node["id"] != record["id"]:
        return None
    return data_dir
