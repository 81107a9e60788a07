"""`Catalog`: the ready-made objects that each replica holds, whether its build declares them or not (rule E6).

It is replicated state. Objects outside of it are decoded by each replica: the application's own classes, and the
objects of a former release until they are switched.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from ...._binding._errors import ConfigError
from ..._classes._replicated import Replicated, schema_of, tables_of
from .._describe._migrations import TypeChanged
from ._declaring import declaration_of, held_class, is_plain
from ..._wire._registry import NAME_BYTES_MAX, NO_LIMITS, Declaration, Limits, Mend, Registration
from ..._wire._announcements import Note
from .._handover._unswitched import shared_decoded
from ._accepted_defaults import AcceptedBuilds
from .._own_classes._initial_fields import InitialFields, read_fields
from ._registered_object import Held, link_of
from .._handover._to_own_class import hand_over, suspend_overrides
from ._used_features import Uses


def has_rows(target: Replicated) -> bool:
    return any(tables_of(target).values())


class Catalog:
    def __init__(
        self,
        declared: Mapping[str, Replicated],
        targets: dict[str, Replicated],
        initial: InitialFields,
        adopt: Callable[[str, Replicated], None],
        on_change: Callable[[str, bool], None],
    ) -> None:
        """`targets` begins as a copy of `declared`, and the catalog changes it in place. `adopt` makes a new instance a
        part of the replica. `on_change` gets the name of an object, and whether another instance has its state now.
        """
        self.declared = declared
        self.targets = targets
        """The instances that have the state, sorted by their names."""
        self.held: dict[str, Held] = {}
        self.dropped: set[str] = set()
        """Entries that were under way may still name these."""
        self.stamps: dict[int, dict[str, tuple[int, int]]] = {}
        """`Note.stamps` of each member."""
        self.accepted = AcceptedBuilds()
        self.is_in_use = False
        """Whether the log has had an entry that former releases cannot apply."""
        self.is_new = True
        """Whether no former release has written into the log."""
        names = Counter(map(id, declared.values()))
        self._with_one_name = {name: it for name, it in declared.items() if names[id(it)] == 1}
        shared = shared_decoded(declared)
        self.plain: dict[str, Declaration] = {
            name: declaration
            for name, it in self._with_one_name.items()
            if is_plain(it._schema())
            and name not in shared
            and len(name.encode()) <= NAME_BYTES_MAX
            and (declaration := declaration_of(it._schema()))
        }
        """The objects of this build that need none of its code."""
        for it in self.plain.values():  # now, and not while the first command holds the event loop
            schema_of(held_class(it.kind, it.keys))
        self.own_limits: dict[str, Limits] = {
            name: limits for name, it in declared.items() if any(limits := getattr(it, "_declared_limits", NO_LIMITS))
        }
        for name in self.own_limits.keys() - self.plain.keys():
            raise ConfigError(f"objects[{name!r}]: a cache or a Topic must have one name, and no commands of your own")
        self.limits: dict[int, dict[str, tuple[int, ...]]] = {}
        """`Note.limits` of each member that has some."""
        self.uses = Uses()
        self.noted_at = 0
        """The index of the last note of a member, once the catalog is in use."""
        self._on_change = on_change
        self._initial, self._adopt = initial, adopt

    @property
    def own_stamps(self) -> dict[str, tuple[int, int]]:
        return {name: (it.stamp, it.generation) for name, it in self.plain.items()}

    @property
    def unswitched(self) -> list[str]:
        return [name for name in self.plain if name not in self.held]

    def may_enter(self, name: str) -> bool:
        """Whether an object of this build is outside, and needs no switch because it is empty."""
        return name in self.plain and name not in self.held and not has_rows(self.targets[name])

    def stamp_on(self, node: int, name: str) -> int:
        """Return the stamp with which a member declares an object; 0 if its note has none."""
        return self.stamps.get(node, {}).get(name, (0, 0))[0]

    def widest_limits(self, name: str, members: Iterable[int]) -> Limits:
        """A cache drops nothing that the build of some member would keep (rule E11)."""
        limits = self.own_limits.get(name, NO_LIMITS)
        for node in members:
            limits = limits.widened(self.limits.get(node, {}).get(name, NO_LIMITS))
        return limits

    def is_cut_off(self, target: Replicated) -> bool:
        """Whether another instance has the state of an object of this build, until `_own_classes` hands it over."""
        return any(it.own is None and self.declared.get(name) is target for name, it in self.held.items())

    # Entries

    def receive(self, note: Note) -> bool:
        """Return whether its node runs another build than before."""
        if note.state is not None:
            return False
        before = self.stamps.get(note.node)
        self.is_new &= note.knows_catalog
        stamps = self.stamps[note.node] = note.stamps
        self.accepted.receive(note)
        self.limits.pop(note.node, None)
        if limits := note.limits:
            self.limits[note.node] = limits
        for name, held in self.held.items():
            if name in note.knows:
                held.set_limits(held.limits.widened(limits.get(name, NO_LIMITS)))
                held.add_member(self.stamp_on(note.node, name))
            if name in stamps and (number := held.lineage.numbers.get(stamps[name][0], held.current)) != held.current:
                held.current = number
                self._on_change(name, False)
        self.uses.receive(note, self.held, before)
        return stamps != before

    def declare(self, registrations: list[Registration]) -> None:
        """Raises `TypeChanged` if this build cannot take part in a switch."""
        self.is_in_use = True
        for name, declarations, fields, takes_rows, limits, noted_at in registrations:
            own = declarations[-1]
            if (held := self.held.get(name)) is not None:
                if held.matches(own) and (held.lineage.is_mended or own.keys == held.keys):
                    held.register(declarations)
                    if fields is not None:
                        held.current, held.keys = held.lineage.numbers.get(own.stamp, held.current), own.keys
                    self._on_change(name, False)
            elif fields is not None:
                self._add(name, own, fields, takes_rows=takes_rows)
            if fields is not None:
                self.accepted.accept(name, own)
            if limits is not None and name in self.held:
                is_outdated = noted_at is not None and noted_at < self.noted_at  # its proposer reviews it again
                self.held[name].set_limits(limits.widened(self.held[name].limits) if is_outdated else limits)

    def mend(self, mend: Mend) -> None:
        if (held := self.held.get(mend.name)) is not None:
            is_valid = mend.noted_at >= self.noted_at and {*mend.members} <= held.lineage.removing
            held.update(held.lineage.mended(), (mend.members if is_valid else ()) or held.members)
            self._on_change(mend.name, False)

    def _add(self, name: str, declaration: Declaration, fields: dict[str, bytes], *, takes_rows: bool) -> None:
        if name in self.declared and has_rows(self.declared[name]):
            if not takes_rows:
                return
            if name not in self.plain or self.plain[name].stamp != declaration.stamp:
                raise TypeChanged(
                    f"{name!r} was switched with another type than this build has: start this node once with the build "
                    "that ran at `aioraft switch`, or take a peer's state: `aioraft replay DATA_DIR --from NODE`"
                )
        self._initial.receive({name: fields}, {})
        first = link_of(declaration, 0, is_mended=False)
        held = self.held[name] = self._make(name, declaration.kind, declaration.keys, [first], 0)
        if held.own is None:
            read_fields(held.target, self._initial.logged_values[name])
        for table, values in held.tables.items():
            getattr(held.target, table)._set_encoded(values)
        if (changes := getattr(held.target, "_changes", None)) is not None and changes.has_values:
            changes.reset()
        self.dropped.discard(name)
        self._update_targets()
        self._on_change(name, False)

    def release(self, name: str) -> None:
        """Give an object to the class that this build declares for it. Raises `TypeChanged`."""
        self.dropped.discard(name)
        if (held := self.held.get(name)) is not None:
            hand_over(name, held, self.declared.get(name))
            self.held.pop(name).set_limits(NO_LIMITS)
            self._update_targets()
        self._on_change(name, held is not None)

    def drop(self, name: str) -> None:
        if (held := self.held.pop(name, None)) is None:
            return
        target = held.target
        held.set_limits(NO_LIMITS)
        target._catalog_uses = ()
        if "clear" in held.schema.commands:
            held.schema.commands["clear"][1].function(target)
        for rows in filter(None, (getattr(target, table) for table in held.schema.tables)):
            rows.clear()  # the shapes of a queue's results
        for table in held.tables:
            getattr(target, table)._set_encoded(None)
        if held.own is not None:
            read_fields(target, self._initial.fields[name])
        self._initial.forget(name)
        self.dropped.add(name)
        self._update_targets()
        self._on_change(name, True)

    def _make(self, name: str, kind: str, keys: bytes, links: list[Any], current: int) -> Held:
        held, before = Held(kind, keys, links, current, self._with_one_name.get(name)), self.held.get(name)
        if before is not None and before.schema is held.schema:
            held.target = before.target  # clients wait at it
        elif held.own is None:
            self._adopt(name, held.target)
        return held

    def targets_with(self, held: Mapping[str, Held]) -> dict[str, Replicated]:
        return dict(sorted({**self.declared, **{name: it.target for name, it in held.items()}}.items()))

    def _update_targets(self) -> None:
        self.targets.clear()  # others refer to this dict
        self.targets.update(self.targets_with(self.held))
        for name, it in self._with_one_name.items():
            suspend_overrides(it, is_held=name in self.held)

    # Snapshots

    def save(self) -> dict[str, Any]:
        saved: dict[str, Any] = {"is_new": self.is_new, "stamps": dict(sorted(self.stamps.items()))}
        saved["uses"] = self.uses.save(self.held)
        if self.limits or any(any(it.limits) for it in self.held.values()):
            caches = {name: it.limits for name, it in sorted(self.held.items()) if any(it.limits)}
            saved |= {"limits": dict(sorted(self.limits.items())), "caches": caches}
        saved["accepted"] = self.accepted.save()
        if members := {name: it.members for name, it in sorted(self.held.items()) if it.members}:
            saved["members"] = members
        held = {name: it.save() for name, it in sorted(self.held.items())}
        in_use = {"held": held, "dropped": sorted(self.dropped), "noted_at": self.noted_at}
        return saved | in_use if self.is_in_use else saved

    def stage(self, saved: Mapping[str, Any]) -> dict[str, Held]:
        """Return the objects of a snapshot, and change nothing yet."""
        return {name: self._make(name, *it) for name, it in saved.get("held", {}).items()}

    def restore(self, saved: Mapping[str, Any], held: dict[str, Held]) -> None:
        before, changed = dict(self.targets), {*self.held, *held, *self.dropped, *saved.get("dropped", ())}
        self.is_new, self.is_in_use, self.stamps = saved["is_new"], "held" in saved, saved["stamps"]
        self.limits, self.noted_at = saved.get("limits", {}), saved.get("noted_at", 0)
        for name, it in (*self.held.items(), *held.items()):
            it.set_limits(Limits(*saved.get("caches", {}).get(name, NO_LIMITS)))
        for name, members in saved.get("members", {}).items():
            held[name].update(held[name].lineage, tuple(members))
        self.accepted.restore(saved["accepted"])
        self.held, self.dropped = held, set(saved.get("dropped", ()))
        self._update_targets()
        for name in sorted(changed):
            self._on_change(name, before.get(name) is not self.targets.get(name))
