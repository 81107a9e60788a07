"""A log whose mends have not begun, as one that an earlier release has written (rule R2)."""

from aioraft.objects._evolution._rollout._registrar import Registrar
from aioraft.objects._site import ObjectSite


def hold_back_mends(monkeypatch, is_held=lambda: True, *, member=9):
    """While `is_held()`, commands do what they did in format 6, and `member` lacks those that format 7 has added."""
    request_mends, nodes_below = Registrar.request_mends, ObjectSite.nodes_below

    def request_unless_held(registrar, method):
        return not is_held() and request_mends(registrar, method)

    def below(site, level):
        return [member] if is_held() and level > 6 else nodes_below(site, level)

    monkeypatch.setattr(Registrar, "request_mends", request_unless_held)
    monkeypatch.setattr(ObjectSite, "nodes_below", below)
