"""`Answers` handles the read-only requests of clients about a node's objects, which `_remote` calls *questions*.

A client has no copy of the objects, and may run another build of the application. So its node checks a command before
it proposes it: an entry that some node could not apply would stop that node. So could one for which
a node has no memory.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from .._errors import ConfigError, MemoryLimitError, safe_repr
from ._caller import Caller
from ._gate import to_client
from ._growth import check_decodable
from ._headers import command_header, split_header
from ._lookup import check_generation, find_target, unknown_method_error
from ._methods import Method, Methods
from ._remote import Admission
from ._replicated import Replicated, Signature
from ._stored_types import GENERATION
from ._transactions._channels import LocalChannel
from ._transactions._records import COMMIT, GUARDED
from ._values import decoder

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
        """Return whether every voter can apply all these commands of a client. After a trial they are not proposed."""
        methods = list[Method]()
        for data in entries:
            method = self._methods.by_head.get(split_header(data)[0])
            if method is None or method.is_former:
                return data.startswith((COMMIT, GUARDED)) and not is_trial and self._admits_mixed(entries, caller)
            methods.append(method)
        # This comes first, because decoding takes memory.
        sizes = caller.gate.check_all(zip(methods, entries, strict=True), is_trial=is_trial)
        if sizes is None:
            return False
        try:
            for method, data in zip(methods, entries, strict=True):
                method.signature.check(data[len(method.head) :])
        except ValueError:
            return False
        if any(caller.lacking(method) for method in set(methods)):
            return False
        caller.gate.budget.promise(entries, sizes)
        return True

    def _admits_mixed(self, entries: list[bytes], caller: Caller) -> bool:
        """As `admits_all`, if there are transactions or guarded commands among them."""
        plain = [data for data in entries if not data.startswith((COMMIT, GUARDED))]
        admit = self._channel().admission.admit
        others = (data for data in entries if data.startswith((COMMIT, GUARDED)))
        return all(admit(data) is None for data in others) and self.admits_all(plain, caller)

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
        check_decodable(arguments, signature.what)
        return target, signature
