"""Whether another build can hold the arguments of a call to a custom class (rule E5), and what to say if it cannot."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from ...._binding._codec._values import builtin
from ...._binding._errors import name_nodes
from ..._classes._bound_command import Method
from ..._wire._type_ids import NO_MIGRATIONS, ByFingerprint, split_version
from .._describe._losses import Loss, losses
from ._cross_build_decoding import reader_for
from ._types import EncodedTypes, local_types_of, parse_types


def losses_of_call(
    method: Method, arguments: bytes, receiver: EncodedTypes, *, sender: EncodedTypes = None, is_older: bool = False
) -> Iterator[Loss]:
    """Yield what the build `receiver` cannot hold of the arguments that `sender`, by default this build, has encoded.

    `is_older`: the receiver was deployed before this build.
    """
    class_schema = method.target._schema()
    sent = reader_for(sender or local_types_of(class_schema).encoded, class_schema).writer_arguments(method.key)
    received = reader_for(receiver, class_schema).writer_arguments(method.key)
    if sent is None or received is None:
        return
    parts = zip(builtin(arguments), sent.parts.values(), received.parts.values(), method.signature.hints, strict=False)
    for value, sent_part, received_part, argument_name in parts:
        for loss in losses(value, sent_part, received_part, argument_name):
            # The receiver has a field that the value lacks. A later build has added it, and so with a default. In an
            # older one it may be required.
            if loss.kind != "doubtful" or is_older:
                yield loss


def has_unknown_fields(method: Method, arguments: bytes, decoded: Sequence[Any]) -> bool:
    """Whether this build has dropped a part of a client's arguments when it has decoded them.

    Only a class can drop something. The client then has to compare its arguments with the members' types.
    """
    local = local_types_of(method.target._schema()).encoded
    if method.is_registered or method.key not in parse_types(local).arguments_with_classes:
        return False
    if method.signature.write_arguments(decoded) == arguments:  # the usual case, and the quickest test
        return False
    return any(loss.is_silent for loss in losses_of_call(method, arguments, local))


def why_call_must_wait(
    method: Method, arguments: bytes, builds: Sequence[tuple[EncodedTypes, list[int]]]
) -> str | None:
    """Return why a client's call must wait for some of the members' `builds`, each of which comes with its nodes.

    If none of them can hold the arguments, no deployment is in progress that could end the wait. It then raises
    TypeError if one would silently drop a field.
    """
    comparable = [(types, nodes) for types, nodes in builds if parse_types(types).type_id == method.type_id]
    failures = list[tuple[list[int], Loss]]()
    for types, nodes in comparable:
        loss = next(losses_of_call(method, arguments, types), None)
        if loss is not None:
            failures.append((nodes, loss))
    if 0 < len(failures) < len(comparable):
        return describe_loss(*failures[0])
    for _, loss in failures:
        if loss.is_silent:
            raise TypeError(
                f"{method.signature.what}: the nodes' build {loss.problem}, and would lose it: run the same build on "
                "nodes and clients; nothing was sent"
            )
    return None  # if no member can read the arguments, the host refuses them and says why


def describe_loss(nodes: Iterable[int], loss: Loss) -> str:
    """Return the part of an error message that says what the build of these nodes cannot hold, and what to do."""
    return (
        f"the build of {name_nodes(nodes)} {loss.problem}: finish the deployment or roll it back, and remove members "
        "that are permanently lost"
    )


def describe_unknown_version(version_on_wire: int, nodes: list[int]) -> str:
    """Return the part of an error message that says which members run another build."""
    type_id, version = split_version(version_on_wire)
    names = name_nodes(nodes)
    if isinstance(type_id, ByFingerprint):
        return (
            f"this build, with the migrations of its types, is not known to {names}, according to their last report: "
            "finish the deployment or roll it back, and remove members that are permanently lost. If a node has just "
            "started with it, wait until it has validated the stored values"
        )
    migrations = "" if type_id == NO_MIGRATIONS else ", with the migrations of its types,"
    return (
        f"version {version} of it{migrations} is not known to {names}, according to their last report: start them "
        "with the build that this process runs, or remove them if they are permanently lost"
    )
