"""Finds what a client names among a node's objects, or says why not."""

from __future__ import annotations

from collections.abc import Mapping

from .._errors import ConfigError
from .._wire._questions import OTHER_GENERATION
from ..objects._replicated import Replicated
from ..objects._stored_types import types_of

__all__ = ["check_generation", "find_target", "unknown_method_error"]


def find_target(targets: Mapping[str, Replicated], name: str) -> Replicated:
    if name not in targets:
        raise ConfigError(f"the nodes have no object {name!r}: they have {', '.join(map(repr, targets))}")
    return targets[name]


def check_generation(target: Replicated, generation: int) -> None:
    """Refuse a client whose types have had other migrations than this node's: each would misread the other's values."""
    own = types_of(target._schema()).generation
    if generation != own:
        raise ConfigError(
            f"the types of {target._name!r} have had {own} migrations on the node, and {generation} in this client: "
            "run the same build in both",
            OTHER_GENERATION,
            own,
        )


def unknown_method_error(target: Replicated, method: str) -> ConfigError:
    return ConfigError(
        f"the nodes do not know {method} of {target._name!r}, which is a {type(target).__name__} there, in the form "
        "that this client calls: use the same class, and upgrade nodes before their clients"
    )
