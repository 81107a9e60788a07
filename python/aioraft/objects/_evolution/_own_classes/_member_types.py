"""`LoggedTypes`: with which types the commands in the log were written, according to the nodes' notes.

An entry does not name its sender's build. But a node proposes a command only after its own note, so one of the builds
in the nodes' latest notes has written it. The *eldest* of them is the one that came first. A node neither applies nor
proposes an object's commands while the eldest build has a type that is not compatible with its own. So a wrong
deployment stops the nodes that got it, and the others continue.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any, TypeAlias

from ...._binding._codec._values import builtin
from ...._binding._errors import name_nodes
from ._argument_losses import describe_loss, losses_of_call
from ..._classes._methods import Method
from ..._classes._replicated import Replicated
from ._types import Described, can_follow, generation_of, missed_deployment_error, stored_types, types_of, upgrade_of
from .._describe._migrations import TypeChanged
from .._handover._unswitched import keeps_originals

Builds: TypeAlias = dict[Described, list[int]]
"""The nodes that run each build of an object, eldest build first. The last build of a generation stays without nodes,
because an entry that was under way may still need its shapes."""


def later_builds(builds: Builds, node: int, own: Described) -> list[Described]:
    """Return the builds that were deployed while `node` ran the build `own`.

    They wait before they write what this node cannot hold, unless it is an absent learner. If it meets such a value
    all the same, it must stop: its copy would lack a field, also after its upgrade (rule E5).
    """
    later = [*builds][[*builds].index(own) + 1 :] if node in builds.get(own, ()) else []
    return [it for it in later if not stored_types(it).is_former]  # former releases do not wait


class LoggedTypes:
    """The types of each node's objects."""

    def __init__(self, targets: Mapping[str, Replicated], on_change: Callable[[], None]) -> None:
        """`on_change` is called when `decoder` may return other functions than before."""
        self._targets = targets
        self.own = {name: types_of(target._schema()).described for name, target in targets.items()}
        self.announced: dict[str, Described] = dict(self.own)
        """The types that this node's notes carry."""
        self.node: int | None = None
        """The id of this node, once it runs."""
        self._on_change = on_change
        self._builds: dict[str, Builds] = {}
        self._has_others = False

    def receive(self, node: int, described: Mapping[str, Described], gone: Iterable[int]) -> bool:
        """Take the types of a node's objects from its note, and forget the nodes that are `gone`. Return whether
        anything has changed.
        """
        before = self._builds
        leaving = {node, *gone}
        self._builds = {}
        for name in sorted(before.keys() | described.keys()):
            builds = {it: [one for one in nodes if one not in leaving] for it, nodes in before.get(name, {}).items()}
            if name in described:
                builds[described[name]] = sorted([*builds.get(described[name], ()), node])
            generations = {generation_of(it) for it, nodes in builds.items() if nodes}
            self._builds[name] = {
                it: nodes for it, nodes in builds.items() if nodes or generation_of(it) not in generations
            }
        if self._builds == before:
            return False
        self._notify()
        return True

    def leave_out(self) -> bool:
        """Announce only the types that have migrations, because the note is too long. Return whether that is new."""
        before = self.announced
        self.announced = {name: own if generation_of(own) else None for name, own in self.own.items()}
        return self.announced != before

    def gone(self, members: Callable[[], Container[int]]) -> list[int]:
        """Return the nodes that ran another build and are no members any more."""
        others = {
            node
            for name, builds in self._builds.items()
            for described, nodes in builds.items()
            if described != self.announced.get(name)
            for node in nodes
        }
        return sorted(node for node in others if node not in members())

    def lacks_own_note(self, name: str) -> bool:
        """Whether the log does not say yet that this node runs this build of an object."""
        return self.node is not None and self.node not in self._builds.get(name, {}).get(self.announced.get(name), ())

    def needs_note(self, members: Callable[[], Container[int]]) -> bool:
        """Whether commands may wait for another note of this node. A snapshot without types loses the first."""
        return any(map(self.lacks_own_note, self.own)) or bool(self.gone(members))

    def blocking(self, method: Method) -> list[int]:
        """Return the nodes whose next note a call of `method` must wait for."""
        if self.node is not None and self.lacks_own_note(method.target._name):
            return [self.node]
        if self.conflict(method) is None:
            return []
        return self._builds[method.target._name][self._candidates(method)[0]] or [self.node or 0]

    def conflict(self, method: Method) -> str | None:
        """Return why this node would refuse its own call of `method`, if it would."""
        builds = self._candidates(method)
        if not builds or (upgrade := upgrade_of(builds[0], method.target._schema())).is_same:
            return None
        refusals = upgrade.arguments(method.command, method.declared_version, is_sure=True).refusals
        reason = upgrade.refusal or next(iter(refusals), None)
        nodes = name_nodes(self._builds[method.target._name][builds[0]])
        return None if reason is None else f"the types differ from those of {nodes or 'the log'}: {reason}"

    def holders(self, name: str, members: Container[int]) -> Builds:
        """Return the builds of an object that these members run, except those that were deployed by mistake."""
        builds = {it: nodes for it, nodes in self._builds.get(name, {}).items() if nodes}
        running = {it: [node for node in nodes if node in members] for it, nodes in builds.items()}
        return {it: nodes for it, nodes in running.items() if nodes and can_follow(next(iter(builds)), it)}

    def form_on(self, node: int, name: str) -> bytes:
        """Return the `StoredTypes.form` of an object on a member."""
        return stored_types(next((it for it, nodes in self._builds.get(name, {}).items() if node in nodes), None)).form

    def takes_other_values(self, method: Method, members: Container[int]) -> bool:
        """Whether each call of `method` needs a look at its `loss`."""
        schema = method.target._schema()
        return self._has_others and any(
            upgrade_of(it, schema).takes_other_values(method.key) for it in self.holders(method.target._name, members)
        )

    def loss(self, method: Method, arguments: bytes, members: Container[int]) -> tuple[list[int], str] | None:
        """Return some of `members` that cannot hold these arguments, and why; None if all can (rule E5)."""
        if not self.takes_other_values(method, members):
            return None
        holders, own = self.holders(method.target._name, members), self.own[method.target._name]
        is_elder = True
        for holder, nodes in holders.items():
            is_elder &= holder != own
            # A client may have sent a field of any of these builds.
            for sender in dict.fromkeys([own, *holders]):
                for loss in losses_of_call(method, arguments, holder, sender=sender, is_elder=is_elder):
                    if loss.kind == "dropped" or (sender == own != holder and not loss.is_silent):
                        return nodes, describe_loss(nodes, loss)
        return None

    def decoder(self, method: Method, node: int, *, has_catalog: bool) -> Callable[[bytes], Sequence[Any]]:
        """Return the decoder for the arguments in the next entries of `method`. It may raise `TypeChanged`."""
        schema, decode = method.target._schema(), method.signature.decode
        builds = self._candidates(method)
        if method.is_former:  # its migrations must run once, so by the shapes of one build
            builds = builds[:1] or [None]
        upgrades = [upgrade_of(described, schema) for described in builds]
        refusal = upgrades[0].refusal if upgrades else None
        conversions = [
            upgrade.arguments(method.command, method.declared_version, is_sure=upgrade is upgrades[0])
            for upgrade in upgrades
            if not upgrade.is_same
        ]
        conversions = [conversion for conversion in conversions if conversion.is_needed]
        own = self.own[method.target._name]
        later = later_builds(self._builds.get(method.target._name, {}), node, own)
        later = [it for it in later if upgrade_of(it, schema).takes_other_values(method.key)]
        tables = schema.tables if keeps_originals(schema, has_catalog=has_catalog) else ()
        richer = {table: shape for it in reversed(upgrades) for table in tables if (shape := it.richer_rows(table))}
        if refusal is None and not conversions and not later and not richer:
            return decode

        def convert_and_decode(data: bytes) -> Sequence[Any]:
            if refusal is not None:
                raise TypeChanged(f"the log holds commands of {method.target._name!r} with other types: {refusal}")
            for loss in (it for sender in later for it in losses_of_call(method, data, own, sender=sender)):
                if loss.kind == "dropped":
                    raise missed_deployment_error(loss.problem)
            for name, shape in richer.items():
                table = getattr(method.target, name)
                table._with_originals().offer(method.target.entry, builtin(data), shape, table._reencode)
            for conversion in conversions:
                data = conversion.convert(data)
            return decode(data)

        return convert_and_decode

    def _candidates(self, method: Method) -> list[Described]:
        """Return the builds that may write an entry of `method`, eldest first."""
        return [it for it in self._builds.get(method.target._name, ()) if generation_of(it) == method.generation]

    def save(self) -> dict[str, Any]:
        return {name: list(builds.items()) for name, builds in self._builds.items()}

    def restore(self, saved: Mapping[str, Any]) -> None:
        self._builds = {name: dict(builds) for name, builds in saved.items()}
        self._notify()

    def _notify(self) -> None:
        """Call `on_change`, unless there was and is no other build: a node may have thousands of groups."""
        had_others = self._has_others
        self._has_others = any(it != own for name, own in self.own.items() for it in self._builds.get(name, ()))
        if had_others or self._has_others:
            self._on_change()
