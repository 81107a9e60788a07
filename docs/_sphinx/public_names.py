"""Checks that the reference is complete: an undocumented public name causes a warning, which fails `make docs`."""

from __future__ import annotations

import functools
import importlib
import pkgutil
import types
from collections.abc import Iterator

from sphinx.application import Sphinx
from sphinx.environment import BuildEnvironment
from sphinx.util import logging

import aioraft

CORE_MODULE = "aioraft._core"
"""This module is private, but documented for contributors."""


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("env-check-consistency", check)
    return {"parallel_read_safe": True}


def check(_app: Sphinx, environment: BuildEnvironment) -> None:
    documented = {name for name, *_ in environment.get_domain("py").get_objects()}
    # One page is enough for an object with two names: `aioraft.command` is `aioraft.objects.command`.
    documented_ids = {id(value) for name, value in public_objects() if name in documented}
    for name, value in public_objects():
        if name not in documented and id(value) not in documented_ids:
            logging.getLogger(__name__).warning("%s is public, and no page of docs/reference documents it", name)


@functools.cache
def public_objects() -> list[tuple[str, object]]:
    """Return the full name and the object for each entry in the `__all__` of each public module."""
    named = [(f"{name}.{member}", getattr(module, member)) for name, module in modules() for member in module.__all__]
    # Skip modules: the contents of `_core._raw` are documented as `aioraft.raw`.
    return [(name, value) for name, value in named if not isinstance(value, types.ModuleType)]


def modules() -> Iterator[tuple[str, object]]:
    names = (module.name for module in pkgutil.walk_packages(aioraft.__path__, "aioraft."))
    for name in ("aioraft", CORE_MODULE, *(name for name in names if "._" not in name)):
        yield name, importlib.import_module(name)
