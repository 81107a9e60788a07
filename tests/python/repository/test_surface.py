"""`.ci/surface.py` notices changes of the public API."""

import importlib
import inspect

import pytest

from surface import ROOT, changes, surface_of

LAZY = """
TYPE_CHECKING = False
if TYPE_CHECKING:
    from .{0} import *
    from .{0} import __all__ as __all__
"""
RELEASED = """
__all__ = ["Node", "Late"]
class Late(TimeoutError): ...
class Base:
    async def propose(self, data, timeout=1): ...
class Node(Base):
    limit: int = 5
    def _plumbing(self): ...
"""


def surface(folder, module, source):
    (package := folder / module / "aioraft").mkdir(parents=True)
    (package / "__init__.py").write_text(LAZY.format(module))
    (package / f"{module}.py").write_text(source)
    return surface_of(package.parent)


@pytest.mark.parametrize(
    ("old", "new", "found"),
    [
        ("Base", "Renamed", []),
        ("timeout=1", "timeout=1, key=None", []),
        ("timeout=1", "timeout=...", []),
        ("= 5", "= 6", ["changed aioraft.Node.limit: 5 became 6"]),
        ("propose", "_propose", ["removed aioraft.Node.propose"]),
        (', "Late"', "", ["removed aioraft.Late"]),
        ("_plumbing", "plumbing", ["added aioraft.Node.plumbing"]),
        (", timeout=1", "", ["changed aioraft.Node.propose: parameter was removed (timeout)"]),
        ("async ", "", ["changed aioraft.Node.propose: async was added or removed"]),
        ("async def", "@property\n    def", ["changed aioraft.Node.propose: function became attribute"]),
        ("TimeoutError", "Exception", ["changed aioraft.Late: no longer derives from TimeoutError"]),
    ],
)
def test_an_edit_counts_if_programs_can_notice_it(tmp_path, old, new, found):
    released, edited = surface(tmp_path, "_here", RELEASED), surface(tmp_path, "_moved", RELEASED.replace(old, new))
    assert list(changes(released, edited)) == found


@pytest.mark.nightly
def test_the_sources_show_what_exists_at_run_time():
    seen = surface_of(ROOT / "python")
    for path in [path for path, it in seen.items() if it.is_module]:
        module = importlib.import_module(path)
        names = {it for it in seen if it.rpartition(".")[0] == path and not seen[it].is_module}
        assert {f"{path}.{name}" for name in module.__all__} == names
        for name in module.__all__:
            if inspect.isclass(kind := getattr(module, name)) and seen[f"{path}.{name}"].is_class:
                methods = [it for it, value in vars(kind).items() if it[0] != "_" and inspect.isroutine(value)]
                assert not {f"{path}.{name}.{it}" for it in methods} - seen.keys()
