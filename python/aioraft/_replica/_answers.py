"""`Answers` handles the read-only requests of clients about a node's objects, which `_remote` calls *questions*.

A client has no copy of the objects, and may run another build of the application. So its node checks a command before
it proposes it: an entry that some node could not apply would stop that node. So could one for which
a node has no memory.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any

from .._codec._values import decoder
from .._errors import ConfigError, MemoryLimitError, safe_repr
from .._log._remote import Admission
from .._transactions._channels import LocalChannel
from .._wire._headers import command_header
from .._wire._transactions import COMMIT, GUARDED
from ..objects._builds import has_unknown_fields
from ..objects._growth import check_decodable
from ..objects._methods import Methods
from ..objects._replicated import Replicated, Signature
from ..objects._stored_types import GENERATION
from ._caller import Caller
from ._gate import to_client
from ._imported import Exported, convert_exported
from ._lookup import check_generation, find_target, unknown_method_error

__all__ = ["Answers"]


class Answers:
    """Answers a client's read-only requests: runs its queries, and checks its commands before they are proposed."""

    def __init__(
        self, targets: Mapping[str, Replicated], methods: Methods, channel: Callable[[], LocalChannel]
    ) -> None:
        self._channel = channel
        self._targets = targets
        self._methods = methods
        self._read = decoder(Any)

    def answer(self, question: bytes, caller: Caller | None) -> Any:
        """Return the answer. Exceptions are sent to the client. `caller` is None before the node has started."""
        try:
            return self._answer(question, caller)
        except MemoryLimitError as error:
            raise to_client(error) from None

    def _answer(self, question: bytes, caller: Caller | None) -> Any:
        match self._read(question):
            case ["transaction", *parts]:
                return self._channel().answer(*parts)
            case ["command", target, command, calls]:
                return self._admit(self._target(target), command, calls, caller)
            case ["builds", head]:
                method = self._methods.by_head.get(head)
                return [] if caller is None or method is None else [*caller.holders(method).items()]
            case ["convert", target, exported]:
                return convert_exported(self._target(target), Exported(*exported))
            case ["entries" | "trial" as kind, entries]:
                return caller is not None and self.admits_all(entries, caller, is_trial=kind == "trial")
            case ["query", target, query, arguments, *generation] if len(generation) < 2:
                found, signature = self.find_query(target, query, arguments, *generation)
                result = signature.function(found, *signature.read_arguments(arguments))
                return result if type(result) in signature.plain else signature.reply(result)
            case other:
                raise ConfigError(
                    f"the client asks for {safe_repr(other)}, which needs a newer aioraft: upgrade the nodes"
                )

    def _target(self, name: str) -> Replicated:
        return find_target(self._targets, name)

    def admits_all(self, entries: list[bytes], caller: Caller, *, is_trial: bool = False) -> bool:
        """Return whether every member can apply all these commands of a client. After a trial they are not proposed."""
        by_head = defaultdict[bytes, list[bytes]](list)
        for data in entries:
            by_head[data and data[: data[0] + 1]].append(data)
        promised = list[bytes]()
        try:
            for head, commands in by_head.items():
                if head in (COMMIT, GUARDED):
                    for data in commands:
                        if is_trial or self._channel().admission.admit(data, is_unchecked=True) is not None:
                            return False
                        promised.append(data)
                elif not self._admits_calls(head, commands, caller, is_trial=is_trial):
                    return False
                elif not is_trial:
                    promised += commands
            promised.clear()
            return True
        finally:
            caller.gate.budget.settle(promised)  # none is proposed, and the client asks again for each

    def _admits_calls(self, head: bytes, commands: list[bytes], caller: Caller, *, is_trial: bool) -> bool:
        """As `admits_all`, for calls of one method."""
        method = self._methods.by_head.get(head)
        if method is None or method.is_former or caller.lacking(method):
            return False
        sizes = caller.gate.check_all(method, commands, is_trial=is_trial)  # first, because decoding takes memory
        if sizes is None:
            return False
        check, start = method.signature.check, len(head)
        try:
            for data in commands:
                # Only the client knows whether an unknown field has its default: it asks for the "builds".
                if has_unknown_fields(method, data[start:], check(data[start:])) or caller.loss(method, data):
                    return False
        except ValueError:
            return False
        caller.gate.budget.promise(commands, sizes)
        return True

    def _admit(
        self, target: Replicated, command: str, calls: list[tuple[int, bytes]], caller: Caller | None
    ) -> Admission:
        for version, _ in calls:
            check_generation(target, version // GENERATION)
        known = [
            (method, arguments)
            for version, arguments in calls
            if (method := self._methods.by_head.get(command_header(target._name, command, version))) is not None
        ]
        if not known:
            raise unknown_method_error(target, command)
        if caller is None:
            return 0, []
        lacking = [caller.lacking(method) for method, _ in known]
        for (method, arguments), nodes in zip(known, lacking, strict=True):
            if not nodes:
                size_bytes = caller.gate.check(method, method.head + arguments)
                if size_bytes is None:
                    return 0, []  # the client asks again
                method.signature.read_arguments(arguments)
                if (loss := caller.loss(method, method.head + arguments)) is not None:
                    return 0, loss[0]
                caller.gate.budget.promise([method.head + arguments], [size_bytes])
                return method.version, []
        return 0, lacking[0]

    def find_query(self, name: str, query: str, arguments: bytes, generation: int = 0) -> tuple[Replicated, Signature]:
        """Return the object and the query that a client names, if this node can run it with these arguments."""
        target = self._target(name)
        check_generation(target, generation)
        signature = target._schema().queries.get(query)
        if signature is None:
            raise unknown_method_error(target, query)
        check_decodable(arguments, signature.what, signature.surplus)
        return target, signature
