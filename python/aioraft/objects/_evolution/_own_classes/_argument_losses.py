"""Whether another build can hold the arguments of a call (rule E5)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from ...._binding._codec._values import builtin
from ...._binding._errors import name_nodes
from .._describe._losses import Loss, losses
from ..._wire._registry import STAMP_MIN, split_version
from ..._classes._methods import Method
from ._types import Described, generation_of, stored_types, types_of, upgrade_of


def losses_of_call(
    method: Method, arguments: bytes, holder: Described, *, sender: Described = None, is_elder: bool = False
) -> Iterator[Loss]:
    """Yield what the build `holder` cannot hold of the arguments that `sender`, by default this build, has encoded.

    `is_elder`: that build ran before this one.
    """
    schema = method.target._schema()
    sent = upgrade_of(sender or types_of(schema).described, schema).declared_arguments(method.key)
    held = upgrade_of(holder, schema).declared_arguments(method.key)
    if sent is None or held is None:
        return
    parts = zip(builtin(arguments), sent.parts.values(), held.parts.values(), method.signature.hints, strict=False)
    for value, sent_part, held_part, place in parts:
        # A later build has added the field, and so with a default. An elder one may have needed it.
        yield from (it for it in losses(value, sent_part, held_part, place) if it.kind != "doubtful" or is_elder)


def has_unknown_fields(method: Method, arguments: bytes, decoded: Sequence[Any]) -> bool:
    """Whether this build has dropped a part of a client's arguments when it has decoded them."""
    own = types_of(method.target._schema()).described
    if (
        method.in_catalog
        or method.key not in stored_types(own).named_arguments
        or method.signature.write_arguments(decoded) == arguments
    ):
        return False
    return any(loss.is_silent for loss in losses_of_call(method, arguments, own))


def why_not_held(method: Method, arguments: bytes, builds: Sequence[tuple[Described, list[int]]]) -> str | None:
    """Return why a client's call must wait for some of the members' `builds`. Raises TypeError if all drop a field."""
    builds = [(it, nodes) for it, nodes in builds if generation_of(it) == method.generation]
    found = [(nodes, loss) for it, nodes in builds if (loss := next(losses_of_call(method, arguments, it), None))]
    if found and len(found) < len(builds):
        return describe_loss(*found[0])
    if dropped := next((loss for _, loss in found if loss.is_silent), None):
        raise TypeError(
            f"{method.signature.what}: the nodes' build {dropped.problem}, and would lose it: run the same build on "
            "nodes and clients; nothing was sent"
        )
    return None  # if no member can read the arguments, the node says why


def describe_loss(nodes: Iterable[int], loss: Loss) -> str:
    names = name_nodes(nodes)
    return (
        f"the build of {names} {loss.problem}: finish the deployment or roll it back, and remove members that are "
        "gone for good"
    )


def describe_unknown_version(version: int, nodes: list[int]) -> str:
    """Return the part of an error message that says which members run another build."""
    generation, version = split_version(version)
    migrations = ", with the migrations of its types," if generation else ""
    names = name_nodes(nodes)
    if generation >= STAMP_MIN:
        return (
            f"this build, with the migrations of its types, is not known to {names}, according to their last report: "
            "finish the deployment or roll it back, and remove members that are gone for good. If a node has just "
            "started with it, wait until it has tried the stored values"
        )
    return (
        f"version {version} of it{migrations} is not known to {names}, according to their last report: "
        "start them with the build that this process runs, or remove them if they are gone for good"
    )
