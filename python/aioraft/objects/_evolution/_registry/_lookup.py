"""`Lookup`: finds the method that an entry, a client or a call of this node names, or says why there is none."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Final, Protocol

from ...._binding._codec._values import builtin
from ...._binding._errors import ConfigError
from ..._classes._methods import Method, Methods
from ..._classes._replicated import Replicated
from ..._classes._signature import Signature
from .._own_classes._types import types_of
from .._describe._field_identity import mended
from .._describe._keys import why_keys_misread
from .._convert._history import Lineage, Link
from .._describe._encoding import load
from ..._transactions._scopes import ready_made_methods
from ..._wire._registry import NEEDS_CATALOG, STAMP_MIN, UNCHECKED, Declaration, split_version, version_on_wire
from ..._wire._headers import command_header
from ..._wire._questions import OTHER_GENERATION, Introduce
from ._adapters import View, ViewSignature
from ._registry import Catalog
from ._registered_object import Held, link_of
from .._handover._to_own_class import check_caller, decoding

_INTRODUCED_MAX: Final = 256


class ObjectGoneError(ValueError):
    """The result of an entry, on every replica."""

    def __str__(self) -> str:
        return f"{self.args[0]!r} was dropped, or got another class, while this call was under way: nothing was changed"


def name_in(head: bytes) -> str:
    """Return the name of the object in the header of an entry."""
    return head[1:].decode(errors="replace").rsplit("/", 2)[0]


def unknown_method_error(target: Replicated, method: str) -> ConfigError:
    if method in target._unlisted:
        return ConfigError(f"{method} of {target._name!r} {NEEDS_CATALOG}")
    return ConfigError(
        f"the nodes do not know {method} of {target._name!r}, which is a {type(target).__name__} there, in the form "
        "that this client calls: use the same class, and upgrade nodes before their clients"
    )


def _declaration_of(held: Held, link: Link) -> Declaration:
    described = mended(link.described, is_so=False)  # each log has its own mend
    return Declaration(held.kind, held.keys, link.stamp, described, link.generation)


class Judge(Protocol):
    """What only a running copy knows: the `Registrar`."""

    def is_awaited(self, name: str) -> bool: ...
    def running_stamps(self, name: str) -> Container[int]: ...
    def judge_client(self, name: str, declaration: Declaration) -> None: ...
    def refusal_in_group(self, name: str, stamp: int) -> str | None: ...


class Lookup:
    def __init__(
        self, catalog: Catalog, methods: Methods, wrap_query: Callable[[Replicated, str, Signature], Signature]
    ) -> None:
        """`methods` are those of this build's classes, which run for the objects outside of the catalog."""
        self._catalog, self._methods, self._wrap_query = catalog, methods, wrap_query
        self._introduced: dict[tuple[str, int], Declaration] = {}
        """The shapes of this node's clients. One enters the log only when its client writes."""
        self._commands: dict[bytes, Method] = {}
        self._queries: dict[tuple[str, str, int], tuple[Replicated, Signature]] = {}
        self._own_queries: dict[tuple[str, str], Signature] = {}
        self.relatives: Iterable[Lineage] = ()
        """The lineages of this node's other groups."""
        self._judge: Judge | None = None

    def attach(self, judge: Judge, relatives: Iterable[Lineage]) -> None:
        self._judge, self.relatives = judge, relatives

    def is_awaited(self, name: str) -> bool:
        """Whether an object outside of the catalog is empty, and about to enter it."""
        return self._catalog.may_enter(name) if self._judge is None else self._judge.is_awaited(name)

    def forget(self) -> None:
        """The catalog has changed."""
        self._commands.clear()
        self._queries.clear()
        self._own_queries.clear()

    def target(self, name: str) -> Replicated:
        targets = self._catalog.targets
        if name not in targets:
            raise ConfigError(f"the nodes have no object {name!r}: they have {', '.join(map(repr, targets))}")
        return targets[name]

    def held(self, name: str) -> Held | None:
        return self._catalog.held.get(name)

    # Generations

    def generation(self, target: Replicated) -> int:
        """Return the one that this node's own calls name."""
        held = self._catalog.held.get(target._name)
        return types_of(target._schema()).generation if held is None or held.own is None else held.own.stamp

    def is_own(self, name: str, generation: int) -> bool:
        """Whether a client gets the same results as this node's own calls, now and later."""
        if name in self._catalog.plain:
            return generation == self._catalog.plain[name].stamp
        return name not in self._catalog.held

    def declaration(self, name: str, stamp: int) -> Declaration | None:
        """Return that of this build, or of a client."""
        own = self._catalog.held[name].own
        return own if own is not None and own.stamp == stamp else self._introduced.get((name, stamp))

    def check_generation(self, name: str, generation: int) -> None:
        """Refuse a client that would misread this node's values, or has to introduce its types first."""
        if (held := self._catalog.held.get(name)) is None:
            own = types_of(self.target(name)._schema()).generation
            is_known = generation == own or (generation >= STAMP_MIN and self.is_awaited(name))
        else:
            own = held.usual.generation
            is_known = generation in (own, held.usual.stamp, held.usual.stamp + UNCHECKED)
            is_known = is_known or generation in held.lineage.numbers or (name, generation) in self._introduced
        if not is_known:
            theirs = generation if generation < STAMP_MIN else "an unknown number"
            raise ConfigError(
                f"the types of {name!r} have had {own} migrations on the node, and {theirs} in this client: run the "
                "same build in both",
                OTHER_GENERATION,
                own,
            )

    def is_outdated(self, method: Method) -> bool:
        """Whether a client without a shape of its own has not followed a migration of this node."""
        signature = method.signature
        if not isinstance(signature, ViewSignature) or (view := signature.view).is_typed:
            return False
        return view.lineage.links[view.number].generation != self._catalog.held[method.target._name].usual.generation

    def introduce(self, question: Introduce) -> int:
        """A client whose type does not continue that of the nodes gets no stamp. Each of its values is checked."""
        name, declaration, is_untyped = question
        held = self._catalog.held.get(name)
        if held is None:
            is_open = name not in self._catalog.targets or self.is_awaited(name)
            return declaration.stamp + is_untyped * UNCHECKED if is_open else declaration.generation
        if is_untyped and declaration.kind == held.kind:
            return held.usual.stamp + UNCHECKED
        if self._judge is not None and held.matches(declaration) and declaration != held.own:
            self._judge.judge_client(name, declaration)
        if declaration.stamp in (*held.lineage.numbers, held.usual.stamp):
            return declaration.stamp
        lineage = held.with_shapes(self.path(held, declaration))
        if not held.matches(declaration) or (number := lineage.numbers.get(declaration.stamp)) is None:
            return declaration.generation
        if (moved := why_keys_misread(held.keys, load(builtin(declaration.keys), []))) is not None:
            raise TypeError(f"the nodes have other keys for {name!r}: {moved}; nothing was sent")
        reading, writing = lineage.translation((held.current,), number), lineage.translation((number,), held.current)
        if reading.has_swap:
            raise TypeError(f"the nodes have another type for {name!r}: {reading.refusals[0]}; nothing was sent")
        if reading.refusals or reading.lacks_migration or writing.refusals:
            return declaration.generation
        if len(self._introduced) >= _INTRODUCED_MAX:
            del self._introduced[next(iter(self._introduced))]
        self._introduced[name, declaration.stamp] = declaration
        return declaration.stamp

    def path(self, held: Held, declaration: Declaration) -> list[Declaration]:
        """Return a new shape, after those of the releases that other groups have seen since this one's last."""
        start, longest = held.lineage.links[held.current].stamp, list[Declaration]()
        for lineage in self.relatives:
            number, skipped = lineage.numbers.get(declaration.stamp, 0), list[Declaration]()
            while number and (link := lineage.links[number := lineage.links[number].parent]).stamp != start:
                skipped.insert(0, _declaration_of(held, link))
            if lineage.links[number].stamp == start and len(skipped) > len(longest):
                longest = skipped
        return [*(longest or self._before_removal(held, declaration)), declaration]

    def _before_removal(self, held: Held, declaration: Declaration) -> list[Declaration]:
        """Return another parent for a shape that has a field which a canary has removed, and a member still uses."""
        if (
            self._judge is None
            or declaration.stamp in held.lineage.numbers
            or held.current not in held.lineage.removing
        ):
            return []
        lineage, running = held.lineage.mended(), self._judge.running_stamps(held.target._name)
        for number, link in enumerate(lineage.links):
            if link.stamp in running and lineage.extended(link_of(declaration, number)).takes_back(held.current):
                return [_declaration_of(held, link)]
        return []

    def _view(self, name: str, held: Held, generation: int, preferred: int = 0) -> View | None:
        stamp, lineage = generation & ~UNCHECKED if generation >= STAMP_MIN else preferred, held.lineage
        if stamp not in lineage.numbers and (declaration := self.declaration(name, stamp)) is not None:
            lineage = held.with_shapes(self.path(held, declaration))
        return held.view(lineage, generation, preferred=preferred)

    # Methods

    def command(self, head: bytes) -> Method | None:
        """Return the command with this header. Its shape may still have to enter the log."""
        if (method := self._commands.get(head)) is not None:
            return method
        if (held := self._catalog.held.get(name := name_in(head))) is None:
            if (method := self._methods.by_head.get(head)) is not None:
                self._commands[head] = method
            return method
        command, _, digits = head[2 + len(name.encode()) :].decode(errors="replace").partition("/")
        generation, version = split_version(int(digits) if digits.isdecimal() else 0)
        view = self._view(name, held, generation)
        if view is None or not version or (signature := view.signature(command, version)) is None:
            return self._methods.by_head.get(head)
        method = Method(held.target, command, version, signature, generation, in_catalog=True)
        return self._commands.setdefault(head, method) if method.head == head else None

    def logged_command(self, head: bytes) -> Method | None:
        """As `command`, for an entry. Raises `ObjectGoneError`."""
        method, name = self.command(head), name_in(head)
        if (held := self._catalog.held.get(name)) is not None:
            is_valid = (
                method is not None and method.in_catalog and held.view(held.lineage, method.generation) is not None
            )
        else:
            digits = head.rpartition(b"/")[2]
            has_stamp = method is None and digits.isdigit() and split_version(int(digits))[0] >= STAMP_MIN
            is_valid = name not in self._catalog.dropped and not has_stamp
        if not is_valid:
            raise ObjectGoneError(name)
        return method

    def newest_first(self, target: Replicated, command: str) -> list[Method]:
        """Return all versions in which this node can call a command."""
        name = target._name
        held = self._catalog.held.get(name)
        if held is None or held.own is None or command not in ready_made_methods(held.target.__class__):
            if command in target._schema().listed:
                return self._methods.newest_first(target, command)
            if not self.is_awaited(name):
                raise unknown_method_error(target, command)
            return [
                Method(target, command, *it, 0) for it in target._schema().commands[command].items()
            ]  # to wait with
        versions = (version_on_wire(it, held.own.stamp) for it in held.schema.commands[command])
        return [it for version in versions if (it := self.command(command_header(name, command, version)))]

    def own_query(self, target: Replicated, query: str) -> Signature | None:
        """Return a query for a call of this node; None if the object `is_cut_off`."""
        if (signature := self._own_queries.get((target._name, query))) is None and not self._catalog.is_cut_off(target):
            _, signature = self.query(*(key := (target._name, query, self.generation(target))))
            if key in self._queries:
                self._own_queries[target._name, query] = signature
        return signature

    def query(self, name: str, query: str, generation: int) -> tuple[Replicated, Signature]:
        """Raises `ConfigError`."""
        if (found := self._queries.get((name, query, generation))) is not None:
            return found
        self.check_generation(name, generation)
        target, held = self.target(name), self._catalog.held.get(name)
        signature, is_lasting = target._schema().queries.get(query), generation < STAMP_MIN
        if held is not None and signature is not None:
            if self._judge is not None and (refusal := self._judge.refusal_in_group(name, generation)) is not None:
                raise ConfigError(refusal)
            view = self._view(name, held, generation, held.usual.stamp)
            is_own = getattr(target.__class__, query) is not getattr(held.schema.cls, query, None)
            if is_own and view is not None:
                check_caller(held, signature, view.lineage, view.number)
            signature = decoding(held, signature) if is_own else None if view is None else view.signature(query)
            is_lasting = view is not None and len(view.lineage.links) == len(held.lineage.links)
        if signature is None:
            raise unknown_method_error(target, query)
        signature = self._wrap_query(target, query, signature)
        if is_lasting:
            self._queries[name, query, generation] = target, signature
        return target, signature
